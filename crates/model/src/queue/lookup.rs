//! Lookups: requests that name messages by their sequence numbers, as Service Bus clients do. They
//! peek, cancel scheduled messages, and receive and settle deferred ones. The calls about sessions
//! and streams travel in the same way.
//!
//! Every lookup may be repeated, also on a later leader, so its sender needs no record of what has
//! been executed. `Queue::look_up` does one bounded step, and an [`OpenLookup`] collects the
//! steps. These types are sent between nodes: new variants go at the end.

use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::{ConsumerId, Seq};
use crate::limits::{
    DELAY_MS_MAX, LOCK_BYTES_MAX, LOOKUP_MESSAGES_MAX, LOOKUP_NUMBERS_MAX, PEEK_BYTES_MAX,
    SESSION_STATE_BYTES_MAX,
};
use crate::queue::tracking::{StreamAnswer, StreamCall, StreamError, is_valid_reference};
use crate::queue::{Delivery, OpIndex, ReturnCounts};
use crate::record::Record;
use crate::record::sections::{Section, SectionError, SectionKind, Sections, SectionsBuf};
use crate::session::{SessionAnswer, SessionCall, SessionError};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;

pub use crate::annotation::DEFER_MS;

/// The due time of a deferred message, which never comes: the last second of the year 9999.
pub const DEFERRED: Timestamp = Timestamp(253_402_300_799_000);

/// The lowest [`Schedule::id`]. No sequence number is as high.
pub const FIRST_ID: u64 = 1 << 62;

/// The version of [`SectionKind::SCHEDULE`]: the due time and the id, each a little-endian `u64`.
const SCHEDULE_VERSION: u8 = 1;

/// Returns the sequence number of the message at a position.
#[must_use]
pub fn sequence_number(position: Seq) -> u64 {
    position.index() + 1
}

/// Returns when a message of a numbered queue arrived there, or its due time if that is later.
#[must_use]
pub fn enqueued_at(record: &Record<'_>) -> Option<Timestamp> {
    let arrival = record.sections().arrival()?;
    Some(Schedule::of(record).map_or(arrival, |it| it.due.max(arrival)))
}

/// The time before which no numbered queue delivers a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The due time.
    pub due: Timestamp,
    /// Names the message in every queue that has a copy. It is a positive `i64`.
    pub id: u64,
}

impl Schedule {
    /// Creates the schedule of a new message.
    ///
    /// # Errors
    /// [`LookupError::TooFarAhead`].
    pub fn new(due: Timestamp, now: Timestamp, random: [u8; 16]) -> Result<Self, LookupError> {
        if due > now.plus(DELAY_MS_MAX) {
            return Err(LookupError::TooFarAhead);
        }
        Ok(Self { due, id: FIRST_ID + u128::from_le_bytes(random) as u64 % FIRST_ID })
    }

    /// Returns what stands for the random bytes of [`Self::new`] where duplicates are detected. A
    /// duplicate thus has the id of its original, by which that is found.
    #[must_use]
    pub fn seed_of(message_id: &[u8], due: Timestamp) -> [u8; 16] {
        let hash = Sha256::new().chain_update(due.0.to_le_bytes()).chain_update(message_id);
        let hash = hash.finalize();
        std::array::from_fn(|at| hash[at])
    }

    /// Returns the schedule of a message, if it has one.
    #[must_use]
    pub fn of(record: &Record<'_>) -> Option<Self> {
        Self::in_sections(record.sections())
    }

    /// Returns the schedule among the sections of a message, if there is one.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn in_sections(sections: Sections<'_>) -> Option<Self> {
        let section = sections.get(SectionKind::SCHEDULE);
        let content = section.filter(|it| it.version == SCHEDULE_VERSION)?.content;
        let (due, id) = content.split_first_chunk()?;
        let due = u64::from_le_bytes(*due);
        let id = u64::from_le_bytes(id.try_into().ok()?);
        Some(Self { due: Timestamp(due), id })
    }

    /// Returns the sections of a message with this schedule instead of any other.
    ///
    /// # Errors
    /// They are too large.
    pub fn added_to(self, sections: Sections<'_>) -> Result<SectionsBuf, SectionError> {
        let content = [self.due.0.to_le_bytes(), self.id.to_le_bytes()];
        let content = content.as_flattened();
        sections.with(Section { kind: SectionKind::SCHEDULE, version: SCHEDULE_VERSION, content })
    }
}

/// A request to a queue's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lookup {
    /// Reads messages in order, whether they are ready, delivered, scheduled or deferred.
    Peek {
        /// The lowest sequence number.
        from: u64,
        /// The most messages.
        n: u32,
        /// The `app_id` that they must have.
        session: Option<Box<str>>,
    },
    /// Returns the sequence number for each [`Schedule::id`], or the id itself if no scheduled
    /// message has it.
    Locate(Vec<u64>),
    /// Removes the scheduled messages with these sequence numbers or ids, and ignores the others.
    Cancel(Vec<u64>),
    /// Locks and reads deferred messages: all of them, or none.
    Lock {
        /// Their sequence numbers.
        numbers: Vec<u64>,
        /// A random number that stands for the receiver.
        holder: u64,
        /// The `app_id` that they must have.
        session: Option<Box<str>>,
    },
    /// Restarts the locks of deferred messages.
    Renew {
        /// Their sequence numbers.
        numbers: Vec<u64>,
        /// As in the [`Self::Lock`].
        holder: u64,
    },
    /// Settles deferred messages, and ends their locks.
    Settle {
        /// Their sequence numbers.
        numbers: Vec<u64>,
        /// As in the [`Self::Lock`].
        holder: u64,
        /// What becomes of them.
        how: DeferredSettlement,
        /// Headers to set on them: the fields of a table, without its length.
        headers: Vec<u8>,
    },
    /// Reads or sets the state of a session, or lists the sessions.
    Session(SessionCall),
    /// Confirms that no crash can bring back the messages at these positions of any queue. The
    /// answer is [`Found::Done`], or [`Found::Numbers`] with the positions that the queue still
    /// has. It needs feature level 3.
    ConfirmRemoval(Vec<u64>),
    /// A request to a stream. It needs feature level 3.
    Stream(StreamCall),
    /// Asks whether any queue would accept the messages of a commit. The answer is [`Found::Done`]
    /// or [`LookupError::Full`]. This and the following ones need feature level 4 between nodes.
    CheckRoom(Demand),
    /// Asks which of these sequence numbers or ids name a scheduled message.
    FindScheduled(Vec<u64>),
    /// Like [`Self::Cancel`], but fails and removes nothing from the time `due` on. Until then, a
    /// message that is missing has been removed, perhaps by an earlier attempt.
    CancelBefore {
        /// The sequence numbers or ids, at least one.
        numbers: Vec<u64>,
        /// The earliest due time among their messages.
        due: Timestamp,
    },
}

/// The messages that a commit has for one queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// Their number.
    pub n: u64,
    /// The bytes of their bodies.
    pub bytes: u64,
    /// How many of them are scheduled for later.
    pub n_scheduled: u64,
}

impl Lookup {
    /// Whether the answer contains messages, or it or the request can be as large as one.
    #[must_use]
    pub fn reads_messages(&self) -> bool {
        matches!(
            self,
            Self::Peek { .. }
                | Self::Lock { .. }
                | Self::Session(_)
                | Self::Stream(StreamCall::ListTracking)
        )
    }

    /// Checks the limits.
    ///
    /// # Errors
    /// [`LookupError::TooManyNumbers`], [`SessionError::StateTooLarge`] and
    /// [`StreamError::InvalidReference`].
    pub fn check(&self) -> Result<(), LookupError> {
        let fits = match self {
            Self::Session(SessionCall::SetState { state: Some(state), .. })
                if state.len() > SESSION_STATE_BYTES_MAX =>
            {
                return Err(SessionError::StateTooLarge.into());
            }
            Self::Stream(call) if call.reference().is_some_and(|it| !is_valid_reference(it)) => {
                return Err(StreamError::InvalidReference.into());
            }
            Self::Peek { .. } | Self::Session(_) | Self::Stream(_) | Self::CheckRoom(_) => true,
            Self::Lock { numbers, .. } => numbers.len() <= LOOKUP_MESSAGES_MAX as usize,
            Self::Locate(numbers)
            | Self::Cancel(numbers)
            | Self::FindScheduled(numbers)
            | Self::CancelBefore { numbers, .. }
            | Self::ConfirmRemoval(numbers)
            | Self::Renew { numbers, .. }
            | Self::Settle { numbers, .. } => numbers.len() <= LOOKUP_NUMBERS_MAX,
        };
        if fits { Ok(()) } else { Err(LookupError::TooManyNumbers) }
    }
}

/// The settlement of a deferred message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeferredSettlement {
    /// It is done.
    Complete,
    /// It stays deferred, and the delivery counts as failed.
    Abandon,
    /// It stays deferred.
    Release,
    /// It is dead-lettered.
    DeadLetter(Option<Reason>),
}

/// The answer to a [`Lookup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// For [`Lookup::Peek`] and [`Lookup::Lock`].
    Messages(Vec<FoundMessage>),
    /// For [`Lookup::Locate`] and [`Lookup::ConfirmRemoval`].
    Numbers(Vec<u64>),
    /// For [`Lookup::Renew`].
    LockedUntil(Timestamp),
    /// For [`Lookup::Cancel`] and [`Lookup::Settle`]. The change is durable.
    Done,
    /// For [`Lookup::Session`]. A change is durable.
    Session(SessionAnswer),
    /// For [`Lookup::Stream`].
    Stream(StreamAnswer),
    /// For [`Lookup::FindScheduled`]: the numbers that it has found, each with its due time.
    Scheduled(Vec<(u64, Timestamp)>),
}

/// A copy of a message that stays in its queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundMessage {
    /// Its sequence number.
    pub number: u64,
    /// Its state.
    pub state: State,
    /// Its failed deliveries so far.
    pub n_failures: u32,
    /// The end of its lock, if it is deferred and has one.
    pub locked_until: Option<Timestamp>,
    n_returns: u32,
    /// The record, from [`Block::pack`].
    packed: Vec<u8>,
}

impl FoundMessage {
    /// Copies the first message of a delivery.
    #[must_use]
    pub fn new(one: &Delivery, state: State, locked_until: Option<Timestamp>) -> Self {
        Self {
            number: sequence_number(one.first_seq),
            state,
            n_failures: one.returns.failed,
            locked_until,
            n_returns: one.returns.all,
            packed: one.block.pack(one.first..one.first + 1),
        }
    }

    /// Returns the message as a delivery that needs no settlement, or `None` if it is corrupt.
    #[must_use]
    pub fn delivery(&self) -> Option<Delivery> {
        Some(Delivery {
            consumer: ConsumerId::GET,
            block: Arc::new(Block::unpack(&self.packed).ok()?),
            first: 0,
            n: 1,
            first_seq: Seq(self.number.checked_sub(1)?),
            redelivered: self.n_returns > 0,
            returns: ReturnCounts { all: self.n_returns, failed: self.n_failures },
            from_stream: false,
        })
    }

    /// Returns the size of the message in bytes.
    pub fn bytes(&self) -> usize {
        self.packed.len()
    }
}

/// The state of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It is ready, is delivered, or waits for a retry.
    Active,
    /// It is received only by its sequence number.
    Deferred,
    /// It is not due yet.
    Scheduled,
}

/// Why a lookup has failed. It has then taken or settled no message, unless the queue is
/// unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LookupError {
    /// The queue is gone.
    #[error("the queue has been deleted")]
    QueueDeleted,
    /// No leader has answered in time, or an operator has paused deliveries.
    #[error("the queue is unavailable or paused")]
    Unavailable,
    /// Only a peek works on other queues, and not on streams.
    #[error("the queue lacks the argument 'x-service-bus'")]
    NotNumbered,
    /// Each priority has its own sequence numbers.
    #[error("the queue has messages of several priorities, whose sequence numbers overlap")]
    SeveralPriorities,
    /// No deferred message of the session has this sequence number.
    #[error("no deferred message has the sequence number {0}")]
    NotFound(u64),
    /// Another receiver has the lock.
    #[error("the message with the sequence number {0} is locked by another receiver")]
    Locked(u64),
    /// The lock has ended.
    #[error("the lock of the message with the sequence number {0} is lost")]
    LockLost(u64),
    /// The message would be lost.
    #[error("the queue has no dead-letter exchange")]
    NoDeadLetterExchange,
    /// The request names too many messages.
    #[error(
        "one request receives at most {LOOKUP_MESSAGES_MAX} messages, and names at most \
         {LOOKUP_NUMBERS_MAX}"
    )]
    TooManyNumbers,
    /// Several messages to lock exceed [`LOCK_BYTES_MAX`].
    #[error("the messages exceed {LOCK_BYTES_MAX} bytes; receive fewer at a time")]
    TooLarge,
    /// The connection has too many unanswered lookups.
    #[error("the connection has too many unanswered requests")]
    TooManyOpen,
    /// The due time is more than [`DELAY_MS_MAX`] away.
    #[error("a message can be scheduled at most ten years ahead")]
    TooFarAhead,
    /// The headers are invalid, or the queue has no room for them or for the reason.
    #[error("the properties or the reason are invalid, or exceed the limits of the queue")]
    AnnotationRefused,
    /// A call about sessions is refused.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// A call to a stream is refused.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The queue would refuse a message of the commit.
    #[error("the queue is full")]
    Full,
    /// The message was never scheduled, has been cancelled, or is due already.
    #[error("no scheduled message has the sequence number {0}")]
    NotScheduled(u64),
}

/// The result of one step of a lookup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The lookup is complete.
    Answered(Result<Found, LookupError>),
    /// The answer is [`Found::Done`] once this op of this leader is durable.
    Changed(OpIndex),
    /// Some of the work is done, and a repetition does more.
    Advanced,
    /// A peek has found these messages so far.
    Peeked {
        /// The messages.
        messages: Vec<FoundMessage>,
        /// The sequence number at which it continues.
        next: u64,
    },
    /// The queue waits for its disk or for its role. The lookup is to be repeated later.
    Waiting,
    /// Like [`Self::Changed`], with another answer. From feature level 3 on.
    Pending {
        /// The op that must be durable.
        op: OpIndex,
        /// The answer after that.
        found: Found,
    },
}

/// A lookup between its steps, as its sender has it.
#[derive(Debug)]
pub struct OpenLookup {
    lookup: Lookup,
    peeked: Vec<FoundMessage>,
    /// The answer in the last [`Progress::Pending`].
    pending: Option<Found>,
}

impl OpenLookup {
    /// Starts a lookup.
    #[must_use]
    pub fn new(mut lookup: Lookup) -> Self {
        if let Lookup::Peek { n, .. } = &mut lookup {
            *n = LOOKUP_MESSAGES_MAX.min(*n);
        }
        Self { lookup, peeked: Vec::new(), pending: None }
    }

    /// Returns the request for the next step.
    #[must_use]
    pub fn step(&self) -> &Lookup {
        &self.lookup
    }

    /// Takes the result of a step, and returns the answer if that was the last one.
    pub fn advance(&mut self, progress: Progress) -> Option<Result<Found, LookupError>> {
        let is_complete = match (progress, &mut self.lookup) {
            (Progress::Answered(Ok(Found::Messages(messages))), _) => {
                self.peeked.extend(messages);
                true
            }
            (Progress::Answered(Ok(Found::Done)), Lookup::Session(_)) => {
                return Some(Ok(Found::Session(SessionAnswer::Stored)));
            }
            (Progress::Answered(Ok(Found::Done)), _) if self.pending.is_some() => {
                return self.pending.take().map(Ok);
            }
            (Progress::Pending { found, .. }, _) => {
                self.pending = Some(found);
                false
            }
            (Progress::Answered(result), _) => return Some(result),
            (Progress::Peeked { messages, next }, Lookup::Peek { from, n, .. }) => {
                (*from, *n) = (next, n.saturating_sub(messages.len() as u32));
                self.peeked.extend(messages);
                self.peeked.iter().map(FoundMessage::bytes).sum::<usize>() >= PEEK_BYTES_MAX
            }
            _ => false,
        };
        is_complete.then(|| Ok(Found::Messages(std::mem::take(&mut self.peeked))))
    }
}
