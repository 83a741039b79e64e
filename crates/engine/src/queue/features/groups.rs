//! Message groups: messages with the same value of one header are delivered in order, one at a
//! time. Hot path: a delivery costs a few hash table operations, whatever the backlog.
//!
//! Groups are not durable state. The leader builds its *look-ahead* when it first delivers: it
//! reads the groups of all outstanding messages, and then scans ready ones in delivery order, only
//! as far as consumers need. The scan pauses while too many messages wait behind their groups, so
//! the rest of a backlog stays paged out.
//!
//! A group is free once the removal of its message is durable. A crash or a failover could
//! otherwise bring that message back after its successor was delivered.
//!
//! *Invariant:* a ready message is indexed if and only if it lies before its level's cursor. An
//! unacknowledged, held or delayed message is either indexed or `unread`.

mod index;
mod key;

use super::expiry::count_leading;
use crate::ids::{Seq, SeqRange};
use crate::queue::delivery::failover::ConsumerWait;
use crate::queue::stats::Amount;
use crate::queue::storage::level::{Level, Piece};
use crate::queue::storage::ops::{DiskFootprint, OpIndex};
use crate::queue::{Effects, Queue};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use crate::view::GroupFlow;
use index::{GroupIndex, Message, Rank, position_of, rank_of, ranks_of};
use key::GroupKey;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The number of ready messages that are indexed together.
const SCAN_STEP: u32 = 256;

/// A level index and positions of that level.
type Run = (usize, Range<u64>);

/// The state of a queue with message groups.
#[derive(Debug)]
pub(in crate::queue) struct Groups {
    header: Arc<str>,
    /// The last op that removed messages and must be written.
    last_removal: OpIndex,
    /// `None` until the first delivery, and on a follower.
    look_ahead: Option<LookAhead>,
}

#[derive(Debug, Default)]
struct LookAhead {
    index: GroupIndex,
    /// The first position that is not scanned, for each priority that has been.
    cursors: SmallVec<[Seq; 1]>,
    /// The ranks of outstanding messages whose groups are unknown. They block all groups.
    unread: RangeSet,
    /// The start of the chunk that was last requested for them.
    fetched: Option<Seq>,
    /// An op that may have removed outstanding messages of unknown groups. It blocks all groups
    /// until it is durable.
    barrier: OpIndex,
    /// Whether the last search for a message stopped at a paged-out block.
    is_loading: bool,
    /// Whether messages have left since that search, so that another may find more.
    has_changed: bool,
}

impl Groups {
    pub(in crate::queue) fn new(header: Arc<str>) -> Self {
        Self { header, last_removal: OpIndex::default(), look_ahead: None }
    }

    pub(in crate::queue) fn header(&self) -> &Arc<str> {
        &self.header
    }

    /// Discards the look-ahead, which the next delivery builds again.
    pub(in crate::queue) fn forget_look_ahead(&mut self) {
        self.look_ahead = None;
    }
}

impl LookAhead {
    fn new(levels: &[Level], barrier: OpIndex) -> Self {
        let mut unread = RangeSet::new();
        for level in levels {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let delayed = delayed.map(|(at, _)| at..at + 1);
            let held = level.marks.iter().flat_map(|marks| marks.held.iter());
            for range in level.unacked_ranges().into_iter().chain(delayed).chain(held) {
                let first = rank_of(Seq::new(level.priority, range.start));
                unread.insert(first..first + (range.end - range.start));
            }
        }
        Self { unread, barrier, ..Self::default() }
    }

    /// Indexes the unread messages. Returns the first one that is paged out, if any.
    fn read_outstanding(&mut self, levels: &[Level], header: &str) -> Option<(usize, u64)> {
        while let Some(ranks) = self.unread.first() {
            let (at, range) = run_of(levels, &ranks);
            let Some(piece) = levels[at].piece(range.clone()) else {
                return Some((at, range.start));
            };
            for (rank, message) in (ranks.start..).zip(messages(&levels[at], piece, header)) {
                self.index.add_outstanding(rank, message);
            }
            self.unread.remove(ranks.start..ranks.start + u64::from(piece.n));
        }
        None
    }

    /// Scans as far as needed, and returns the first deliverable messages. It returns unscanned
    /// ones instead if they must be loaded or have expired.
    fn search(&mut self, levels: &[Level], header: &str, expired_by: Timestamp) -> Option<Run> {
        loop {
            let best = self.index.first_deliverable().map(|ranks| run_of(levels, &ranks));
            let higher = &levels[..best.as_ref().map_or(levels.len(), |(at, _)| *at)];
            let Some((at, ready)) = self.unscanned(higher).filter(|_| !self.index.is_full()) else {
                return best;
            };
            let level = &levels[at];
            let Some(mut piece) = level.piece(ready.clone()) else { return Some((at, ready)) };
            if piece.block.any_expires() && count_leading(&piece, 1, |at| at <= expired_by) > 0 {
                return Some((at, ready));
            }
            piece.n = piece.n.min(SCAN_STEP);
            let first = rank_of(Seq::new(level.priority, piece.start));
            let end = position_of(self.index.add_ready(first, messages(level, piece, header)));
            match self.cursors.iter_mut().find(|cursor| cursor.level() == level.priority) {
                Some(cursor) => *cursor = end,
                None => self.cursors.push(end),
            }
        }
    }

    /// Returns the first ready and visible messages that are not scanned.
    fn unscanned(&self, levels: &[Level]) -> Option<Run> {
        levels.iter().enumerate().find_map(|(at, level)| {
            Some((at, level.first_ready(self.cursor(level.priority).index()..level.visible())?))
        })
    }

    fn cursor(&self, priority: u8) -> Seq {
        let known = self.cursors.iter().find(|cursor| cursor.level() == priority);
        known.copied().unwrap_or_else(|| Seq::new(priority, 0))
    }
}

/// Converts the ranks of live messages of one priority.
fn run_of(levels: &[Level], ranks: &Range<Rank>) -> Run {
    let first = position_of(ranks.start);
    let Some(at) = levels.iter().position(|level| level.priority == first.level()) else {
        unreachable!("a live message has a level");
    };
    (at, first.index()..first.index() + (ranks.end - ranks.start))
}

fn messages(level: &Level, piece: Piece<'_>, header: &str) -> impl Iterator<Item = Message> {
    let first = Seq::new(level.priority, piece.start);
    piece.records().map(move |at| {
        let position = first.plus(u64::from(at - piece.first));
        let group = GroupKey::of(&piece.block.record(at), header, position);
        Message::new(group, piece.block.record_bytes(at))
    })
}

/// Delivery.
impl Queue {
    /// Whether the queue has message groups.
    #[must_use]
    pub fn has_groups(&self) -> bool {
        self.groups.is_some()
    }

    /// Whether a `basic.get` that found nothing may find a message once the settlements among the
    /// ops up to `upto` are durable, or once the consumers of an earlier leader have resumed.
    #[must_use]
    pub fn may_free_group(&self, upto: OpIndex) -> bool {
        let is_settling = |it: &LookAhead| it.index.first_settling().is_some_and(|op| op <= upto);
        self.has_groups()
            && self.ready.n > 0
            && (self.are_all_groups_blocked() || self.look_ahead().is_some_and(is_settling))
    }

    fn are_all_groups_blocked(&self) -> bool {
        self.consumer_wait == ConsumerWait::HoldDeliveries
            || self.look_ahead().is_some_and(|it| !self.is_op_durable(it.barrier))
    }

    fn is_op_durable(&self, op: OpIndex) -> bool {
        self.log.as_ref().is_none_or(|log| op <= log.durable)
    }

    /// Returns the messages to deliver next, or messages that the caller must load or discard as
    /// expired before it asks again.
    pub(in crate::queue) fn next_in_groups(
        &mut self,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> Option<Run> {
        let Groups { header, last_removal, look_ahead } = self.groups.as_deref_mut()?;
        let it = look_ahead.get_or_insert_with(|| LookAhead::new(&self.levels, *last_removal));
        (it.is_loading, it.has_changed) = (false, false);
        if let Some((at, position)) = it.read_outstanding(&self.levels, header) {
            self.load_outstanding(at, position, fx);
            return None;
        }
        it.fetched = None;
        if self.are_all_groups_blocked() {
            return None;
        }
        let Groups { header, look_ahead, .. } = self.groups.as_deref_mut()?;
        let it = look_ahead.as_mut()?;
        let (at, range) = it.search(&self.levels, header, expired_by)?;
        it.is_loading = self.levels[at].needs_load(range.start);
        Some((at, range))
    }

    /// Requests the chunk of an unread message, and evicts the one that was read before: delayed
    /// messages can lie in more chunks than fit in memory. None of its messages is assigned,
    /// because all groups have been blocked since it was requested.
    fn load_outstanding(&mut self, at: usize, position: u64, fx: &mut Effects) {
        let level = &mut self.levels[at];
        level.request_chunks(position, 1, &mut fx.loads);
        let first = level.slot(position).map(|slot| Seq::new(level.priority, slot.first()));
        let Some(it) = self.look_ahead_mut() else { return };
        it.is_loading = true;
        if let Some(read) = std::mem::replace(&mut it.fetched, first)
            && let Some(at) = self.level_index(read.level())
            && let Some(slot) = self.levels[at].slot(read.index())
            && slot.first() == read.index()
            && slot.block.is_some()
            && !slot.is_fetched()
        {
            self.evict(at, read.index());
        }
    }

    /// Returns whether the next message is being loaded, or `None` without groups.
    pub(in crate::queue) fn is_loading_groups(&self) -> Option<bool> {
        self.has_groups().then(|| self.look_ahead().is_some_and(|it| it.is_loading))
    }

    /// Returns the level index and position at which the scan continues.
    pub(in crate::queue) fn group_scan_position(&self) -> Option<(usize, u64)> {
        self.look_ahead()?.unscanned(&self.levels).map(|(at, range)| (at, range.start))
    }

    /// Whether messages have left without an assignment afterwards, as in expiry. That can free a
    /// group or make room in the look-ahead.
    pub(in crate::queue) fn have_groups_changed(&self) -> bool {
        self.look_ahead().is_some_and(|it| it.has_changed)
            && self.ready.n > 0
            && self.has_ready_consumer()
    }

    /// Assigns the messages for which [`Self::have_groups_changed`] is true.
    pub(in crate::queue) fn serve_changed_groups(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.look_ahead_mut().is_some_and(|it| std::mem::take(&mut it.has_changed)) {
            self.assign(now, fx);
        }
    }

    /// Returns the ready messages that are known to wait behind others of their groups.
    pub(in crate::queue) fn waiting_in_groups(&self) -> Amount {
        self.look_ahead().map(|it| it.index.waiting()).unwrap_or_default()
    }

    /// Returns the state of the groups, for diagnosis.
    pub(in crate::queue) fn group_flow(&self) -> Option<GroupFlow> {
        let index = self.look_ahead().map(|it| &it.index);
        Some(GroupFlow {
            header: Arc::clone(&self.groups.as_ref()?.header),
            n_waiting: self.waiting_in_groups().n,
            n_blocked_groups: index.map_or(0, GroupIndex::n_blocked_groups),
            is_look_ahead_full: index.is_some_and(GroupIndex::is_full),
        })
    }

    /// Returns the approximate memory of the look-ahead in bytes.
    pub(in crate::queue) fn group_memory(&self) -> usize {
        self.look_ahead().map_or(0, |it| it.index.memory())
    }

    fn look_ahead(&self) -> Option<&LookAhead> {
        self.groups.as_ref()?.look_ahead.as_ref()
    }

    fn look_ahead_mut(&mut self) -> Option<&mut LookAhead> {
        self.groups.as_mut()?.look_ahead.as_mut()
    }
}

/// The changes of message state that the look-ahead follows.
impl Queue {
    /// Records that live messages are outstanding or delayed.
    #[inline]
    pub(in crate::queue) fn withhold_in_groups(&mut self, range: SeqRange) {
        if let Some(it) = self.look_ahead_mut() {
            it.index.withhold(ranks_of(range), &mut it.unread);
        }
    }

    /// Records that outstanding or delayed messages are ready again.
    #[inline]
    pub(in crate::queue) fn release_in_groups(&mut self, range: SeqRange) {
        if let Some(it) = self.look_ahead_mut() {
            it.unread.remove(ranks_of(range));
            it.index.release(ranks_of(range), rank_of(it.cursor(range.first.level())));
        }
    }

    /// Records that the op being executed removes messages or parks them as dead letters.
    #[inline]
    pub(in crate::queue) fn remove_from_groups(&mut self, range: SeqRange, on_disk: DiskFootprint) {
        if !self.has_groups() {
            return;
        }
        let until = self.last_op().filter(|_| on_disk != DiskFootprint::None);
        let Some(groups) = &mut self.groups else { return };
        groups.last_removal = until.unwrap_or(groups.last_removal);
        let Some(it) = &mut groups.look_ahead else { return };
        if it.unread.remove(ranks_of(range)) > 0 {
            it.barrier = groups.last_removal;
        }
        it.index.remove(ranks_of(range), until);
        it.has_changed = true;
    }

    /// Blocks all groups until the removals so far are durable. Ready messages were settled, and
    /// the look-ahead may not know their groups.
    pub(in crate::queue) fn block_groups_until_durable(&mut self) {
        if let Some(Groups { last_removal, look_ahead: Some(it), .. }) = self.groups.as_deref_mut()
        {
            it.barrier = *last_removal;
        }
    }

    /// Frees the groups that waited for the ops up to `upto`, and assigns their messages.
    pub(in crate::queue) fn free_settled_groups(
        &mut self,
        upto: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(it) = self.look_ahead_mut() {
            it.index.mark_durable(upto);
            self.assign(now, fx);
        }
    }

    /// Forgets all state except the header, because the queue starts a new log.
    pub(in crate::queue) fn restart_groups(&mut self) {
        if let Some(groups) = &mut self.groups {
            **groups = Groups::new(Arc::clone(&groups.header));
        }
    }
}
