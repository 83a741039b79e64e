//! Typed identifiers for nodes, processes, replicas, epochs and producers. No value is ever reused.

use leveret_model::OpIndex;
use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        $(
            $(#[$doc])*
            #[derive(
                Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
            )]
            pub struct $name(pub u64);

            impl $name {
                /// Returns the next value.
                #[must_use]
                pub const fn next(self) -> Self {
                    Self(self.0 + 1)
                }
            }

            impl fmt::Display for $name {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    write!(f, "{}", self.0)
                }
            }
        )*
    };
}

numbers! {
    /// Identifies a node. Raft assigns ids from 1; a node that was forgotten and joins again gets a
    /// new one.
    NodeId;
    /// Identifies one run of a node's process. Incarnations increase across the whole cluster.
    Incarnation;
    /// Identifies one replica of a queue. A replica that is dropped and added again, or rebuilt,
    /// gets a new id.
    ReplicaId;
    /// The leader epoch of a queue, comparable to a Raft term. Every log entry carries the epoch in
    /// which it was written; 0 precedes all epochs.
    Epoch;
    /// The version of a [`QueueAssignment`](crate::metadata::QueueAssignment). It increases with
    /// every change.
    ConfigVersion;
}

impl Epoch {
    /// Returns the number of earlier epochs.
    #[must_use]
    pub const fn before(self) -> u64 {
        self.0.saturating_sub(1)
    }
}

/// The random id that a data directory gets when it is created. A node that registers with a
/// different id has lost its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DataDirId(pub u128);

/// Identifies a publisher on one incarnation of its origin node. Its publishes are numbered per
/// queue, so that a leader can deduplicate those that are resent.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ProducerId {
    /// The incarnation of the origin node.
    pub incarnation: Incarnation,
    /// The id of the client connection (not an AMQP channel number), unique within the incarnation.
    pub channel: u64,
}

/// A position in a queue's log: an entry's index and the epoch in which it was written. Two logs
/// that contain the same position are identical up to it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// The epoch of the entry.
    pub epoch: Epoch,
    /// The index of the entry; 0 precedes the first entry.
    pub index: OpIndex,
}
