//! Typed identifiers shared between the crates: connections, channels, consumers, queues and
//! message positions. Names are in [`crate::names`].

use serde::{Deserialize, Serialize};
use std::fmt;

/// The id of a client connection. Never reused while the node runs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ConnectionId(pub u64);

/// The id of a consumer. Never reused while the node runs; 0 stands for `basic.get`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ConsumerId(pub u64);

impl ConsumerId {
    /// The pseudo consumer of a `basic.get` delivery.
    pub const GET: Self = Self(0);
}

/// The id of a queue. Never reused on a node, so that a new queue never reads the stored data of a
/// deleted one with the same name.
///
/// The id of a queue that is declared through Raft is the same on every node and survives restarts.
/// The id of a transient queue has [`QueueId::TRANSIENT`] set and is allocated by its own node; the
/// queue keeps it if it becomes mirrored.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct QueueId(pub u64);

impl QueueId {
    /// The bit that marks a transient queue, which does not survive its node.
    pub const TRANSIENT: u64 = 1 << 63;

    /// Whether the queue is transient.
    #[must_use]
    #[inline]
    pub fn is_transient(self) -> bool {
        self.0 & Self::TRANSIENT != 0
    }

    /// The number of low bits of a transient id that count queues. The boot number lies above them.
    pub(crate) const TRANSIENT_COUNT_BITS: u32 = 43;

    /// Returns the low 20 bits of the boot number under which a transient queue was created.
    #[must_use]
    #[inline]
    pub fn boot(self) -> u32 {
        ((self.0 & !Self::TRANSIENT) >> Self::TRANSIENT_COUNT_BITS) as u32
    }

    /// Returns whether this is a transient id that was allocated under the boot number `boot`.
    #[must_use]
    #[inline]
    pub fn is_from_boot(self, boot: u64) -> bool {
        self.is_transient() && self.boot() == boot as u32 & 0xf_ffff
    }
}

/// The identity of a channel. `incarnation` counts `channel.open` on the connection, so that a
/// response for a closed channel never reaches a later channel with the same number.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ChannelKey {
    /// The connection the channel belongs to.
    pub connection: ConnectionId,
    /// The channel number on the wire.
    pub number: u16,
    /// The sequence number of the `channel.open` that created the channel.
    pub incarnation: u32,
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for QueueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The position of a message in a queue: the priority level in the top 8 bits, a dense index
/// within the level in the lower 56.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Seq(pub u64);

impl Seq {
    /// The number of bits in the index within a level.
    pub const INDEX_BITS: u32 = 56;

    /// Returns the position `index` of priority `level`.
    #[must_use]
    #[inline]
    pub const fn new(level: u8, index: u64) -> Self {
        debug_assert!(index >> Self::INDEX_BITS == 0);
        Self((level as u64) << Self::INDEX_BITS | index)
    }

    /// Returns the priority level.
    #[must_use]
    #[inline]
    pub const fn level(self) -> u8 {
        (self.0 >> Self::INDEX_BITS) as u8
    }

    /// Returns the index within the level.
    #[must_use]
    #[inline]
    pub const fn index(self) -> u64 {
        self.0 & ((1 << Self::INDEX_BITS) - 1)
    }

    /// Returns the position `n` later in the same level.
    #[must_use]
    #[inline]
    pub const fn plus(self, n: u64) -> Self {
        Self(self.0 + n)
    }
}

/// A range of `n` consecutive positions in one priority level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SeqRange {
    /// The first position.
    pub first: Seq,
    /// The number of positions.
    pub n: u32,
}

impl SeqRange {
    /// Returns the position after the last one.
    #[must_use]
    #[inline]
    pub const fn end(self) -> Seq {
        self.first.plus(self.n as u64)
    }

    /// Whether `seq` is in the range.
    #[must_use]
    #[inline]
    pub const fn contains(self, seq: Seq) -> bool {
        seq.0 >= self.first.0 && seq.0 < self.end().0
    }
}
