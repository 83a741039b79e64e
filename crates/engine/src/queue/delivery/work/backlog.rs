//! [`Backlog`]: decides which message of a work queue leaves next, whichever consumer gets it. Hot
//! path.

mod discard;
mod settle;

use crate::ids::{Seq, SeqRange};
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::delivery::work::claims::Claims;
use crate::queue::delivery::work::groups::Groups;
use crate::queue::delivery::work::requeued::RequeueOrder;
use crate::queue::delivery::work::{assign, lookups};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::expiry;
use crate::queue::latency::LatencySampler;
use crate::queue::log::{Log, Observer};
use crate::queue::lookup::DEFERRED;
use crate::queue::ranges::positions;
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;
use crate::queue::storage::marks::Parking;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::{AckRanges, DiskFootprint, DropReason, QueueOp};
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::ops::{ControlFlow, Range};

/// The leader's indexes over the messages of a work queue. They follow every change of the log.
#[derive(Debug, Default)]
pub(in crate::queue) struct Backlog {
    pub(in crate::queue::delivery) groups: Groups,
    pub(super) requeue_order: RequeueOrder,
    pub(super) claims: Claims,
    pub(super) latency: LatencySampler,
    /// Whether delivery waits until expired messages at the head are dead-lettered.
    pub(super) head_waits: bool,
    /// Whether the messages are those of a stream, whose expiry times hold their arrival.
    pub(super) is_of_stream: bool,
}

impl Backlog {
    /// Whether the queue has message groups or sessions, whose order survives a requeue.
    #[inline]
    pub(in crate::queue::delivery) fn has_groups(&self) -> bool {
        self.groups.is_enabled()
    }
}

impl Observer for Backlog {
    #[inline]
    fn on_append(&mut self, first: Seq, now: Timestamp) {
        if !self.is_of_stream {
            self.latency.on_published(first, now);
        }
    }

    #[inline(always)]
    fn on_transition(
        &mut self,
        log: &Log,
        range: SeqRange,
        to: Transition,
        on_disk: DiskFootprint,
    ) {
        match to {
            Transition::Outstanding(taker) => {
                if matches!(taker, Taker::Consumers { .. }) {
                    self.requeue_order.note_assigned(range);
                }
                self.groups.withhold(range);
            }
            Transition::Ready(_) if self.groups.is_enabled() => self.groups.release(range),
            Transition::Ready(Return::Requeued | Return::Due)
                if log.settings.quorum_consumers && !log.behaviours.has(Behaviour::KeepsOrder) =>
            {
                self.requeue_order.push(range);
            }
            Transition::Ready(_) | Transition::Sent(_) => {}
            Transition::Parked(Parking::Until(_)) => self.groups.delay(range, &log.messages),
            Transition::Parked(Parking::Dead(_)) => self.groups.remove(range, on_disk, &log.ops),
            Transition::Gone => {
                self.latency.on_left(range);
                self.groups.remove(range, on_disk, &log.ops);
            }
        }
    }
}

/// The head.
impl Backlog {
    pub(super) fn new(groups: Groups) -> Self {
        Self { groups, ..Self::default() }
    }

    /// Returns the level index and positions of up to `want` deliverable messages at the head, all
    /// in one block. Discards expired messages on the way. Returns `None` while the head is being
    /// loaded from disk or dead-lettered. With message groups, the head is the first message whose
    /// group is free.
    pub(super) fn head(
        &mut self,
        log: &mut Log,
        want: u32,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> Option<(usize, Range<u64>)> {
        loop {
            let head = if self.groups.header().is_some() {
                if !self.groups.prepare(&mut log.messages, &mut log.parked, fx) {
                    return None;
                }
                let expired_by = log.discards_expired_by(expired_by);
                self.groups.next(&log.messages, &log.replica, &log.ops, expired_by)?
            } else {
                self.requeue_order.next(&log.messages, Level::visible_head)?
            };
            if let ControlFlow::Break(part) = self.deliverable_part(log, head, want, expired_by, fx)
            {
                return part;
            }
        }
    }

    /// Returns the first `want` messages of a run as [`Self::head`] does, or discards expired ones
    /// and continues.
    #[inline(always)]
    fn deliverable_part(
        &mut self,
        log: &mut Log,
        (at, head): (usize, Range<u64>),
        want: u32,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> ControlFlow<Option<(usize, Range<u64>)>> {
        let Some(piece) = log.messages[at].piece(head.clone()) else {
            if log.disk.is_short_of_memory() {
                log.messages[at].request_chunks(head.start, 1, &mut fx.loads);
            } else {
                loads::load_from(&mut log.messages[at], head.start, fx);
            }
            return ControlFlow::Break(None);
        };
        let n = piece.n.min(want);
        if !piece.block.any_expires() {
            return ControlFlow::Break(Some((at, piece.start..piece.start + u64::from(n))));
        }
        let expired_by = log.discards_expired_by(expired_by);
        let alive = expiry::count_leading(&piece, n, |expires| expires > expired_by);
        if alive > 0 {
            return ControlFlow::Break(Some((at, piece.start..piece.start + u64::from(alive))));
        }
        let dead = expiry::count_leading(&piece, piece.n, |expires| expires <= expired_by);
        if dead == 0 {
            return ControlFlow::Break(None);
        }
        let range = piece.start..piece.start + u64::from(dead);
        if let Some(range) = log.granted_part(at, range)
            && !log.is_step_full(fx)
        {
            self.discard(log, at, range, DropReason::Expired, fx);
            return ControlFlow::Continue(());
        }
        self.head_waits = true;
        ControlFlow::Break(None)
    }

    pub(in crate::queue) fn is_loading(&self, log: &Log) -> bool {
        if self.groups.header().is_some() {
            self.groups.is_loading()
        } else {
            log.is_head_paged_out()
        }
    }

    /// Whether the paged-out head stays on disk until a consumer has taken what it is assigned.
    #[inline]
    pub(super) fn defers_load(&self, log: &Log, consumers: &Consumers) -> bool {
        log.disk.is_short_of_memory()
            && self.is_loading(log)
            && consumers.eligible().all(Consumer::has_assigned)
    }

    /// Requests the paged-out blocks near the head, or at the end of the groups' look-ahead.
    pub(super) fn read_ahead(&self, levels: &mut [Level], fx: &mut Effects) {
        let mut heads = levels.iter().enumerate();
        let head = heads.find_map(|(at, level)| Some((at, level.ready_head()?.start)));
        if let Some((at, position)) = self.groups.scan_position(levels).or(head)
            && levels[at].has_paged_out()
        {
            loads::load_from(&mut levels[at], position, fx);
        }
    }

    pub(super) fn take_assigned(
        &mut self,
        log: &mut Log,
        consumer: &mut Consumer,
        left: &mut Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        consumer.note_asked();
        let no_ack = consumer.spec.no_ack;
        let counts = log.settings.counts_deliveries;
        let mut done = AckRanges::new();
        while let Some((delivery, amount)) =
            assign::next_assigned(consumer, &log.messages, counts, left)
        {
            let range = delivery.range();
            log.stats.count_delivery(amount.n, no_ack, delivery.redelivered);
            out.push(delivery);
            self.latency.on_taken(range, log.stats.n_delivered(), now, fx);
            if no_ack {
                log.transition(range, Transition::Sent(amount), self);
                done.push(range);
            }
        }
        // No-ack deliveries are done immediately.
        if !done.is_empty() {
            log.emit(QueueOp::Ack(done), fx, self);
        }
    }

    /// A consumer leaves the ring when its session has no message, and returns when it is woken.
    pub(super) fn serve_owners(
        &mut self,
        log: &mut Log,
        consumers: &mut Consumers,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) {
        for owner in self.groups.expect_sessions().take_woken() {
            if let Some(key) = consumers.key(owner) {
                consumers.add_to_ring(key);
            }
        }
        while consumers.any_in_turn() {
            consumers.serve_next(|consumer| {
                let id = consumer.spec.id;
                let sessions = self.groups.expect_sessions();
                if sessions.awaits_former_owner(id, &self.claims) {
                    sessions.retry(id);
                    return true;
                }
                let want = consumer.room();
                while let Some(head) = self.groups.expect_sessions().next(id, &log.messages) {
                    match self.deliverable_part(log, head, want, expired_by, fx) {
                        ControlFlow::Continue(()) => {}
                        ControlFlow::Break(None) => {
                            self.groups.expect_sessions().retry(id);
                            break;
                        }
                        ControlFlow::Break(Some((at, range))) => {
                            let assigned = assign::to_one(consumer, &log.messages[at], range, fx);
                            let Some(it) = assigned else { break };
                            log.transition(it.range, Transition::Outstanding(it.taker), self);
                            return false;
                        }
                    }
                }
                true
            });
        }
    }
}

/// Reserved and delayed messages.
impl Backlog {
    /// Reserves the claimed messages that are ready. Call it before ready messages are assigned,
    /// expired or dropped.
    #[inline]
    pub(super) fn reserve_claimed(&mut self, log: &mut Log) {
        if !self.claims.is_empty() && log.replica.is_leader() {
            for range in self.claims.reserve_ready(&log.messages) {
                log.transition(range, Transition::Outstanding(Taker::Claim), self);
            }
        }
    }

    /// Makes messages ready whose reservations have ended.
    pub(super) fn release_reserved(&mut self, log: &mut Log, ranges: Vec<SeqRange>) {
        for range in ranges {
            // An operator or a length limit on dead letters may have removed some.
            for part in log.messages.unacked_in(range) {
                log.transition(part, Transition::Ready(Return::Unclaimed), self);
            }
        }
    }

    /// Ends the delays of messages that a client holds. An earlier leader has delivered them again,
    /// and no op records the end of a delay.
    pub(super) fn unpark_held(&mut self, log: &mut Log, held: SeqRange) {
        let Some(level) = log.messages.level(held.first.level()) else { return };
        let range = positions(held);
        let delayed = level.marks.iter().flat_map(|marks| marks.delayed_in(&range));
        let delayed = delayed.filter(|(_, until)| *until != DEFERRED);
        for first in Vec::from_iter(delayed.map(|(index, _)| Seq::new(level.priority, index))) {
            log.transition(SeqRange { first, n: 1 }, Transition::Ready(Return::Due), self);
        }
    }

    /// Makes the earliest delayed message ready if it is due, and returns whether it was.
    pub(super) fn release_next(&mut self, log: &mut Log, now: Timestamp) -> bool {
        let Some(first) = log.parked.pop_due(now) else { return false };
        let is_new = log.schedules_messages()
            && log
                .messages
                .level(first.level())
                .is_some_and(|level| lookups::is_undelivered(level, first.index()));
        let cause = if is_new { Return::Scheduled } else { Return::Due };
        log.transition(SeqRange { first, n: 1 }, Transition::Ready(cause), self);
        true
    }
}
