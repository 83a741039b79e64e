//! The requests to a stream's leader: about its stored offsets, the sequences of its publishers,
//! its groups and its extent. They need feature level 3.
//!
//! Each travels as a [`Lookup`](super::lookup::Lookup), so it may be repeated. These types are sent
//! between nodes: new variants go at the end.

use super::StreamOffset;
use super::membership::Standing;
use crate::ids::{ChannelKey, ConsumerId};
use crate::limits::{STREAM_OFFSETS_MAX, STREAM_PUBLISHERS_MAX, STREAM_REFERENCE_BYTES_MAX};
use crate::record::sequence::PublisherNumber;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The name of a publisher, or that of a stored offset and its group. The two are separate
/// namespaces.
pub type Reference = Arc<str>;

/// Returns whether a reference has an allowed length.
#[must_use]
pub fn is_valid_reference(reference: &str) -> bool {
    (1..=STREAM_REFERENCE_BYTES_MAX).contains(&reference.len())
}

/// A place in a stream. It always resolves to a retained offset, or to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The oldest message.
    First,
    /// The first message of the last batch.
    Last,
    /// The end, where the next message will be.
    Next,
    /// This offset, or the nearest one.
    Offset(u64),
    /// The first message that arrived at or after this time, or else the end.
    Time(Timestamp),
}

impl Start {
    /// Converts the start in a consumer's arguments.
    #[must_use]
    pub fn of(offset: StreamOffset, now: Timestamp) -> Self {
        match offset {
            StreamOffset::First => Self::First,
            StreamOffset::Last => Self::Last,
            StreamOffset::Next => Self::Next,
            StreamOffset::At(offset) => Self::Offset(offset),
            StreamOffset::Since(time) => Self::Time(time),
            StreamOffset::Ago(ms) => Self::Time(Timestamp(now.0.saturating_sub(ms))),
        }
    }
}

/// A request to a stream's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamCall {
    /// Gives a reference a number, unless it has one. The answer is [`StreamAnswer::Publisher`].
    DeclarePublisher { reference: Reference },
    /// The answer is [`StreamAnswer::Sequence`].
    QuerySequence { reference: Reference },
    /// Forgets a publisher. Its publishes are refused until it is declared again.
    DeleteSequence { reference: Reference },
    /// Stores the offset of the last processed message, which may be any number.
    StoreOffset { reference: Reference, offset: u64 },
    /// The answer is [`StreamAnswer::Offset`].
    QueryOffset { reference: Reference },
    /// Stores the offset before `to`, unless the group has members. The answer is the
    /// [`StreamAnswer::Position`] of `to`.
    ResetOffset { reference: Reference, to: Start },
    /// Forgets a stored offset, unless the group has members.
    DeleteOffset { reference: Reference },
    /// The answer is [`StreamAnswer::Stats`].
    Stats,
    /// The answer is [`StreamAnswer::Position`].
    ResolveStart(Start),
    /// The answer is [`StreamAnswer::Tracking`].
    ListTracking,
    /// Removes the messages before a place. The answer is its [`StreamAnswer::Position`].
    Truncate { before: Start },
    /// Answers [`MemberNotice::Activate`](super::membership::MemberNotice::Activate).
    StartReading { member: ConsumerId, start: Start },
    /// Answers [`MemberNotice::Deactivate`](super::membership::MemberNotice::Deactivate).
    Release { member: ConsumerId },
    /// Like [`Self::DeclarePublisher`], from feature level 4 on. The stream then refuses the late
    /// entries that were sent before `at`.
    DeclarePublisherAt { reference: Reference, at: Timestamp },
    /// Says that a member's connection settles messages, of whichever queue, which renews its time
    /// for a handover. It needs feature level 4, and its client gets no answer.
    KeepAlive { member: ConsumerId },
    /// The answer is the [`StreamAnswer::Position`] that a consumer examines next, or 0 for an
    /// unknown one. It needs feature level 4.
    QueryPosition { consumer: ConsumerId },
}

impl StreamCall {
    /// Returns the reference that the call names.
    #[must_use]
    pub fn reference(&self) -> Option<&Reference> {
        match self {
            Self::DeclarePublisher { reference }
            | Self::DeclarePublisherAt { reference, .. }
            | Self::QuerySequence { reference }
            | Self::DeleteSequence { reference }
            | Self::StoreOffset { reference, .. }
            | Self::QueryOffset { reference }
            | Self::ResetOffset { reference, .. }
            | Self::DeleteOffset { reference } => Some(reference),
            Self::Stats
            | Self::ResolveStart(_)
            | Self::ListTracking
            | Self::Truncate { .. }
            | Self::StartReading { .. }
            | Self::KeepAlive { .. }
            | Self::QueryPosition { .. }
            | Self::Release { .. } => None,
        }
    }
}

/// The answer to a [`StreamCall`]. No crash undoes the offsets and sequences that it reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamAnswer {
    /// The call has had its effect.
    Done,
    /// The number of a publisher, and the highest id that it has stored.
    Publisher { number: PublisherNumber, sequence: Option<u64> },
    /// The highest id that a publisher has stored.
    Sequence(Option<u64>),
    /// The offset of the last processed message.
    Offset(Option<u64>),
    /// The offset to which a [`Start`] resolves.
    Position(u64),
    /// The extent of the stream.
    Stats(StreamStats),
    /// All offsets, sequences and groups.
    Tracking(Box<Tracking>),
}

/// The messages of a stream that readers can see. There are none if `first` equals `end`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamStats {
    /// The offset of the oldest message.
    pub first: u64,
    /// The offset at which the last batch begins.
    pub last_batch: u64,
    /// The offset after the newest message.
    pub end: u64,
    /// The arrival of the oldest message, or an earlier time if it is paged out.
    pub first_at: Option<Timestamp>,
    /// The arrival of the newest message.
    pub last_at: Option<Timestamp>,
}

/// What a stream knows about its clients. Each list is sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tracking {
    pub stats: StreamStats,
    pub offsets: Vec<OffsetLag>,
    pub sequences: Vec<PublisherSequence>,
    pub groups: Vec<GroupMembers>,
}

/// A stored offset, and how far it is behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetLag {
    pub reference: Reference,
    /// The offset of the last processed message; `None` if the next one has offset 0.
    pub offset: Option<u64>,
    /// The number of retained messages after it, without those that its consumer has filtered out.
    pub lag: u64,
    /// The age of the oldest of those, or of its block if that is paged out; 0 if there is none.
    pub lag_ms: u64,
}

impl OffsetLag {
    /// Returns the offset at which a reader resumes, even if it is outside the stream.
    #[doc(hidden)]
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.offset.map_or(0, |last| last.saturating_add(1))
    }
}

/// The highest id that a publisher has stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublisherSequence {
    pub reference: Reference,
    /// `None` if it has published nothing.
    pub sequence: Option<u64>,
}

/// A group that has members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMembers {
    pub name: Reference,
    /// The stream's order in its super stream, if the members share the partitions.
    pub partition: Option<u32>,
    /// In the order of their ranks.
    pub members: Vec<GroupMember>,
}

/// A consumer in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub consumer: ConsumerId,
    pub channel: ChannelKey,
    pub tag: Arc<str>,
    pub standing: Standing,
    /// Whether its node is reachable.
    pub is_connected: bool,
}

/// Why a [`StreamCall`] is refused. It has then changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StreamError {
    #[error("the queue is not a stream")]
    NotAStream,
    #[error(
        "stored offsets, publisher sequences and groups need feature level 3; upgrade all nodes"
    )]
    NeedsLevel3,
    #[error("a reference has 1 to {STREAM_REFERENCE_BYTES_MAX} bytes")]
    InvalidReference,
    #[error("the stream does not know this reference")]
    NoSuchReference,
    #[error("the stream has {STREAM_OFFSETS_MAX} stored offsets; delete one that is unused")]
    TooManyOffsets,
    #[error(
        "the stream has {STREAM_PUBLISHERS_MAX} publisher references; delete one that is unused"
    )]
    TooManyPublishers,
    #[error("the group has members; stop its consumers first")]
    GroupHasMembers,
    #[error("the broker keeps its own state in this stream")]
    Internal,
    #[error("the vhost or the node has no memory for a new reference; delete unused ones")]
    NoRoom,
}
