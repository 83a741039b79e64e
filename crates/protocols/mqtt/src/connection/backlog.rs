//! Applies `mqtt.max_qos0_backlog` and `qos0-backlog-bytes` to the queue of a clean session. The
//! queue itself has no limit, because that could not tell QoS 0 from the messages that must not be
//! dropped.

use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::topology::ClientBound;
use leveret_model::{QueueId, Timestamp};
use leveret_settings::or_unlimited;
use tracing::warn;

use super::turn::Turn;
use crate::limits::{POLL_MS, QOS0_BACKLOG_BYTES};

#[derive(Default)]
pub(super) struct Backlog {
    /// When the queue's length is read, if the client has fallen behind.
    check_at: Option<Timestamp>,
    /// The oldest messages that exceed the limit. Those with QoS 0 are dropped as they come up.
    n_excess: u64,
    has_warned: bool,
}

/// The state of the session's consumer.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) queue: QueueId,
    /// Whether it has only QoS 0 messages, and is not about to get others.
    pub(super) is_qos0_only: bool,
    /// Whether the client's socket or its window is full.
    pub(super) is_blocked: bool,
}

impl Backlog {
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.check_at
    }

    pub(super) fn watch(&mut self, now: Timestamp) {
        self.check_at.get_or_insert_with(|| now.plus(POLL_MS));
    }

    /// Notes a message that leaves the queue, and returns whether it exceeds the limit.
    #[inline]
    pub(super) fn take_excess(&mut self) -> bool {
        let is_excess = self.n_excess > 0;
        self.n_excess -= u64::from(is_excess);
        is_excess
    }

    /// Checks the queue if that is due, or if `answer` has its length.
    pub(super) fn advance<B: Broker>(
        &mut self,
        mut answer: Option<Answer>,
        reader: Option<Reader>,
        cx: &mut Turn<'_, B>,
    ) {
        let is_due = self.check_at.take_if(|at| *at <= cx.now).is_some();
        let Some(Reader { queue, is_qos0_only, is_blocked }) = reader else { return };
        if is_due {
            answer = cx.call(Call::Counts { queue });
        }
        let Some(Answer::Counts(Ok(Some(counts)))) = answer else { return };
        if counts.ready > 0 || is_blocked {
            self.watch(cx.now);
        }
        let n_by_count =
            counts.ready.saturating_sub(or_unlimited(cx.hub.settings.max_qos0_backlog));
        let n_excess = n_by_count.max(n_beyond_bytes(queue, counts.ready, cx));
        self.n_excess = if is_blocked && !is_qos0_only { n_excess } else { 0 };
        if n_excess == 0 || !is_blocked {
            return;
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            let limit = if n_by_count > 0 {
                "mqtt.max_qos0_backlog"
            } else {
                ClientBound::Qos0Backlog.key()
            };
            warn!("the client is slow, and loses QoS 0 messages: {limit} is reached");
        }
        if is_qos0_only {
            cx.call(Call::Purge { queue });
        }
    }
}

/// Returns how many of the ready messages exceed the bound in bytes, if all had the mean size. One
/// message may have any size.
fn n_beyond_bytes<B: Broker>(queue: QueueId, n_ready: u64, cx: &Turn<'_, B>) -> u64 {
    // An operator who has lifted the limit on the count wants no drops.
    let is_unlimited = cx.hub.settings.max_qos0_backlog == 0;
    let default = if is_unlimited { u64::MAX } else { QOS0_BACKLOG_BYTES };
    let bytes_max = cx.broker.topology().client_bound(ClientBound::Qos0Backlog).unwrap_or(default);
    let bytes = cx.broker.ready_bytes(queue).unwrap_or(0);
    if bytes <= bytes_max || n_ready == 0 {
        return 0;
    }
    let n_fitting = bytes_max / bytes.div_ceil(n_ready);
    n_ready.saturating_sub(n_fitting.max(1))
}
