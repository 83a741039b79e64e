//! The visibility timeouts of a connection's QoS 1 deliveries.
//!
//! As on other protocols, a timeout restarts whenever the client answers an earlier delivery. MQTT
//! has no delivery tags, so the times of the deliveries order them.

use leveret_frontend::subscriber::{AckProgress, DeliveryDeadline};
use leveret_model::{ConsumerId, QueueId, Timestamp};

/// The resolution of the times of answers, in milliseconds. It bounds how many are kept.
const ANSWER_TICK_MS: u64 = 10;

/// The state of a connection that has had a consumer with a visibility timeout.
#[derive(Default)]
pub(super) struct Timeouts {
    pub(super) deadline: DeliveryDeadline,
    /// The consumers with a timeout. A cancelled one stays while it holds messages.
    pub(super) consumers: Vec<TimedConsumer>,
    answers: AckProgress,
}

#[derive(Clone, Copy)]
pub(super) struct TimedConsumer {
    pub(super) queue: QueueId,
    pub(super) id: ConsumerId,
    pub(super) timeout_ms: u64,
}

impl Timeouts {
    /// Sets the timeout of a consumer; 0 means none.
    pub(super) fn set(&mut self, consumer: TimedConsumer) {
        self.consumers.retain(|known| known.id != consumer.id);
        if consumer.timeout_ms > 0 {
            self.consumers.push(consumer);
        }
    }

    pub(super) fn on_delivery(&mut self, id: ConsumerId, now: Timestamp) {
        if let Some(consumer) = self.consumers.iter().find(|known| known.id == id) {
            self.deadline.start(consumer.timeout_ms, now);
        }
    }

    /// Records the client's answer to the delivery that was sent at `sent_at`.
    pub(super) fn on_answer(&mut self, sent_at: Timestamp, now: Timestamp) {
        let longest_ms = self.consumers.iter().map(|consumer| consumer.timeout_ms).max();
        let since = Timestamp(now.0.saturating_sub(longest_ms.unwrap_or(0)));
        self.answers.note(sent_at.0, Timestamp(now.0.next_multiple_of(ANSWER_TICK_MS)), since);
    }

    /// Returns whether a delivery has timed out, and otherwise watches its end.
    pub(super) fn is_late(&mut self, sent_at: Timestamp, timeout_ms: u64, now: Timestamp) -> bool {
        let since = self.answers.before(sent_at.0 + 1).map_or(sent_at, |at| at.max(sent_at));
        let is_late = since.plus(timeout_ms) <= now;
        if !is_late {
            self.deadline.start(timeout_ms, since);
        }
        is_late
    }
}
