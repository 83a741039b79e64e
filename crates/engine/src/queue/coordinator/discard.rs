//! Removes messages without a client's ack: expiry, length limits, stream retention, rejection, and
//! an operator's purge or move.

use super::Queue;
use crate::block::Block;
use crate::drops::{DropCause, DropDetail, DroppedRuns};
use crate::ids::{Seq, SeqRange};
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::delivery::work::hold::Chosen;
use crate::queue::delivery::work::limits::Cut;
use crate::queue::effects::Effects;
use crate::queue::features::{expiry, steps, stream};
use crate::queue::ranges::{n_in, push_seq_ranges};
use crate::queue::storage::disk::waiting_parts;
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::{DropReason, QueueOp};
use crate::record::sections::SectionKind;
use crate::settings::{DeadLetterStrategy, Overflow};
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::ops::Range;

/// Removals by an operator.
impl Queue {
    /// Removes all ready messages and delayed retries, including scheduled and deferred messages,
    /// and returns their number. Unacknowledged messages stay.
    // rabbitmq: queue.purge; delayed retries seen with 4.3
    pub fn purge(&mut self, fx: &mut Effects) -> u64 {
        if !self.replica.is_leader() {
            return 0;
        }
        if self.settings.delays_for.is_some() {
            let delayed = self.parked.cancel_all(&self.messages);
            return self.emit_purge(n_in(&delayed), delayed, fx);
        }
        // The ready ranges of a stream include holes, which are no messages.
        let n = self.messages.ready().n + self.n_delayed_retries();
        self.emit_purge(n, self.messages.ready_and_delayed(), fx);
        self.prune_lookups();
        let blocked = self.parked.blocked_letters(&self.messages, &self.settings, self.letter_flow);
        let n_blocked = self.emit_purge(n_in(&blocked), blocked, fx);
        if n_blocked > 0 {
            self.delete_if_abandoned(fx);
        }
        n + n_blocked
    }

    /// Removes a delayed message. Returns `false` if there is none at this position, if it was
    /// already handed out, or if this replica is not the leader.
    pub fn cancel_delayed(&mut self, position: Seq, fx: &mut Effects) -> bool {
        let is_cancelled = self.replica.is_leader() && self.parked.cancel(position, &self.messages);
        if is_cancelled {
            self.emit_purge(1, vec![SeqRange { first: position, n: 1 }], fx);
        }
        is_cancelled
    }

    /// Whether [`Self::hold`] and [`Self::delete_chosen`] take effect. They do not in a stream, nor
    /// while the messages of a missing consumer may count as ready.
    #[must_use]
    pub fn can_remove_chosen(&self) -> bool {
        self.replica.is_serving() && !self.is_stream()
    }

    /// Holds those of the `chosen` messages that are ready, and returns their positions in
    /// ascending order.
    pub fn hold(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> Vec<Seq> {
        if !self.can_remove_chosen() {
            return Vec::new();
        }
        let mut held = Vec::new();
        for range in Chosen::new(chosen).deliverable(&self.messages) {
            self.transition(range, Transition::Outstanding(Taker::Hold));
            self.groups.sessions_mut().into_iter().for_each(|it| it.set_aside(range));
            held.extend((0..range.n).map(|n| range.first.plus(n.into())));
        }
        self.serve_new_head(now, fx);
        held
    }

    /// Returns held messages to their positions. That counts as neither a delivery nor a requeue.
    pub fn release_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) {
        let parts = Chosen::new(chosen).held(&self.messages);
        if parts.is_empty() {
            return;
        }
        for range in parts {
            self.transition(range, Transition::Ready(Return::Released));
        }
        self.drop_excess(fx);
        self.serve_new_head(now, fx);
    }

    /// Acknowledges held messages, and those whose hold has ended with a pause and that are still
    /// ready. Returns their number.
    pub fn remove_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        if !self.replica.is_leader() || self.closed || self.is_stream() {
            return 0;
        }
        let chosen = Chosen::new(chosen);
        let ranges = [chosen.held(&self.messages), chosen.deliverable(&self.messages)].concat();
        let n = n_in(&ranges);
        if n > 0 {
            self.stats.acked += n;
            self.emit_all(self.seen.window().and_then(|seen| seen.expiry_op(&ranges, now)), fx);
            self.emit(QueueOp::Ack(ranges.into()), fx);
            // The look-ahead may not have reached these messages.
            self.groups.block_until_durable();
            self.serve_new_head(now, fx);
        }
        n
    }

    /// Purges those of the `chosen` messages that are ready or wait for a delayed retry, and
    /// returns their number.
    pub fn delete_chosen(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        if !self.can_remove_chosen() {
            return 0;
        }
        let chosen = Chosen::new(chosen);
        let mut ranges = chosen.deliverable(&self.messages);
        if self.n_delayed_retries() > 0 {
            ranges.extend(chosen.delayed(&self.messages));
        }
        let n = self.emit_purge(n_in(&ranges), ranges, fx);
        if n > 0 {
            self.serve_new_head(now, fx);
        }
        n
    }

    /// Reports `n` messages as dropped. The queue of a recent-history exchange reports nothing: it
    /// holds copies of messages that were routed.
    pub fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        self.identity.report_drop(cause, n, fx);
    }

    /// Reports that the parked letter at `position` is dropped. Call it before the letter leaves.
    #[doc(hidden)]
    pub fn report_dropped_letter(&mut self, position: Seq, cause: DropCause, fx: &mut Effects) {
        self.report_dropped(cause, 1, &[SeqRange { first: position, n: 1 }], fx);
    }

    /// Reports that `n` messages are lost with the queue. Parked dead letters may be among them,
    /// but are not collected, because others of them are still being routed.
    #[doc(hidden)]
    pub fn report_deleted(&mut self, cause: DropCause, n: u64, fx: &mut Effects) {
        if n > 0 {
            self.report_dropped(cause, n, &self.ranges_without_letters(), fx);
        }
    }

    /// Returns all messages but the parked dead letters.
    pub(super) fn ranges_without_letters(&self) -> Vec<SeqRange> {
        self.messages.ranges(|level| {
            let mut live = level.live_ranges();
            for (_, range) in level.marks.iter().flat_map(|marks| marks.dead()) {
                live.remove(range);
            }
            Vec::from_iter(live.iter())
        })
    }

    /// Sets how many dropped messages are collected. Unless that is none, the caller must call
    /// [`Self::take_dropped`] before it releases the queue.
    #[doc(hidden)]
    #[inline]
    pub fn set_drop_detail(&mut self, detail: DropDetail) {
        self.drop_detail = detail;
    }

    /// Takes the dropped messages that were collected since the last call, if there are any.
    #[doc(hidden)]
    #[inline]
    pub fn take_dropped(&mut self) -> Option<DroppedRuns> {
        self.discards.take_runs()
    }

    /// Reports the `n` messages in `ranges` as dropped, and collects those that are in memory.
    fn report_dropped(&mut self, cause: DropCause, n: u64, ranges: &[SeqRange], fx: &mut Effects) {
        self.report_drop(cause, n, fx);
        if self.identity.reports_drops() {
            self.discards.share(self.drop_detail, cause, &self.messages, ranges);
        }
    }

    /// Purges the `n` messages in `ranges`, and returns `n`.
    pub(super) fn emit_purge(&mut self, n: u64, ranges: Vec<SeqRange>, fx: &mut Effects) -> u64 {
        if n > 0 {
            self.report_dropped(DropCause::Purged, n, &ranges, fx);
            self.emit(QueueOp::Purge(ranges.into()), fx);
        }
        n
    }

    fn serve_new_head(&mut self, now: Timestamp, fx: &mut Effects) {
        self.expire(now, fx);
        self.assign(now, fx);
    }
}

/// Removals by the queue's settings.
impl Queue {
    /// Discards expired messages at the head, that is, at the front of the highest priority with
    /// ready and visible messages. An expired message behind an unexpired one stays, whatever its
    /// priority. In a quorum queue every priority has its own head.
    // rabbitmq: ttl, per-message
    pub(super) fn expire(&mut self, now: Timestamp, fx: &mut Effects) {
        self.reserve_claimed();
        if !self.replica.is_serving() || self.is_stream() {
            return;
        }
        if self.settings.quorum_consumers {
            (0..self.messages.len()).for_each(|at| _ = self.expire_level(at, now, fx));
            if self.forwards() {
                self.forward_ready(fx);
            }
            return;
        }
        while let Some(at) = expiry::head_level(&self.messages)
            && self.expire_level(at, now, fx)
        {}
    }

    #[inline]
    pub(super) fn forwards(&self) -> bool {
        self.behaviours.has(Behaviour::Forwards)
    }

    /// Parks the ready messages as letters, which the node [forwards](crate::dead_letter::forward).
    #[cold]
    fn forward_ready(&mut self, fx: &mut Effects) {
        for at in 0..self.messages.len() {
            while let Some(head) = self.messages[at].visible_head() {
                let range = self.messages.seq_range(at, &head);
                self.emit(QueueOp::Die { range, reason: DropReason::Rejected }, fx);
            }
        }
        self.send_dead_letters(fx);
    }

    /// Discards expired messages at the head of a level, and returns whether there were any.
    fn expire_level(&mut self, at: usize, now: Timestamp, fx: &mut Effects) -> bool {
        let mut any = false;
        while let Some(range) = expiry::expired_head(&mut self.messages[at], now, fx)
            && !self.is_step_full(fx)
            && let Some(range) = self.granted_part(at, range)
        {
            self.discard(at, range, DropReason::Expired, fx);
            any = true;
        }
        any
    }

    /// Enforces the length limits. With `drop-head`, drops the oldest messages of the highest
    /// priority first. A rejecting quorum queue instead records that it is over the limit, which
    /// holds even if messages are consumed before the next publish.
    // rabbitmq: maxlength, drop-head
    pub(super) fn drop_excess(&mut self, fx: &mut Effects) {
        self.has_excess = false;
        self.reserve_claimed();
        if !self.replica.is_leader() || self.replica.awaits_holders() {
            return;
        }
        if self.settings.overflow != Overflow::DropHead {
            self.is_rejecting = self.backlog().should_reject();
            return;
        }
        let Some(ceiling) = self.backlog().ceiling() else { return };
        while self.messages.ready().n > ceiling.n || self.messages.ready().bytes > ceiling.bytes {
            let next = self.requeue_order.next(&self.messages, Level::ready_head);
            let Some((at, head)) = next else { return };
            let cut = Cut::new(&self.messages[at], head, self.messages.ready(), ceiling);
            let Some(Cut { range, is_whole }) = cut else { return };
            // Parking needs no content, and the chunk is read when the targets have room for it. A
            // cut that may lie within the chunk needs the exact sizes.
            let is_parked_unread =
                is_whole && self.parks_dead_letters() && !self.letter_flow.is_throttled();
            if self.dead_letters(DropReason::MaxLength)
                && !is_parked_unread
                && self.messages[at].needs_load(range.start)
            {
                return loads::load_from(&mut self.messages[at], range.start, fx);
            }
            if self.is_step_full(fx) {
                self.has_excess = true;
                return;
            }
            let Some(range) = self.granted_part(at, range) else { return };
            self.discard(at, range, DropReason::MaxLength, fx);
        }
    }

    /// Removes the segments that exceed the size or age limit.
    pub(super) fn truncate(&mut self, now: Timestamp, fx: &mut Effects) {
        let (Some(stream), Some(settings), true) =
            (&self.stream, &self.settings.stream, self.replica.is_leader())
        else {
            return;
        };
        let (_, next) = self.offsets();
        if let Some(end) = stream.segments.excess(settings, self.format, next, now) {
            self.drop_before(end, fx);
            // No op does this for segments whose messages were gone already.
            self.note_truncated(end);
        }
    }

    /// Updates the segments of a stream that has no messages before `end` any more.
    pub(super) fn note_truncated(&mut self, end: u64) {
        let (_, next) = self.offsets();
        self.stream.iter_mut().for_each(|stream| stream.segments.truncated(end, next));
    }

    /// Removes the messages of a stream before the offset `end`.
    pub(super) fn drop_before(&mut self, end: u64, fx: &mut Effects) {
        let (first, _) = self.offsets();
        let mut ranges = Vec::new();
        push_seq_ranges(stream::LEVEL, first..end, &mut ranges);
        for range in ranges {
            self.report_drop_op(DropReason::Truncated, range, fx);
            self.emit(QueueOp::Drop { range, reason: DropReason::Truncated }, fx);
        }
    }

    /// Removes the start of a stream that compacts if a record of `block` declares it obsolete.
    pub(super) fn drop_compacted(&mut self, block: &Block, fx: &mut Effects) {
        if !self.behaviours.has(Behaviour::Compacts) {
            return;
        }
        let offset_in = |at| {
            let section = block.record(at).sections().get(SectionKind::COMPACTION)?;
            section.content.try_into().ok().map(u64::from_le_bytes)
        };
        let (first, _) = self.offsets();
        let next = self.messages.next_position(stream::LEVEL);
        let end = (0..block.len()).filter_map(offset_in).max();
        let Some(end) = end.filter(|end| (first + 1..=next).contains(end)) else { return };
        let mut ranges = Vec::new();
        push_seq_ranges(stream::LEVEL, first..end, &mut ranges);
        for range in ranges {
            self.emit(QueueOp::Drop { range, reason: DropReason::Truncated }, fx);
        }
    }

    /// Removes messages without an ack, and dead-letters them if configured. Paged-out messages are
    /// loaded first if their content is needed, and later rejects wait behind them.
    pub(super) fn discard(
        &mut self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        // Only settled messages can wait. Ready ones would be delivered meanwhile.
        let is_behind = |queue: &Self| {
            matches!(reason, DropReason::Rejected | DropReason::DeliveryLimit)
                && queue.disk.has_waiting()
        };
        if !self.dead_letters(reason) {
            self.discard_now(at, range, reason, fx);
        } else if self.must_park(&range, fx) {
            deaths::count(&self.settings, range.end - range.start, reason, fx);
            self.emit(QueueOp::Die { range: self.messages.seq_range(at, &range), reason }, fx);
            self.send_dead_letters(fx);
        } else if self.messages[at].has_paged_out() || is_behind(self) {
            let mut parts = Vec::new();
            self.messages[at].parts_by_presence(range, &mut parts);
            for (part, here) in parts {
                if here && !is_behind(self) {
                    self.discard_now(at, part, reason, fx);
                } else {
                    self.messages[at].request_chunks(part.start, 1, &mut fx.loads);
                    self.disk.push_waiting(self.messages.seq_range(at, &part), reason);
                }
            }
        } else {
            self.discard_now(at, range, reason, fx);
        }
    }

    /// Discards the waiting messages up to the first that is paged out, and requests that one.
    pub(super) fn discard_waiting(&mut self, fx: &mut Effects) {
        while let Some((range, reason)) = self.disk.pop_waiting() {
            let Some(at) = self.messages.index_of(range.first.level()) else { continue };
            for (part, here) in waiting_parts(&self.messages[at], range) {
                if !self.dead_letters(reason) || self.must_park(&part, fx) {
                    // The content is no longer needed.
                    self.discard(at, part, reason, fx);
                } else if here {
                    self.discard_now(at, part, reason, fx);
                } else {
                    self.messages[at].request_chunks(part.start, 1, &mut fx.loads);
                    let rest = self.messages.seq_range(at, &(part.start..range.end().index()));
                    return self.disk.put_back_waiting(rest, reason);
                }
            }
        }
    }

    fn discard_now(&mut self, at: usize, range: Range<u64>, reason: DropReason, fx: &mut Effects) {
        if !self.dead_letters(reason) {
            deaths::count_dropped(&self.settings, range.end - range.start, reason, fx);
            self.report_drop_op(reason, self.messages.seq_range(at, &range), fx);
        } else if let Some(route) = DeadLetterRoute::of(&self.identity, &self.settings) {
            deaths::count(&self.settings, range.end - range.start, reason, fx);
            route.send(&self.messages[at], range.clone(), reason, fx);
        }
        let range = self.messages.seq_range(at, &range);
        self.emit(QueueOp::Drop { range, reason }, fx);
    }

    /// Reports messages that leave by a drop op and are not dead-lettered.
    fn report_drop_op(&mut self, reason: DropReason, range: SeqRange, fx: &mut Effects) {
        // The deletion of a queue has reported all its messages, unacknowledged ones included.
        if let Some(cause) = DropCause::of_op(reason).filter(|_| !self.closed) {
            self.report_dropped(cause, range.n.into(), &[range], fx);
        }
    }

    /// Whether messages that leave for this reason are dead-lettered.
    pub(super) fn dead_letters(&self, reason: DropReason) -> bool {
        self.settings.dead_letters(reason)
            && !(reason == DropReason::Expired && self.behaviours.has(Behaviour::DropsExpired))
    }

    /// Whether dead letters are parked until their targets confirm them. Besides on request, a
    /// throttled queue parks them, and so does one whose earlier dead letters are not sent yet,
    /// which must not be overtaken.
    fn parks_dead_letters(&self) -> bool {
        self.replica.parks_dead_letters()
            || self.settings.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce
            || self.letter_flow.is_throttled()
            || self.parked.has_unsent_dead_letters()
    }

    /// Whether these dead letters are parked. Where their number is limited, earlier ones can still
    /// be postponed after their hand-out, and must not be overtaken.
    fn must_park(&self, range: &Range<u64>, fx: &Effects) -> bool {
        let exceeds = |max: u8| {
            self.parked.dead().n > 0
                || steps::n_letters(&fx.dead_letters) + (range.end - range.start) > max.into()
        };
        self.parks_dead_letters() || self.replica.unparked_letters_max().is_some_and(exceeds)
    }

    /// Whether this call has emitted a whole step of dead letters.
    pub(super) fn is_step_full(&self, fx: &Effects) -> bool {
        !fx.dead_letters.is_empty()
            && !self.parks_dead_letters()
            && steps::is_full(&fx.dead_letters)
    }

    /// Returns the leading part of a resident range that may expire or overflow now, if any.
    pub(super) fn granted_part(&mut self, at: usize, range: Range<u64>) -> Option<Range<u64>> {
        if !self.letter_flow.is_throttled() || self.settings.dead_letter.is_none() {
            return Some(range);
        }
        let n = self.parked.n_granted(&self.messages[at], range.clone());
        if n == 0 {
            self.letter_flow.block();
        }
        (n > 0).then(|| range.start..range.start + u64::from(n))
    }
}
