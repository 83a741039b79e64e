//! Records spans for the messages of sampled traces, and buffers them for the exporter. Until a
//! sampler is set, no message is inspected and nothing is recorded.

use std::sync::{Arc, OnceLock};

use leveret_engine::drops::{DropCause, DropSite};
use leveret_engine::view::Properties;
use leveret_engine::{Timestamp, TraceContext, TraceSampler};
use leveret_frontend::{Tap, TapEvent};
use parking_lot::Mutex;

use crate::state::{NodeState, SiteSamples};

/// The maximum number of buffered spans, a few megabytes. The exporter takes them every second, so
/// this also bounds the cost of tracing on a busy node.
const WAITING_MAX: usize = 10_000;

/// A publish or delivery of a traced message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace and the parent span.
    pub context: TraceContext,
    /// The time of the event.
    pub at: Timestamp,
    /// The kind of event.
    pub step: Step,
    /// The vhost.
    pub vhost: String,
    /// The exchange that the message was published to.
    pub exchange: String,
    /// The message's routing key.
    pub routing_key: String,
    /// The size of the body, in bytes.
    pub body_bytes: usize,
}

/// The kind of event that a [`Span`] records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The message was published.
    Published {
        /// The number of queues that it was routed to.
        queues: usize,
    },
    /// The message was delivered to a client.
    Delivered {
        /// The queue that delivered it.
        queue: Arc<str>,
        /// Whether it was delivered before.
        redelivered: bool,
    },
}

/// The drop of a traced message, which ends its way through the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DropSpan {
    /// The trace and the parent span.
    pub context: TraceContext,
    /// The time of the drop.
    pub at: Timestamp,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue or exchange that dropped the message.
    pub site: DropSite,
    /// The cause.
    pub cause: DropCause,
    /// The exchange that the message was published to.
    pub exchange: String,
    /// The message's routing key.
    pub routing_key: String,
    /// The size of the body, in bytes.
    pub body_bytes: usize,
}

/// A batch of spans for the exporter.
#[derive(Debug, Default)]
pub struct Spans {
    /// The spans, in the order of their events.
    pub spans: Vec<Span>,
    /// The number of spans that were dropped because the buffer was full.
    pub dropped: u64,
}

/// Buffers the spans of sampled traces until the exporter takes them.
pub(crate) struct SpanTable {
    state: Arc<NodeState>,
    sampler: OnceLock<TraceSampler>,
    waiting: Mutex<Spans>,
    /// They have their own limit, so that publishes and deliveries cannot crowd them out.
    waiting_drops: Mutex<Vec<DropSpan>>,
}

impl SpanTable {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            sampler: OnceLock::default(),
            waiting: Mutex::default(),
            waiting_drops: Mutex::default(),
        })
    }

    #[inline]
    pub(crate) fn sampler(&self) -> TraceSampler {
        self.sampler.get().copied().unwrap_or_default()
    }

    /// Returns whether the buffer has room for a span; if not, counts the span as dropped.
    fn has_room(&self) -> bool {
        let mut waiting = self.waiting.lock();
        let room = waiting.spans.len() < WAITING_MAX;
        waiting.dropped += u64::from(!room);
        room
    }

    /// Starts to record spans for the sampled traces. Only the first call has an effect.
    pub(crate) fn follow_traces(&self, sampler: TraceSampler) {
        let _ = self.sampler.set(sampler);
    }

    /// Takes the spans that were recorded since the last call.
    pub(crate) fn take_spans(&self) -> Spans {
        std::mem::take(&mut *self.waiting.lock())
    }

    /// Takes the spans of the drops that were recorded since the last call.
    pub(crate) fn take_drop_spans(&self) -> Vec<DropSpan> {
        std::mem::take(&mut *self.waiting_drops.lock())
    }

    /// Records a span for each dropped message that belongs to a sampled trace.
    pub(super) fn note_drops(&self, samples: &SiteSamples, now: Timestamp) {
        let sampler = self.sampler();
        if sampler.is_none() {
            return;
        }
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        for (cause, record) in samples.runs.messages() {
            let headers = Properties::new(record.properties()).headers();
            let Some(context) = sampler.context(headers) else { continue };
            let mut waiting = self.waiting_drops.lock();
            if waiting.len() >= WAITING_MAX {
                self.waiting.lock().dropped += 1;
                continue;
            }
            waiting.push(DropSpan {
                context,
                at: now,
                vhost: Arc::clone(&samples.vhost),
                site: samples.site.clone(),
                cause,
                exchange: text(record.exchange()),
                routing_key: text(record.routing_key()),
                body_bytes: record.body_len(),
            });
        }
    }

    pub(crate) fn note_span(&self, context: TraceContext, tap: &Tap<'_>, now: Timestamp) {
        if !self.has_room() {
            return;
        }
        let step = match tap.event {
            TapEvent::Published(queues) => Step::Published { queues: queues.len() },
            TapEvent::Delivered { queue, redelivered } => {
                let Some(meta) = self.state.queue_meta(queue) else { return };
                Step::Delivered { queue: Arc::clone(&meta.name), redelivered }
            }
        };
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let span = Span {
            context,
            at: now,
            step,
            vhost: tap.vhost.to_owned(),
            exchange: text(tap.record.exchange()),
            routing_key: text(tap.record.routing_key()),
            body_bytes: tap.record.body_len(),
        };
        self.waiting.lock().spans.push(span);
    }
}
