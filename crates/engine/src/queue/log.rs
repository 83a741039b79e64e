//! [`Log`]: the messages of a queue, and all that is stored or replicated with them.
//!
//! The log knows no consumers. A method that changes the state of messages takes an [`Observer`],
//! through which the caller keeps its own indexes current.

pub(super) mod admission;
pub(super) mod append;
mod browse;
mod disk;
mod drops;
mod letters;
mod ops;
pub(super) mod repair;

use crate::drops::DropDetail;
use crate::exchange::deduplication::KeySource;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::limits::DEAD_LETTERS_SENT_BYTES_MAX;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::discards::Discards;
use crate::queue::effects::Effects;
use crate::queue::features::carryover::Carryover;
use crate::queue::features::parked::Parked;
use crate::queue::features::tables::Tables;
use crate::queue::features::throttle::LetterFlow;
use crate::queue::identity::Identity;
use crate::queue::ranges::positions;
use crate::queue::replica::Replica;
use crate::queue::stats::QueueStats;
use crate::queue::storage::disk::Disk;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::messages::transition::{Moved, Return, Transition};
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::{DiskFootprint, LogMode, Persistence};
use crate::settings::{EffectiveSettings, QueueKind, QueueSettings};
use crate::time::Timestamp;
use crate::view::MessageStats;
use leveret_model::behaviour::{Behaviour, Behaviours};
use std::ops::Range;
use std::sync::Arc;

/// The part of a queue that is the same for every kind of delivery.
#[derive(Debug)]
pub struct Log {
    pub(super) identity: Identity,
    /// The stored settings. The parts keep the rest of [`EffectiveSettings`], so that a queue
    /// without those features has no memory for them.
    pub(super) settings: Arc<QueueSettings>,
    pub(super) behaviours: Behaviours,
    pub(super) replica: Replica,
    pub(super) messages: Messages,
    pub(super) tables: Tables,
    pub(super) ops: OpLog,
    pub(super) disk: Disk,
    pub(super) parked: Parked,
    /// Whether a disk alarm holds back letters.
    pub(super) letter_flow: LetterFlow,
    /// The limit on the bytes of unconfirmed letters. `parked` is empty before the first one.
    letter_bytes_max: u64,
    pub(super) carryover: Carryover,
    pub(super) stats: QueueStats,
    pub(super) discards: Discards,
    /// The newest format that the queue may write.
    pub(super) format: QueueFormat,
    /// How many dropped messages are collected for [`Self::take_dropped`].
    drop_detail: DropDetail,
    is_closed: bool,
    /// Whether ops go to [`Effects::ops`], in their released type, instead of [`Self::take_ops`].
    has_released_ops: bool,
}

/// Follows the messages of a log. Calls are static, so an empty method costs nothing.
pub(super) trait Observer {
    /// The leader is about to append messages, the first of them at `first`.
    fn on_append(&mut self, first: Seq, now: Timestamp);

    /// The messages in `range` have made a transition.
    fn on_transition(&mut self, log: &Log, range: SeqRange, to: Transition, on_disk: DiskFootprint);
}

impl Log {
    pub(super) fn new(identity: Identity, settings: EffectiveSettings) -> Self {
        let mut tables = Tables::new(&settings, KeySource::new(settings.deduplicates_message_id));
        if settings.requires_session {
            tables.enable_sessions();
        }
        Self {
            identity,
            settings: settings.stored,
            behaviours: settings.behaviours,
            replica: Replica::STANDALONE,
            messages: Messages::default(),
            tables,
            ops: OpLog::default(),
            disk: Disk::default(),
            parked: Parked::default(),
            letter_flow: LetterFlow::Free,
            letter_bytes_max: DEAD_LETTERS_SENT_BYTES_MAX,
            carryover: Carryover::default(),
            stats: QueueStats::default(),
            discards: Discards::default(),
            format: QueueFormat::Legacy,
            drop_detail: DropDetail::Counted,
            is_closed: false,
            has_released_ops: false,
        }
    }

    pub(crate) fn use_released_ops(&mut self) {
        self.has_released_ops = true;
    }

    /// Applies the settings that are not stored.
    pub(super) fn configure(&mut self, settings: &EffectiveSettings) {
        self.behaviours = settings.behaviours;
        if let Some(window) = self.tables.window_mut() {
            window.set_key_source(KeySource::new(settings.deduplicates_message_id));
            window.set_ttl(settings.deduplication.as_ref().and_then(|it| it.ttl));
        }
        if settings.requires_session {
            self.tables.enable_sessions();
        }
    }

    /// Forgets all that is stored, and keeps what the node has set.
    pub(super) fn clear(&mut self) {
        let empty = Self::new(self.identity.clone(), self.settings.clone().into());
        let before = std::mem::replace(self, empty);
        self.behaviours = before.behaviours;
        self.replica = before.replica.emptied();
        self.tables = before.tables.emptied(&self.settings);
        self.letter_bytes_max = before.letter_bytes_max;
        self.carryover = before.carryover;
        self.stats = before.stats;
        self.format = before.format;
        self.has_released_ops = before.has_released_ops;
        self.throttle_letters(before.letter_flow.is_throttled());
    }

    /// Ends the log of a deleted queue, and confirms the pending publishes.
    pub(super) fn close(&mut self, fx: &mut Effects) {
        self.ops.set_mode(LogMode::Memory, fx);
        self.disk.clear_waiting();
        self.replica.set_delivery_enabled(false);
        self.is_closed = true;
    }

    /// Whether the queue is deleted.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Changes the state of messages, and notifies the parts that follow it.
    // Callers name the transition, so inlining leaves only its branches.
    #[inline(always)]
    pub(super) fn transition(
        &mut self,
        range: SeqRange,
        to: Transition,
        observer: &mut impl Observer,
    ) -> Moved {
        // A follower with manual sync lacks the older messages.
        let Some(moved) = self.messages.transition(range, to, &mut self.parked) else {
            return Moved::default();
        };
        if matches!(to, Transition::Ready(Return::Unassigned { .. }))
            && self.carryover.may_be_overtaken(&self.messages, range.first)
            && let Some(level) = self.messages.level_mut(range.first.level())
        {
            level.mark_redelivered(positions(range));
        }
        observer.on_transition(self, range, to, moved.footprint);
        if matches!(to, Transition::Gone)
            && let Some(window) = self.tables.window_mut()
        {
            window.finished(range);
        }
        moved
    }

    /// Makes all outstanding messages ready at the end of a leader's term. No observer is told, so
    /// the caller must forget what it has derived from their states.
    pub(super) fn requeue_all(&mut self) {
        self.messages.requeue_all(self.settings.stream.is_none());
    }

    #[inline]
    pub(super) fn forwards(&self) -> bool {
        self.behaviours.has(Behaviour::Forwards)
    }

    #[inline]
    pub(super) fn schedules_messages(&self) -> bool {
        self.behaviours.has(Behaviour::SchedulesMessages)
    }

    /// Whether [`Queue::pause_deliveries`] is in effect.
    #[must_use]
    pub fn are_deliveries_paused(&self) -> bool {
        self.replica.is_paused()
    }
}

/// Messages that predate a change of the queue.
impl Log {
    /// Sets which of the later messages are persisted. [`Persistence::All`] also covers the present
    /// ones: returns `true` if those need a checkpoint of all ops to become durable.
    pub fn set_persistence(&mut self, persistence: Persistence) -> bool {
        self.ops.set_persistence(persistence);
        if persistence != Persistence::All {
            return false;
        }
        self.ops.make_persistent(&mut self.messages);
        self.ops.take_unsaved()
    }

    /// Returns the delivery counters, divided by the type that the queue had at the time.
    #[must_use]
    pub fn deliveries_by_kind(&self) -> [(QueueKind, MessageStats); 2] {
        let [present, other] = self.carryover.deliveries(&self.stats);
        let kind = self.settings.kind();
        let other_kind =
            if kind == QueueKind::Classic { QueueKind::Quorum } else { QueueKind::Classic };
        [(kind, present), (other_kind, other)]
    }

    /// Applies the rules of earlier changes to messages that came from the store or another leader.
    pub(super) fn review_backlog(&mut self) {
        self.carryover.review_levels(&self.messages);
        self.retime(None, 0..u64::MAX);
    }

    /// Gives the messages that predate a change of the TTL the present one, in one priority or all.
    pub(super) fn retime(&mut self, priority: Option<u8>, positions: Range<u64>) {
        let Some(until) = self.carryover.retimes_until() else { return };
        if !self.can_retime() {
            return;
        }
        for level in self.messages.iter_mut() {
            if priority.is_none_or(|priority| priority == level.priority) {
                level.retime(positions.clone(), self.settings.message_ttl, until);
            }
        }
    }

    /// Whether a message's TTL counts from its arrival.
    pub(super) fn can_retime(&self) -> bool {
        self.tables.stream().is_none() && !self.behaviours.has(Behaviour::SchedulesMessages)
    }
}
