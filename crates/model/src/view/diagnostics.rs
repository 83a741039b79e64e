//! The values behind replication metrics and queue diagnosis: log positions, follower lag,
//! backlogs, and the state of a queue's consumers and limits.

use crate::queue::QueueCounts;
use std::sync::Arc;

/// The log of this node's replica of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLogView {
    /// The highest epoch that the replica has seen; 0 on a standalone node.
    pub epoch: u64,
    /// The index of the last entry.
    pub last_index: u64,
    /// The last index that is fsynced on this node.
    pub written_index: u64,
    /// The last index that the queue has applied.
    pub applied_index: u64,
    /// The last index that is known to be committed.
    pub commit_index: u64,
    /// The last index that a checkpoint has replaced.
    pub snapshot_index: u64,
    /// Bytes of the entries in memory.
    pub bytes: u64,
    /// The entries that a leader has not fsynced itself.
    pub unwritten: Lag,
    /// The followers; empty unless this replica leads.
    pub followers: Vec<FollowerView>,
}

/// A follower as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerView {
    /// The number of the follower's node.
    pub node: u64,
    /// How it gets the messages that it lacks.
    pub state: FollowerState,
    /// The part of the queue that it has not fsynced.
    pub lag: Lag,
}

/// The replication state of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// Confirms wait for it.
    InSync,
    /// It is out of sync, and gets log entries while it is reachable.
    CatchingUp,
    /// It is out of sync, and gets a snapshot.
    Syncing {
        /// Bytes of the messages in the snapshot.
        total_bytes: u64,
        /// Bytes that the follower has not acknowledged.
        remaining_bytes: u64,
    },
    /// It is out of sync until the older messages have left the queue (`ha-sync-mode: manual`).
    Manual,
}

/// An amount of a queue's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    /// Published messages.
    pub messages: u64,
    /// Bytes of log entries and snapshot parts.
    pub bytes: u64,
    /// The age of the oldest of them, in milliseconds.
    pub age_ms: u64,
}

/// The data that waits for this node's disk and for its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlogs {
    /// Bytes of ops that wait for a group commit.
    pub journal_bytes: u64,
    /// Whether publishers are throttled, because writing or paging falls behind.
    pub is_throttling: bool,
    /// The node number of each peer whose peer connection is up in both directions, and the bytes
    /// that wait for that peer connection.
    pub link_bytes: Vec<(u64, u64)>,
}

impl Backlogs {
    /// Returns the bytes that wait for the connection to a peer, or `None` if the peer connection
    /// is down.
    #[must_use]
    pub fn of_link(&self, node: u64) -> Option<u64> {
        self.link_bytes.iter().find(|(peer, _)| *peer == node).map(|(_, bytes)| *bytes)
    }
}

/// The state that decides whether messages enter and leave a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueFlow {
    /// The current gauges.
    pub counts: QueueCounts,
    /// Whether delivery is enabled. A new leader enables it after the handover.
    pub is_delivering: bool,
    /// Whether the queue is at a length limit.
    pub is_full: bool,
    /// The consumers, including those that wait behind a single active consumer.
    pub consumers: Vec<ConsumerFlow>,
    /// `None` unless the queue has message groups.
    pub groups: Option<GroupFlow>,
}

/// The messages that wait for their groups, as far as the queue has looked ahead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupFlow {
    /// The header that names a message's group.
    pub header: Arc<str>,
    /// The ready messages that wait behind others of their groups.
    pub n_waiting: u64,
    /// The number of those groups.
    pub n_blocked_groups: u64,
    /// Whether so many wait that later messages of other groups wait too.
    pub is_look_ahead_full: bool,
}

/// A consumer's ability to take messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerFlow {
    /// The consumer tag.
    pub tag: Arc<str>,
    /// Its unacknowledged messages.
    pub unacked: u32,
    /// Whether it can take a message.
    pub state: ConsumerState,
}

/// Whether a consumer can take a message, or else why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerState {
    /// It has room, or is limited only by its connection.
    Open,
    /// It waits behind the single active consumer.
    Waiting,
    /// Its node is down, or cut off from the queue's leader.
    Suspended,
    /// It has reached this prefetch count. With 0, it receives by credit and has none left.
    PrefetchFull(u32),
    /// Its channel has reached this shared prefetch count.
    ChannelPrefetchFull(u32),
}

impl ConsumerState {
    /// It receives by credit, and has none left. The released enum cannot get a variant for that.
    #[doc(hidden)]
    pub const NO_CREDIT: Self = Self::PrefetchFull(0);
}

/// The outcome of putting a node into maintenance mode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drained {
    /// Client connections that have not finished closing.
    pub n_connections: u64,
}
