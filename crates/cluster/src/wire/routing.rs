//! Replication of transient (non-durable) queues, exchanges and bindings, from feature level 1 on.
//!
//! They form an observed-remove set. Each addition has a unique [`Tag`], a removal names the tags
//! that its node has seen, and a [`VersionVector`] tells a removed entry from one that has not
//! arrived. Messages may be lost, duplicated or reordered, so they can travel through a third node
//! when two nodes have no connection.

use std::collections::BTreeMap;

use leveret_model::{BindingSpec, ExchangeDeclare, QueueDeclare, QueueId};
use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Incarnation, NodeId};

/// The last batch of changes that a node has merged from each process. It has merged all earlier
/// ones too.
pub type VersionVector = BTreeMap<Incarnation, u64>;

/// A message with its sender and recipient.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Routing {
    /// The sender.
    pub from: NodeId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The recipient. Any other node forwards the message to it, once.
    pub to: NodeId,
    /// The content.
    pub body: Body,
}

/// The content of a [`Routing`] message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// The sender's next batch of changes.
    Delta(Delta),
    /// The whole set as the sender has it.
    State {
        /// The set.
        set: FullSet,
        /// How far the sender has applied the Raft log.
        position: LogPosition,
        /// The recipient's incarnation, if the sender waits for its acknowledgements from now on.
        awaits: Option<Incarnation>,
        /// Whether this message opens a new connection.
        opens_link: bool,
    },
    /// Sent periodically. The recipient answers with its state if the sender lacks something.
    Status {
        /// The batches that the sender has merged.
        seen: VersionVector,
        /// Whether the sender needs the recipient's state in any case.
        wants_state: bool,
    },
    /// The sender routes by the recipient's changes.
    Ack {
        /// The recipient's incarnation.
        origin: Incarnation,
        /// Its last batch that is in effect at the sender.
        batch: u64,
        /// The sender's own last batch, which may claim the same queue name.
        own: u64,
    },
    /// The leader of a durable queue has decided to delete it.
    Doomed {
        /// The queue.
        queue: QueueId,
        /// The leader's epoch.
        epoch: Epoch,
    },
}

/// One batch of changes of one process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delta {
    /// Its number; the batches of a process are numbered without gaps.
    pub batch: u64,
    /// New entries.
    pub added: Vec<Entry>,
    /// Entries of any process that are removed.
    pub removed: Vec<Tag>,
}

/// The whole set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FullSet {
    /// The batches that it covers.
    pub seen: VersionVector,
    /// Its entries.
    pub entries: Vec<Entry>,
    /// Removed entries of batches that it does not cover yet.
    pub removed: Vec<Tag>,
}

/// The identity of one addition to the set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tag {
    /// The process that made it.
    pub origin: Incarnation,
    /// The batch that it was made in.
    pub batch: u64,
    /// A number that the process uses once.
    pub serial: u64,
}

/// One element of the set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// Its identity.
    pub tag: Tag,
    /// How far its origin had applied the Raft log. This orders it against the deletion of a
    /// durable exchange or a vhost.
    pub made_at: LogPosition,
    /// The queue, exchange or binding.
    pub item: Item,
}

/// A transient part of the topology.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Item {
    /// A queue, with its id.
    Queue(QueueDeclare),
    /// An exchange.
    Exchange {
        /// Its definition.
        declare: ExchangeDeclare,
        /// Whether it has been the source of a binding, so that auto-delete applies.
        bound: bool,
    },
    /// A binding with at least one transient end.
    Binding {
        /// Its definition.
        spec: BindingSpec,
        /// The queue that it leads to. A later queue of the same name does not inherit the binding.
        queue: Option<QueueId>,
    },
}

/// A point in the Raft log, between two commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The first entry that is not completely applied.
    pub entry: u64,
    /// How many of its commands are applied.
    pub commands: u64,
}

impl LogPosition {
    /// After every position of a log.
    pub const MAX: Self = Self { entry: u64::MAX, commands: u64::MAX };
}
