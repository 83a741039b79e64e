//! The open part of the [proxy protocol](super::proxy), from feature level 2 on. Variants are
//! serialized by position, so new ones must be added at the end.
//!
//! These messages share the order of the other proxy frames, and may be lost as they may.

use leveret_model::OpIndex;
use leveret_model::queue::lookup::{Lookup, Progress};
use leveret_model::session::SessionNotice;
use leveret_model::{
    Amendment, ChannelKey, ConnectionId, ConsumerId, ConsumerNotice, Flow, QueueId, Seq, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

use super::proxy::SettleAction;
use crate::ids::{Epoch, Incarnation, ProducerId};

/// A message in either direction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyMessage {
    /// From a client's node.
    Call(ProxyCall),
    /// To a client's node.
    Notice(ProxyNotice),
}

/// A request from a client's node, usually to a queue's leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyCall {
    /// Sets the credit of a consumer in credit mode. It is sent again after each response to the
    /// consumer's `Consume` or `Resume`.
    Flow {
        /// The consumer.
        consumer: ConsumerId,
        /// Its credit.
        flow: Flow,
        /// The messages since that response that the origin has passed on or returned. The credit
        /// starts after them.
        n_seen: u64,
    },
    /// Amends a message that the next `Settle` requeues or rejects.
    Amend {
        /// The queue.
        queue: QueueId,
        /// The message.
        position: Seq,
        /// The amendment.
        amendment: Amendment,
    },
    /// Asks the node of a direct reply-to address whether it exists.
    CheckReply {
        /// The channel that asks.
        channel: ChannelKey,
        /// The address.
        token: Arc<str>,
    },
    /// Asks for one step of a lookup. It is repeated until there is a response.
    Lookup {
        /// The process that asks, and its number for the step.
        id: (Incarnation, u64),
        /// The queue.
        queue: QueueId,
        /// The lookup.
        lookup: Lookup,
        /// The epoch and the op of an earlier [`Progress::Changed`].
        awaits: Option<(Epoch, OpIndex)>,
    },
    /// Stops or resumes the deliveries to the sender, from feature level 3 on.
    /// They also resume when the sender's connection closes.
    HoldDeliveries {
        /// The consumers for which they stop.
        hold: DeliveryHold,
    },
    /// Asks for [`Self::GrantMemory`], from feature level 3 on. Once its credit is used up, the
    /// sender holds bulk publishes until then, or until a connection with the receiver changes.
    RequestMemory,
    /// Reports that the sender's memory budget has room for further publishes.
    GrantMemory,
    /// The first attempt of a purge, from feature level 4 on. If it is late, the leader responds
    /// with [`ProxyNotice::AskAgain`] instead, because its client may have left meanwhile.
    Purge {
        /// The request id, echoed in the response.
        request: u64,
        /// The queue.
        queue: QueueId,
        /// The queue's epoch as the sender knows it.
        epoch: Epoch,
        /// The sender's time.
        sent_at: Timestamp,
    },
    /// Announces the sender's place among the nodes that have a huge message to move. It
    /// holds until the next one, or until the sender's connection closes.
    ClaimHugeTurn {
        /// The lowest goes first. `None` if the sender has no such message.
        number: Option<u64>,
    },
    /// Asks a producer's node to end it if it no longer exists, from feature level 4 on.
    CheckProducer {
        /// The queue, which the sender leads.
        queue: QueueId,
        /// The producer.
        producer: ProducerId,
    },
}

/// The consumers of a node that get no deliveries, from fewest to most.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeliveryHold {
    /// No consumer.
    #[default]
    Off,
    /// Those that have unread deliveries, to judge by their flow control window.
    Behind,
    /// Also every consumer of large messages.
    All,
    /// Every consumer, from feature level 4 on.
    AllSizes,
}

/// A message to a client's node, usually from a queue's leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ProxyNotice {
    /// A notice for a consumer in credit mode.
    Consumer {
        /// The queue.
        queue: QueueId,
        /// The consumer's channel.
        channel: ChannelKey,
        /// The consumer.
        consumer: ConsumerId,
        /// The notice.
        notice: ConsumerNotice,
    },
    /// Confirms publishes that are not stored, because their queue is deleted.
    Unstored {
        /// The queue.
        queue: QueueId,
        /// The producer.
        producer: ProducerId,
        /// The first sequence number.
        first: u64,
        /// The number of publishes.
        n: u32,
    },
    /// Answers [`ProxyCall::CheckReply`].
    ReplyChecked {
        /// The channel that has asked.
        channel: ChannelKey,
        /// Whether the address exists.
        is_alive: bool,
    },
    /// Answers [`ProxyCall::Lookup`] and [`Self::Lock`].
    Looked {
        /// As in the call.
        id: (Incarnation, u64),
        /// The queue's epoch.
        epoch: Epoch,
        /// The result of the step.
        progress: Progress,
    },
    /// Answers a consumer's claim on a session. It is sent again when the consumer resumes.
    Session {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The answer.
        notice: SessionNotice,
    },
    /// Renews or settles a lock of one of the node's clients, from feature level 3 on. Any node
    /// sends it, and repeats it until there is a response.
    Lock {
        /// The process that asks, and its number for the request.
        id: (Incarnation, u64),
        /// The queue, which the sender's client may read.
        queue: QueueId,
        /// The connection that has received the message.
        connection: ConnectionId,
        /// The lock's number on that connection.
        number: u64,
        /// `None` renews the lock.
        settlement: Option<SettledLock>,
    },
    /// Answers a late [`ProxyCall::Purge`].
    AskAgain {
        /// As in the call.
        request: u64,
        /// The queue.
        queue: QueueId,
    },
}

/// The settlement of a [`ProxyNotice::Lock`].
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SettledLock {
    /// The settlement.
    pub how: SettleAction,
    /// The changes to the message.
    pub amendment: Amendment,
}
