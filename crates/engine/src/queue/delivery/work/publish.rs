//! Applies TTLs and length limits to published messages, and assigns them. Hot path.

use super::WorkDelivery;
use crate::block::Block;
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::work::limits::{Cut, LengthLimits, is_long};
use crate::queue::effects::{Effects, PublishBatch};
use crate::queue::features::expiry::{expired_by, first_expiry};
use crate::queue::features::{priorities, schedules};
use crate::queue::log::Log;
use crate::queue::log::append::Attempt;
use crate::queue::lookup::Demand;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;
use crate::queue::storage::ops::{DropReason, Visibility};
use crate::settings::Overflow;
use crate::time::Timestamp;

impl WorkDelivery {
    /// Publishes a batch that has passed the [admission](crate::queue::log::admission).
    pub(in crate::queue) fn publish(
        &mut self,
        log: &mut Log,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.store(log, batch, attempt, now, fx) {
            self.enforce_limits(log, now, fx);
        }
    }

    /// Appends and assigns the messages that fit. Returns whether the limits must be enforced.
    #[inline(always)]
    pub(in crate::queue::delivery) fn store(
        &mut self,
        log: &mut Log,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let PublishBatch { mut block, confirms } = batch;
        if block.is_empty() {
            return false;
        }
        let mut is_full_of_scheduled = false;
        if log.schedules_messages() {
            let n = schedules::start_ttls(&mut block, log.settings.message_ttl, now);
            is_full_of_scheduled = log.is_full_of_scheduled(n);
        } else if let Some(ttl) = log.settings.message_ttl {
            block.limit_expiry(now.plus(ttl));
        }
        if log.ops.persists_all(&log.replica) {
            block.make_persistent();
        }
        if log.settings.quorum_consumers {
            // rabbitmq: seen with 4.3; earlier versions count bodies only
            block.count_properties();
        }
        // A dead letter that goes straight to a consumer of a classic queue is not flagged as
        // redelivered for failures in other queues.
        // rabbitmq: seen with 4.3
        if block.is_redelivered()
            && !log.settings.quorum_consumers
            && self.has_waiting_consumer(log)
        {
            block.hide_redelivered();
        }
        let is_full =
            is_full_of_scheduled || log.parked.is_full_of_delayed(block.len(), &log.settings);
        if is_full && !block.any_admitted() {
            log.refuse_records(&block, 0..block.len(), &confirms, fx);
            log.discards.counts_mut().refused += u64::from(block.len());
            return false;
        }
        if log.carryover.keeps_classic_levels() && !self.may_be_overtaken(log) {
            log.carryover.end_classic_levels();
        }
        let before = drops_undelivered(log).then(|| log.next_positions());
        let one_by_one =
            priorities::is_small_and_mixed(&block, &log.settings) && self.has_waiting_consumer(log);
        if one_by_one || self.n_accepted(log, &block, 0).is_some() {
            self.accept_fitting(
                log,
                &PublishBatch { block, confirms },
                one_by_one,
                attempt,
                now,
                fx,
            );
        } else {
            let all = 0..block.len();
            let fresh = expired_by(first_expiry(&block), now);
            log.accept(block, &confirms, all, now, fx, &mut self.backlog);
            self.assign(log, fresh, fx);
        }
        if let Some(before) = before {
            self.backlog.drop_undelivered(log, &before, fx);
        }
        true
    }

    /// Whether a message still has a place in the order of delivery. An assigned one does, because
    /// its consumer may never take it, and so does every message of a group until it is settled.
    #[cold]
    fn may_be_overtaken(&self, log: &Log) -> bool {
        let outstanding = log.messages.unacked() + log.parked.delayed();
        log.messages.ready().n > 0
            || self.consumers.iter().flat_map(|it| it.all()).any(|it| !it.assigned.is_empty())
            || self.backlog.has_groups() && outstanding.n > 0
    }

    /// Accepts the messages that fit and refuses the others. Accepted messages are assigned before
    /// the next is checked, so the limit behaves exactly as if they had arrived one by one.
    // rabbitmq: maxlength, reject-publish
    fn accept_fitting(
        &mut self,
        log: &mut Log,
        batch: &PublishBatch,
        one_by_one: bool,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let PublishBatch { block, confirms } = batch;
        let mut first = 0;
        let fresh = expired_by(first_expiry(block), now);
        while first < block.len() {
            let n = self.n_accepted(log, block, first).unwrap_or(block.len() - first);
            let n = if one_by_one { n.min(1) } else { n };
            let n = if n == 0 && block.record(first).sections().is_admitted() { 1 } else { n };
            if n == 0 {
                let end = self.end_of_refused(log, block, first);
                if log.parks_refused(block, first..end, attempt, fx) {
                    log.park_refused(batch, first..end, now, fx, &mut self.backlog);
                } else {
                    (first..end).for_each(|at| log.refuse(block, at, confirms, attempt, fx));
                }
                first = end;
                continue;
            }
            let mut part = Block::new();
            part.append_from(block, first..first + n);
            log.accept(part, confirms, first..first + n, now, fx, &mut self.backlog);
            self.assign(log, fresh, fx);
            first += n;
        }
    }

    /// Returns the end of the run of refused records that begins at `first`.
    fn end_of_refused(&mut self, log: &Log, block: &Block, first: u32) -> u32 {
        let mut end = first + 1;
        while end < block.len()
            && self.n_accepted(log, block, end) == Some(0)
            && !block.record(end).sections().is_admitted()
        {
            end += 1;
        }
        end
    }

    /// Whether the next message would go straight to a consumer.
    fn has_waiting_consumer(&self, log: &Log) -> bool {
        log.messages.ready().n == 0 && self.has_ready_consumer(log)
    }

    /// Returns how many records of a block, starting at `first`, fit within the limits, or `None`
    /// if all of them do.
    #[inline]
    fn n_accepted(&mut self, log: &Log, block: &Block, first: u32) -> Option<u32> {
        if log.settings.overflow == Overflow::DropHead {
            return None;
        }
        if !log.settings.quorum_consumers {
            return self.length_limits(log).n_fitting(block, first);
        }
        let rejects = self.length_limits(log).should_reject();
        if !log.replica.awaits_holders() {
            self.is_rejecting = rejects;
        }
        rejects.then_some(0)
    }

    pub(in crate::queue) fn should_postpone(&mut self, log: &Log, block: &Block) -> bool {
        log.replica.holds_deliveries() && self.n_accepted(log, block, 0).is_some()
    }

    /// Returns whether the queue would accept all the messages of a commit.
    pub(super) fn has_room_for(&self, log: &Log, demand: Demand) -> bool {
        let n_delayed = u32::try_from(demand.n).unwrap_or(u32::MAX);
        self.length_limits(log).has_room_for(Amount { n: demand.n, bytes: demand.bytes })
            && !log.is_full_of_scheduled(demand.n_scheduled)
            && !log.parked.is_full_of_delayed(n_delayed, &log.settings)
    }

    pub(in crate::queue) fn needs_backpressure(&mut self, log: &Log, now: Timestamp) -> bool {
        let is_long = is_long(log.messages.ready(), self.backlog.groups.waiting());
        // The backlog of sessions may have no owner that could catch up.
        is_long && !self.requires_session() && self.progress.observe(log.stats.finished, now)
    }

    #[inline]
    pub(in crate::queue) fn length_limits<'a>(&'a self, log: &'a Log) -> LengthLimits<'a> {
        self.length_limits_for(self.consumers.as_deref(), log)
    }

    #[inline]
    pub(in crate::queue::delivery) fn length_limits_for<'a>(
        &self,
        consumers: Option<&'a Consumers>,
        log: &'a Log,
    ) -> LengthLimits<'a> {
        // Hidden messages may turn out to wait for their groups, and only a drop corrects that.
        let may_claim = !self.backlog.has_groups() || log.settings.overflow == Overflow::DropHead;
        let is_served = may_claim && log.replica.may_deliver();
        let takers = if is_served { consumers } else { None };
        LengthLimits { takers, is_rejecting: self.is_rejecting, ..LengthLimits::of(log) }
    }

    /// Enforces the length limits, and then the TTLs.
    #[inline(always)]
    pub(in crate::queue) fn enforce_limits(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.drop_excess(log, fx);
        self.backlog.expire(log, now, fx);
    }

    /// Enforces the length limits. With `drop-head`, drops the oldest messages of the highest
    /// priority first. A rejecting quorum queue instead records that it is over the limit, which
    /// holds even if messages are consumed before the next publish.
    // rabbitmq: maxlength, drop-head
    pub(in crate::queue) fn drop_excess(&mut self, log: &mut Log, fx: &mut Effects) {
        self.has_excess = false;
        self.backlog.reserve_claimed(log);
        if !log.replica.is_leader() || log.replica.awaits_holders() {
            return;
        }
        if log.settings.overflow != Overflow::DropHead {
            self.is_rejecting = self.length_limits(log).should_reject();
            return;
        }
        let Some(ceiling) = self.length_limits(log).ceiling() else { return };
        while log.messages.ready().n > ceiling.n || log.messages.ready().bytes > ceiling.bytes {
            let next = self.backlog.requeue_order.next(&log.messages, Level::ready_head);
            let Some((at, head)) = next else { return };
            let cut = Cut::new(&log.messages[at], head, log.messages.ready(), ceiling);
            let Some(Cut { range, is_whole }) = cut else { return };
            // Parking needs no content, and the chunk is read when the targets have room for it. A
            // cut that may lie within the chunk needs the exact sizes.
            let is_parked_unread =
                is_whole && log.parks_dead_letters() && !log.letter_flow.is_throttled();
            if log.dead_letters(DropReason::MaxLength)
                && !is_parked_unread
                && log.messages[at].needs_load(range.start)
            {
                return loads::load_from(&mut log.messages[at], range.start, fx);
            }
            if log.is_step_full(fx) {
                self.has_excess = true;
                return;
            }
            let Some(range) = log.granted_part(at, range) else { return };
            self.backlog.discard(log, at, range, DropReason::MaxLength, fx);
        }
    }
}

/// Whether a message is dropped unless it is delivered at once, even behind unexpired messages.
/// Messages that will be dead-lettered, or that must be replicated first, instead expire at the
/// head.
// rabbitmq: seen with 4.3 and 3.10
fn drops_undelivered(log: &Log) -> bool {
    log.settings.message_ttl == Some(0)
        && log.settings.dead_letter.is_none()
        && !log.settings.quorum_consumers
        && log.replica.is_delivery_enabled()
        && log.ops.visibility() == Visibility::AtOnce
}
