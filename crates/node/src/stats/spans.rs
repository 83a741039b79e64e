//! What happens here to messages that are part of a followed trace, kept until somebody takes it to where traces are
//! looked at. Nothing is kept, and no message is looked into, before somebody follows traces.

use std::sync::{Arc, OnceLock};

use leveret_engine::{Timestamp, TraceContext, TraceSampler};
use leveret_frontend::{Tap, TapEvent};
use parking_lot::Mutex;

use crate::state::NodeState;

/// Spans that wait to be taken, at most: a few megabytes. They are taken every second, so this bounds as well what
/// following traces costs a busy node.
const WAITING_MAX: usize = 10_000;

/// One thing that happened to a message of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace, and the span that it belongs under.
    pub context: TraceContext,
    /// When it happened.
    pub at: Timestamp,
    /// What happened.
    pub step: Step,
    /// The vhost.
    pub vhost: String,
    /// The exchange that the message was published to.
    pub exchange: String,
    /// Its routing key.
    pub routing_key: String,
    /// Bytes of its body.
    pub body_bytes: usize,
}

/// What happens to a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// It was published.
    Published {
        /// How many queues it was routed to.
        queues: usize,
    },
    /// It was handed to a client.
    Delivered {
        /// From this queue.
        queue: Arc<str>,
        /// Whether it was delivered before.
        redelivered: bool,
    },
}

/// Spans for whoever takes them to where they are looked at.
#[derive(Debug, Default)]
pub struct Spans {
    /// In the order in which things happened.
    pub spans: Vec<Span>,
    /// How many more there were than are kept.
    pub dropped: u64,
}

/// Buffers the spans of sampled traces until the exporter takes them.
pub(crate) struct SpanTable {
    state: Arc<NodeState>,
    sampler: OnceLock<TraceSampler>,
    waiting: Mutex<Spans>,
}

impl SpanTable {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            sampler: OnceLock::default(),
            waiting: Mutex::default(),
        })
    }

    #[inline]
    pub(crate) fn sampler(&self) -> TraceSampler {
        self.sampler.get().copied().unwrap_or_default()
    }

    /// Whether one more can be kept; counts it if not.
    fn has_room(&self) -> bool {
        let mut waiting = self.waiting.lock();
        let room = waiting.spans.len() < WAITING_MAX;
        waiting.dropped += u64::from(!room);
        room
    }

    /// From now on keeps what happens to messages of these traces, once and for all.
    pub(crate) fn follow_traces(&self, share: TraceSampler) {
        // Whoever comes first counts.
        let _ = self.sampler.set(share);
    }

    /// What has happened since it was asked last.
    pub(crate) fn take_spans(&self) -> Spans {
        std::mem::take(&mut *self.waiting.lock())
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
