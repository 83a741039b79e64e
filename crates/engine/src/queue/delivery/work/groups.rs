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
//!
//! A queue with [`sessions`] has those in place of the look-ahead, fed by the same changes.

mod index;
mod key;
pub(in crate::queue) mod sessions;

use crate::ids::{Seq, SeqRange};
use crate::queue::effects::Effects;
use crate::queue::features::expiry::count_leading;
use crate::queue::features::parked::Parked;
use crate::queue::ranges::{positions, seq_range};
use crate::queue::replica::Replica;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::{DiskFootprint, OpIndex};
use crate::queue::storage::slot::Piece;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use crate::view::GroupFlow;
use index::{GroupIndex, Message, Rank, position_of, rank_of, ranks_of};
use key::GroupKey;
use sessions::{Sessions, Standing};
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The number of ready messages that are indexed together.
const SCAN_STEP: u32 = 256;

/// A level index and positions of that level.
pub(in crate::queue) type Run = (usize, Range<u64>);

/// The message groups of a queue. It is empty unless the queue has a group header or sessions.
#[derive(Debug, Default)]
pub(in crate::queue) struct Groups(Option<Box<Kind>>);

#[derive(Debug)]
enum Kind {
    Header(Grouping),
    Sessions(Sessions),
}

#[derive(Debug)]
struct Grouping {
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

impl LookAhead {
    fn new(levels: &[Level], barrier: OpIndex) -> Self {
        let mut unread = RangeSet::new();
        for level in levels {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let delayed = delayed.map(|(at, _)| at..at + 1);
            let held = level.marks.iter().flat_map(|marks| marks.held().iter());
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
            if self.index.is_full() {
                return best;
            }
            let Some((at, ready)) = self.unscanned(higher) else {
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
impl Groups {
    pub(in crate::queue) fn new(header: Option<Arc<str>>) -> Self {
        let grouping =
            |header| Grouping { header, last_removal: OpIndex::default(), look_ahead: None };
        Self(header.map(grouping).map(Kind::Header).map(Box::new))
    }

    pub(in crate::queue) fn of_sessions() -> Self {
        Self(Some(Box::new(Kind::Sessions(Sessions::default()))))
    }

    #[inline]
    pub(in crate::queue) fn sessions(&self) -> Option<&Sessions> {
        if let Kind::Sessions(sessions) = self.0.as_deref()? { Some(sessions) } else { None }
    }

    #[inline]
    pub(in crate::queue) fn sessions_mut(&mut self) -> Option<&mut Sessions> {
        if let Kind::Sessions(sessions) = self.0.as_deref_mut()? { Some(sessions) } else { None }
    }

    /// Returns the sessions of a queue that is known to have them.
    pub(in crate::queue) fn expect_sessions(&mut self) -> &mut Sessions {
        self.sessions_mut().unwrap_or_else(|| unreachable!("the queue has sessions"))
    }

    #[inline]
    pub(in crate::queue) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    pub(in crate::queue) fn header(&self) -> Option<&Arc<str>> {
        self.grouping().map(|grouping| &grouping.header)
    }

    /// Whether a group waits for missing consumers, or for an op up to `upto` to be durable.
    pub(in crate::queue) fn may_free(&self, upto: OpIndex, replica: &Replica, log: &OpLog) -> bool {
        let is_settling = |it: &LookAhead| it.index.first_settling().is_some_and(|op| op <= upto);
        self.is_enabled()
            && (self.are_all_blocked(replica, log) || self.look_ahead().is_some_and(is_settling))
    }

    fn are_all_blocked(&self, replica: &Replica, log: &OpLog) -> bool {
        replica.holds_deliveries()
            || self.look_ahead().is_some_and(|it| !log.is_durable(it.barrier))
    }

    /// Builds the look-ahead if needed, and reads the groups of the outstanding messages. Returns
    /// `false` while one of them is being loaded.
    pub(in crate::queue) fn prepare(
        &mut self,
        messages: &mut Messages,
        parked: &mut Parked,
        fx: &mut Effects,
    ) -> bool {
        let Some(Grouping { header, last_removal, look_ahead }) = self.grouping_mut() else {
            unreachable!("only a queue with groups has a look-ahead")
        };
        let it = look_ahead.get_or_insert_with(|| LookAhead::new(messages, *last_removal));
        let unread = it.read_outstanding(messages, header);
        (it.is_loading, it.has_changed) = (unread.is_some(), false);
        match unread {
            // No message is assigned, because all groups are blocked.
            Some(next) => fetch_for_scan(&mut it.fetched, next, |_| false, messages, parked, fx),
            None => it.fetched = None,
        }
        unread.is_none()
    }

    /// Returns the messages to deliver next, or messages that the caller must load or discard as
    /// expired before it asks again. [`Self::prepare`] must have succeeded.
    pub(in crate::queue) fn next(
        &mut self,
        levels: &[Level],
        replica: &Replica,
        log: &OpLog,
        expired_by: Timestamp,
    ) -> Option<Run> {
        if self.are_all_blocked(replica, log) {
            return None;
        }
        let Grouping { header, look_ahead, .. } = self.grouping_mut()?;
        let it = look_ahead.as_mut()?;
        let (at, range) = it.search(levels, header, expired_by)?;
        it.is_loading = levels[at].needs_load(range.start);
        Some((at, range))
    }

    /// Whether the next message is being loaded.
    pub(in crate::queue) fn is_loading(&self) -> bool {
        self.look_ahead().is_some_and(|it| it.is_loading)
    }

    /// Returns the level index and position at which the scan continues.
    pub(in crate::queue) fn scan_position(&self, levels: &[Level]) -> Option<(usize, u64)> {
        self.look_ahead()?.unscanned(levels).map(|(at, range)| (at, range.start))
    }

    /// Whether messages have left without an assignment afterwards, as in expiry. That can free a
    /// group or make room in the look-ahead.
    pub(in crate::queue) fn have_changed(&self) -> bool {
        self.look_ahead().is_some_and(|it| it.has_changed)
            || self.sessions().is_some_and(|it| it.has_room_again)
    }

    /// Returns and resets [`Self::have_changed`].
    pub(in crate::queue) fn take_changed(&mut self) -> bool {
        self.look_ahead_mut().is_some_and(|it| std::mem::take(&mut it.has_changed))
            || self.sessions_mut().is_some_and(|it| std::mem::take(&mut it.has_room_again))
    }

    /// Returns the ready messages that are known to wait behind others of their groups.
    pub(in crate::queue) fn waiting(&self) -> Amount {
        self.look_ahead().map(|it| it.index.waiting()).unwrap_or_default()
    }

    /// Returns the state of the groups, for diagnosis.
    pub(in crate::queue) fn flow(&self) -> Option<GroupFlow> {
        if let Some(sessions) = self.sessions() {
            return Some(sessions.flow());
        }
        let index = self.look_ahead().map(|it| &it.index);
        Some(GroupFlow {
            header: Arc::clone(self.header()?),
            n_waiting: self.waiting().n,
            n_blocked_groups: index.map_or(0, GroupIndex::n_blocked_groups),
            is_look_ahead_full: index.is_some_and(GroupIndex::is_full),
        })
    }

    /// Returns the approximate memory of the look-ahead in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.look_ahead().map_or(0, |it| it.index.memory())
            + self.sessions().map_or(0, Sessions::memory)
    }

    fn grouping(&self) -> Option<&Grouping> {
        if let Kind::Header(grouping) = self.0.as_deref()? { Some(grouping) } else { None }
    }

    fn grouping_mut(&mut self) -> Option<&mut Grouping> {
        if let Kind::Header(grouping) = self.0.as_deref_mut()? { Some(grouping) } else { None }
    }

    fn look_ahead(&self) -> Option<&LookAhead> {
        self.grouping()?.look_ahead.as_ref()
    }

    fn look_ahead_mut(&mut self) -> Option<&mut LookAhead> {
        self.grouping_mut()?.look_ahead.as_mut()
    }
}

/// The changes of message state that the look-ahead follows.
impl Groups {
    /// Records that ready messages are outstanding.
    #[inline]
    pub(in crate::queue) fn withhold(&mut self, range: SeqRange) {
        self.withhold_as(range, Standing::Unsettled);
    }

    /// Records that the live messages of a range are delayed. They hold up their groups, but not
    /// their sessions.
    pub(in crate::queue) fn delay(&mut self, range: SeqRange, messages: &Messages) {
        if self.is_enabled()
            && let Some(level) = messages.level(range.first.level())
        {
            let mut live = Vec::new();
            level.live_parts(positions(range), &mut live);
            for part in live {
                self.withhold_as(seq_range(level.priority, &part), Standing::Parked);
            }
        }
    }

    /// Makes the sessions of messages wait that are outstanding for no consumer.
    pub(in crate::queue) fn set_aside(&mut self, range: SeqRange) {
        if let Some(sessions) = self.sessions_mut() {
            sessions.set_aside(range);
        }
    }

    #[inline]
    fn withhold_as(&mut self, range: SeqRange, standing: Standing) {
        if let Some(it) = self.look_ahead_mut() {
            it.index.withhold(ranks_of(range), &mut it.unread);
        } else if let Some(sessions) = self.sessions_mut() {
            sessions.follow(range, standing);
        }
    }

    /// Records that outstanding or delayed messages are ready again.
    #[inline]
    pub(in crate::queue) fn release(&mut self, range: SeqRange) {
        if let Some(it) = self.look_ahead_mut() {
            it.unread.remove(ranks_of(range));
            it.index.release(ranks_of(range), rank_of(it.cursor(range.first.level())));
        } else if let Some(sessions) = self.sessions_mut() {
            sessions.follow(range, Standing::Ready);
        }
    }

    /// Records that the op being executed removes messages or parks them as dead letters.
    #[inline]
    pub(in crate::queue) fn remove(
        &mut self,
        range: SeqRange,
        on_disk: DiskFootprint,
        log: &OpLog,
    ) {
        let Some(kind) = self.0.as_deref_mut() else { return };
        let until = if on_disk == DiskFootprint::None { None } else { log.last() };
        let groups = match kind {
            Kind::Header(groups) => groups,
            Kind::Sessions(sessions) => return sessions.remove(range, until),
        };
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
    pub(in crate::queue) fn block_until_durable(&mut self) {
        if let Some(Grouping { last_removal, look_ahead: Some(it), .. }) = self.grouping_mut() {
            it.barrier = *last_removal;
        }
        if let Some(sessions) = self.sessions_mut() {
            sessions.hold_until_durable();
        }
    }

    /// Frees the groups that waited for the ops up to `upto`. Returns whether there is a
    /// look-ahead or there are sessions, whose messages may then be deliverable.
    pub(in crate::queue) fn mark_durable(&mut self, upto: OpIndex) -> bool {
        self.look_ahead_mut().map(|it| it.index.mark_durable(upto)).is_some()
            || self.sessions().is_some()
    }

    /// Discards the look-ahead, which the next delivery builds again.
    pub(in crate::queue) fn forget_look_ahead(&mut self) {
        match self.0.as_deref_mut() {
            Some(Kind::Header(grouping)) => grouping.look_ahead = None,
            Some(Kind::Sessions(sessions)) => sessions.forget_messages(),
            None => {}
        }
    }

    /// Forgets the look-ahead and the ops that it waits for, because the queue starts a new log.
    pub(in crate::queue) fn restart(&mut self) {
        match self.sessions_mut() {
            Some(sessions) => sessions.restart(),
            None => *self = Self::new(self.header().cloned()),
        }
    }
}

/// Requests the chunk of an unread message, and evicts the one that was `fetched` before, unless it
/// has assigned messages: a scan can read more chunks than fit in memory.
fn fetch_for_scan(
    fetched: &mut Option<Seq>,
    (at, position): (usize, u64),
    is_assigned: impl Fn(SeqRange) -> bool,
    messages: &mut Messages,
    parked: &mut Parked,
    fx: &mut Effects,
) {
    let level = &mut messages[at];
    level.request_chunks(position, 1, &mut fx.loads);
    let first = level.slot(position).map(|slot| Seq::new(level.priority, slot.first()));
    if let Some(read) = std::mem::replace(fetched, first)
        && let Some(at) = messages.index_of(read.level())
        && let Some(slot) = messages[at].slot(read.index())
        && slot.first() == read.index()
        && slot.block.is_some()
        && !slot.is_fetched()
        && !is_assigned(messages.seq_range(at, &slot.positions()))
    {
        parked.evict(messages, at, read.index());
    }
}
