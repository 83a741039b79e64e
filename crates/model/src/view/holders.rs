//! Who holds a queue's unacknowledged messages, and what keeps going wrong with them.
//!
//! A *holder* is a consumer, or a channel's `basic.get` calls on one queue. The client's node knows
//! its holders, wherever the queue is led. The queue's leader knows its [`Troubles`].

use crate::drops::DropCause;
use crate::ids::{ConnectionId, ConsumerId, QueueId, Seq};
use crate::time::Timestamp;
use std::fmt;
use std::sync::Arc;

/// The length of a rest that only the consumer's client ends.
pub const REST_UNTIL_SETTLED: u64 = u64::MAX;

/// The question that connections are asked about their holders.
#[derive(Clone, Copy, Debug, Default)]
pub struct Survey {
    /// The queue; `None` asks the connections that hold or keep getting redelivered messages.
    pub queue: Option<QueueId>,
    /// The number of each holder's oldest deliveries to list.
    pub n_deliveries: usize,
}

/// The identity of one queue's holder in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HolderId {
    /// The connection.
    pub connection: ConnectionId,
    /// The channel's number.
    pub channel: u16,
    /// The consumer, or `None` for `basic.get`.
    pub consumer: Option<ConsumerId>,
}

impl HolderId {
    /// Parses the text that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (connection, rest) = text.split_once('-')?;
        let (channel, consumer) = rest.split_once('-')?;
        let consumer = match consumer {
            "get" => None,
            number => Some(ConsumerId(number.parse().ok()?)),
        };
        let connection = ConnectionId(connection.parse().ok()?);
        Some(Self { connection, channel: channel.parse().ok()?, consumer })
    }
}

impl fmt::Display for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-", self.connection, self.channel)?;
        match self.consumer {
            Some(ConsumerId(number)) => number.fmt(f),
            None => f.write_str("get"),
        }
    }
}

/// A holder at one moment.
#[derive(Clone, Debug, Default)]
pub struct HolderView {
    /// Its identity.
    pub id: HolderId,
    /// The queue.
    pub queue: QueueId,
    /// The user.
    pub user: Arc<str>,
    /// The consumer tag; `None` for `basic.get`, and for a cancelled consumer.
    pub tag: Option<Arc<str>>,
    /// Whether deliveries are acknowledged automatically.
    pub no_ack: bool,
    /// The prefetch count; 0 is unlimited.
    pub prefetch: u16,
    /// The number of its unacknowledged deliveries.
    pub n_unacked: u64,
    /// The time of the oldest of them, or up to a second earlier.
    pub oldest: Option<Timestamp>,
    /// Whether it has acknowledged a later delivery than that one.
    pub is_oldest_overtaken: bool,
    /// Whether an operator has released its deliveries, and it has not settled one since.
    pub is_released: bool,
    /// Its settlements.
    pub progress: Progress,
    /// The oldest deliveries that the survey asks for.
    pub deliveries: Vec<HeldDelivery>,
}

/// The settlements of a holder. Times are up to a second early.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// Deliveries that it has acknowledged.
    pub n_acked: u64,
    /// Deliveries that it has requeued, or let time out.
    pub n_requeued: u64,
    /// The part of `n_acked` within the last `recent_ms`.
    pub n_recently_acked: u64,
    /// The part of `n_requeued` within the last `recent_ms`.
    pub n_recently_requeued: u64,
    /// The period of the recent counts, in milliseconds.
    pub recent_ms: u64,
    /// The time of the last ack.
    pub last_ack: Option<Timestamp>,
    /// The time of the last settlement of any kind.
    pub last_settle: Option<Timestamp>,
    /// The last time that it asked for more time for a delivery.
    pub kept_alive: Option<Timestamp>,
    /// The longest recent wait for its next ack while it held deliveries, in milliseconds.
    pub pace_ms: u64,
    /// The longest recent time from a delivery to its ack, in milliseconds.
    pub hold_ms: u64,
}

/// An unacknowledged delivery.
#[derive(Clone, Copy, Debug)]
pub struct HeldDelivery {
    /// The delivery tag.
    pub tag: u64,
    /// The message's position in its queue.
    pub position: Seq,
    /// The time of the delivery, or up to a second earlier.
    pub at: Timestamp,
}

/// The parts of a message by which an operator recognises it.
#[derive(Clone, Debug)]
pub struct MessageOutline {
    /// The exchange to which it was published.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The `message_id` property.
    pub message_id: Option<String>,
    /// The start of the body, as text.
    pub body_start: String,
    /// The size of the whole body, in bytes.
    pub body_bytes: u64,
}

/// What keeps going wrong in a queue, as its present leader has seen it.
#[derive(Clone, Debug, Default)]
pub struct Troubles {
    /// A message that is requeued again and again.
    pub requeue_loop: Option<RequeueLoop>,
    /// The latest loss of dead letters.
    pub lost_letters: Option<LostLetters>,
    /// Why the dead letters that stay in the queue have no target, if that is why they stay.
    pub held_letters: Option<DropCause>,
    /// Describes a stream's group that waits for a dead letter which no target takes.
    pub blocked_group: Option<String>,
    /// Describes a stream's group whose members have requeued an unsettled message twice or more.
    pub requeuing_group: Option<String>,
    /// The tag of a consumer that gets no messages since its deliveries were released.
    pub released: Option<Arc<str>>,
}

/// The requeues of one message.
#[derive(Clone, Debug, Default)]
pub struct RequeueLoop {
    /// The message.
    pub position: Seq,
    /// The number of requeues.
    pub n_requeues: u64,
    /// The number of times that it has passed to another consumer, including the first.
    pub n_consumers: u64,
    /// The time of the first requeue.
    pub first_at: Timestamp,
    /// The time of the last requeue.
    pub last_at: Timestamp,
    /// The consumer of the last requeue; `None` for `basic.get`.
    pub by: Option<Requeuer>,
}

/// A consumer that has requeued a message, and may be gone.
#[derive(Clone, Debug)]
pub struct Requeuer {
    /// Its id.
    pub id: ConsumerId,
    /// Its tag.
    pub tag: Arc<str>,
    /// Its user.
    pub user: Arc<str>,
}

/// Dead letters that have reached no target.
#[derive(Clone, Copy, Debug)]
pub struct LostLetters {
    /// The cause of the latest loss.
    pub cause: DropCause,
    /// The number of losses in a row with that cause.
    pub n: u64,
    /// The time of the latest loss.
    pub last_at: Timestamp,
}
