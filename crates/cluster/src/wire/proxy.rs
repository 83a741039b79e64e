//! The proxy protocol between a client's origin node and a queue's leader, which lets a client
//! connect to any node.
//!
//! A [`ProxyRequest`] goes to the leader and a [`ProxyEvent`] comes from it. Both arrive in order,
//! but may be lost when a connection breaks. The leader then suspends that node's consumers, and
//! the origin node resends every unanswered request and resumes its consumers.

use crate::ids::{Epoch, ProducerId};
use crate::shared_bytes;
use leveret_model::{
    Annotation, BrokerError, ChannelKey, Command, ConsumerId, HandOver, Outcome, QueueId, Seq,
    SeqRange, Table,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A request from an origin node to a queue's leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyRequest {
    /// Publishes messages. Each is [confirmed or rejected](ProxyEvent::Settled), even if its
    /// publisher does not use confirms.
    Publish {
        /// The queue.
        queue: QueueId,
        /// The producer.
        session: ProducerId,
        /// The producer's publishes after this number and before `first` have all been confirmed or
        /// rejected.
        after: u64,
        /// The sequence number of the first message; the others are consecutive.
        first: u64,
        /// The messages, as an engine block.
        #[serde(with = "shared_bytes")]
        block: Arc<[u8]>,
    },
    /// Ends a producer, which has no unconfirmed publishes to this queue.
    EndSession {
        /// The queue.
        queue: QueueId,
        /// The producer.
        session: ProducerId,
    },
    /// Acks, requeues or rejects delivered messages.
    Settle {
        /// The queue.
        queue: QueueId,
        /// The settlements, in order.
        settles: Vec<SettledRange>,
    },
    /// Starts a consumer. The response is [`ProxyResponse::Consuming`].
    Consume {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: Box<RemoteConsumerSpec>,
    },
    /// Removes a consumer. Its channel keeps the unacked messages, except those that never reached
    /// the client.
    Cancel {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The messages that never reached the client.
        untaken: Vec<SeqRange>,
        /// When the next single active consumer takes over.
        hand_over: HandOver,
    },
    /// A client's `basic.cancel`. The response, [`ProxyResponse::Finished`], follows the consumer's
    /// last deliveries.
    Finish {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Grants flow control credit: this many bytes were passed to the consumer, so as many more may
    /// be sent.
    Room {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// Bytes, as [`delivery_weight`] counts them.
        bytes: u64,
    },
    /// A `basic.get`. The response is [`ProxyResponse::Got`].
    Get {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
    },
    /// A `queue.purge`. The response is [`ProxyResponse::Purged`].
    Purge {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
    },
    /// Applies a transient change of the queue or its bindings. The response is
    /// [`ProxyResponse::Applied`].
    Apply {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The command.
        command: Box<Command>,
    },
    /// Requests the counts for `queue.declare-ok`, and counts as a use for `x-expires`. The
    /// response is [`ProxyResponse::Counts`].
    Counts {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
    },
    /// Tells the new leader that the previous leader has stopped delivering.
    StoodDown {
        /// The queue.
        queue: QueueId,
        /// The new leader's epoch.
        reign: Epoch,
        /// The messages that clients hold unacknowledged.
        had: Vec<SeqRange>,
    },
    /// The consumer's channel-wide prefetch limit has changed, or may have room again.
    Credit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The most unacknowledged messages on the channel; 0 is unlimited.
        limit: u32,
    },
    /// Deliveries for a consumer are blocked on the origin node, because other queues have used up
    /// the channel-wide limit. The leader may respond with [`ProxyEvent::Recall`].
    HeldUp {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Returns recalled messages. The consumer gets no more until [`ProxyRequest::Credit`].
    PutBack {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The messages that never reached the client.
        untaken: Vec<SeqRange>,
    },
    /// Resumes a consumer after a connection reset or a leader change. The response is
    /// [`ProxyResponse::Consuming`]. Feature level 1.
    Resume {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: Box<RemoteConsumerSpec>,
        /// The messages that its client holds unacknowledged.
        held: Vec<SeqRange>,
        /// Whether it has received messages, so that it was the single active consumer.
        was_active: bool,
    },
    /// Lists all of a node's consumers of a queue. It is sent after their [`ProxyRequest::Resume`]
    /// and in response to [`ProxyEvent::RollCall`]. Feature level 1.
    Roster {
        /// The queue.
        queue: QueueId,
        /// The consumers.
        roster: Roster,
    },
    /// A conditional `queue.delete`. The response is [`ProxyResponse::Counts`]; if those counts
    /// meet the condition, the leader has begun to delete the queue. Feature level 1.
    DeleteIf {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// Only without consumers.
        if_unused: bool,
        /// Only without ready messages.
        if_empty: bool,
    },
    /// [`ProxyRequest::Counts`] for a passive declare, which does not renew a quorum queue's
    /// `x-expires`. Feature level 1.
    PassiveCounts {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
    },
    /// Annotates a message that the next [`ProxyRequest::Settle`] requeues or rejects. Feature
    /// level 1.
    Annotate {
        /// The queue.
        queue: QueueId,
        /// The message.
        position: Seq,
        /// The annotation.
        annotation: Annotation,
    },
    /// Rests a consumer whose delivery has exceeded the visibility timeout. Feature level 1.
    Rest {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The length of the rest in milliseconds; 0 ends it.
        ms: u64,
    },
}

/// The consumers that one node has for one queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Roster {
    /// Consumers whose clients have received `basic.consume-ok`.
    pub running: Vec<ConsumerId>,
    /// Consumers whose clients still wait for it.
    pub starting: Vec<ConsumerId>,
    /// Unacknowledged messages of cancelled consumers and of `basic.get`.
    pub held: Vec<SeqRange>,
    /// Whether a client cancelled a consumer while no leader was reachable.
    pub consumer_left: bool,
}

/// A node's transient topology, as sent to its peers at feature level 0.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransientUpdate {
    /// `true` for the full state, which is sent first on a new connection; `false` for an
    /// incremental change.
    pub all: bool,
    /// The update's sequence number, which increases within an incarnation.
    pub number: u64,
    /// The state or the change, as commands.
    pub commands: Vec<Command>,
}

/// A message from a queue's leader to an origin node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyEvent {
    /// Confirms or rejects publishes.
    Settled {
        /// The queue.
        queue: QueueId,
        /// The producer.
        session: ProducerId,
        /// The first sequence number.
        first: u64,
        /// The number of publishes.
        n: u32,
        /// `true` confirms them: the queue holds them as durably as it promises. `false` rejects
        /// them.
        taken: bool,
    },
    /// Reports a sequence gap. The origin node must resend all unconfirmed publishes.
    Missing {
        /// The queue.
        queue: QueueId,
        /// The producer.
        session: ProducerId,
    },
    /// The sender has become the leader of a queue for which it had received requests too early.
    Leads {
        /// The queue.
        queue: QueueId,
    },
    /// Delivers messages to a consumer.
    Deliver {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The messages.
        messages: DeliveryBatch,
    },
    /// Cancels a consumer, because the queue was deleted, or its leader changed and the consumer
    /// asked not to fail over.
    Cancelled {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// A message for a direct reply-to consumer on the receiving node.
    Reply {
        /// The consumer's reply address.
        token: Arc<str>,
        /// The message, as an engine block.
        #[serde(with = "shared_bytes")]
        block: Arc<[u8]>,
    },
    /// The response to a request.
    Answer {
        /// The request id.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The response.
        told: ProxyResponse,
    },
    /// Asks the origin node to [return](ProxyRequest::PutBack) a consumer's
    /// [blocked](ProxyRequest::HeldUp) deliveries, because another consumer can take them.
    Recall {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Requests a [`ProxyRequest::Roster`]. Feature level 1.
    RollCall {
        /// The queue.
        queue: QueueId,
        /// The epoch in which the sender leads it.
        epoch: Epoch,
    },
}

/// Messages for delivery to a client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeliveryBatch {
    /// The queue position of the first message; the others are consecutive.
    pub first: Seq,
    /// Whether they were delivered before.
    pub redelivered: bool,
    /// How often each was requeued, and how many of those were failed deliveries.
    pub returns: (u32, u32),
    /// Whether they are read from a stream.
    pub from_stream: bool,
    /// The messages, as an engine block.
    #[serde(with = "shared_bytes")]
    pub block: Arc<[u8]>,
}

/// The settlement of a range of delivered messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettledRange {
    /// The consumer that received them; `None` for `basic.get`.
    pub consumer: Option<ConsumerId>,
    /// The messages.
    pub range: SeqRange,
    /// How they are settled.
    pub how: SettleAction,
}

/// How a client settles a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleAction {
    /// Acknowledges it.
    Ack,
    /// Requeues it at its original position.
    Requeue,
    /// Requeues it, and counts a failed delivery.
    RequeueFailed,
    /// Dead-letters or drops it.
    Reject,
    /// Dead-letters or drops it, and counts a failed delivery.
    RejectFailed,
}

/// The settings of a consumer on another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RemoteConsumerSpec {
    /// The consumer id, which also identifies its node.
    pub id: ConsumerId,
    /// The consumer's channel.
    pub channel: ChannelKey,
    /// The consumer tag.
    pub tag: Arc<str>,
    /// Whether the client uses automatic acknowledgement. The origin node then acks for it.
    pub no_ack: bool,
    /// Whether the consumer is exclusive.
    pub exclusive: bool,
    /// The most unacknowledged messages; 0 is unlimited.
    pub prefetch: u16,
    /// The channel-wide prefetch limit, if the channel has ever had one.
    pub channel_limit: Option<u32>,
    /// The consumer priority.
    pub priority: i32,
    /// The stream offset to resume from, if it has started reading.
    pub from: Option<u64>,
    /// The consumer arguments.
    pub arguments: Table,
    /// The user name.
    pub user: Arc<str>,
}

/// The response to a [`ProxyRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyResponse {
    /// For [`ProxyRequest::Consume`]: the starting offset in a stream, so that a consumer that
    /// fails over before its first delivery starts at the same offset.
    Consuming(Result<Option<u64>, BrokerError>),
    /// For [`ProxyRequest::Finish`].
    Finished,
    /// For [`ProxyRequest::Get`]: the message, which must be settled, and the number of remaining
    /// ready messages.
    Got(Option<(DeliveryBatch, u64)>),
    /// For [`ProxyRequest::Purge`]: the number of purged messages.
    Purged(u64),
    /// For [`ProxyRequest::Apply`].
    Applied(Result<Outcome, BrokerError>),
    /// For [`ProxyRequest::Counts`]: the numbers of ready messages and consumers; `None` if the
    /// queue is gone.
    Counts(Option<(u64, u32)>),
}

/// The flow control overhead per message, in addition to its body.
const MESSAGE_BYTES: u64 = 64;

/// Returns the flow control cost of `n` messages with `body_bytes` in total.
#[must_use]
pub const fn delivery_weight(n: u32, body_bytes: u64) -> u64 {
    body_bytes + n as u64 * MESSAGE_BYTES
}
