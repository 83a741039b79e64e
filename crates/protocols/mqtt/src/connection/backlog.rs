//! Applies `mqtt.max_qos0_backlog` to the queue of a clean session. The queue itself has no limit,
//! because that could not tell QoS 0 from the messages that must not be dropped.

use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_model::{QueueId, Timestamp};
use tracing::warn;

use super::turn::Turn;
use crate::limits::POLL_MS;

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
        let n_excess = counts.ready.saturating_sub(cx.hub.settings.max_qos0_backlog);
        self.n_excess = if is_blocked && !is_qos0_only { n_excess } else { 0 };
        if n_excess == 0 || !is_blocked {
            return;
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            warn!("the client is slow, and loses QoS 0 messages: mqtt.max_qos0_backlog is reached");
        }
        if is_qos0_only {
            cx.call(Call::Purge { queue });
        }
    }
}
