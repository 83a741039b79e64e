//! Passes the turns within the groups of a stream, and stores their progress.

use super::StreamDelivery;
use crate::drops::DropCause;
use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::reader::Reader;
use crate::queue::delivery::stream::groups::letters::{GroupLetter, GroupLetterAnswer};
use crate::queue::effects::Effects;
use crate::queue::features::stream::references::{Action, StoredOffset};
use crate::queue::features::stream::{LEVEL, StreamOffset};
use crate::queue::log::Log;
use crate::queue::membership::{GroupIncident, MemberNotice, Mode, Standing};
use crate::queue::storage::ops::OpIndex;
use crate::queue::tracking::{Reference, Start};
use crate::time::Timestamp;

/// The exchange with the node.
impl StreamDelivery {
    pub(in crate::queue) fn await_group_members(&mut self) {
        self.groups.awaits_members = true;
        let Some(consumers) = &mut self.consumers else { return };
        for consumer in consumers.all_mut() {
            consumer.reader.is_held |= self.groups.standing(consumer.spec.id).is_some();
        }
    }

    /// Ends the wait for the members of an earlier leader, if there is one.
    pub(in crate::queue) fn end_member_wait(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if std::mem::take(&mut self.groups.awaits_members) {
            self.review_all_groups(log, now, fx);
        }
    }

    /// Forgets the progress of the groups, because another leader can reset their offsets.
    pub(in crate::queue) fn step_down(&mut self) {
        self.groups.forget_progress();
        self.unstored_starts.clear();
    }

    /// Lets the groups read whose start is stored by an op up to `upto`.
    pub(in crate::queue) fn mark_durable(
        &mut self,
        log: &mut Log,
        upto: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for (group, _) in Vec::from_iter(self.unstored_starts.extract_if(.., |_, op| *op <= upto)) {
            self.review_group(log, &group, now, fx);
            self.review_groups(log, now, fx);
        }
    }

    pub(in crate::queue) fn held_by_members(&self) -> Vec<(ConsumerId, Vec<SeqRange>)> {
        self.groups.held()
    }

    #[inline]
    pub(in crate::queue) fn take_member_notices(
        &mut self,
    ) -> Vec<(ChannelKey, ConsumerId, MemberNotice)> {
        self.groups.take_notices()
    }

    #[inline]
    pub(in crate::queue) fn take_group_incidents(&mut self) -> Vec<GroupIncident> {
        self.groups.incidents.take()
    }

    #[inline]
    pub(in crate::queue) fn pop_group_letter(&mut self) -> Option<GroupLetter> {
        self.groups.pop_letter()
    }

    pub(in crate::queue) fn describe_blocked_group(&self) -> Option<String> {
        self.groups.describe_refused_letter()
    }

    pub(in crate::queue) fn describe_requeuing_group(&self) -> Option<String> {
        self.groups.describe_requeue()
    }

    pub(in crate::queue) fn answer_group_letter(
        &mut self,
        log: &mut Log,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.groups.answer_letter(ticket, answer, now);
        self.review_groups(log, now, fx);
    }

    /// Returns the cancelled members that keep their turn until they have settled their deliveries.
    pub(in crate::queue) fn leaving_members(&self) -> Vec<ConsumerSpec> {
        let mut specs = Vec::new();
        for consumer in self.consumers.iter().flat_map(|consumers| consumers.all()) {
            if consumer.is_cancelled() && self.groups.standing(consumer.spec.id).is_some() {
                let mut spec = consumer.spec.clone();
                self.write_position(&mut spec);
                specs.push(spec);
            }
        }
        specs
    }

    /// Passes over a member whose client has let deliveries time out, or ends that.
    pub(in crate::queue) fn rest_member(
        &mut self,
        log: &mut Log,
        id: ConsumerId,
        rests: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.groups.set_silent(id, rests);
        self.review_groups(log, now, fx);
    }

    /// Whether a consumer is no member of a group, or one that holds its turn.
    pub(in crate::queue) fn holds_turn(&self, id: ConsumerId) -> bool {
        self.groups.standing(id) != Some(Standing::Waiting)
    }
}

/// Turns.
impl StreamDelivery {
    /// Stores the progress of the groups that have changed, and passes their turns.
    #[inline]
    pub(super) fn review_groups(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        while let Some(group) = self.groups.pop_changed() {
            self.review_group(log, &group, now, fx);
        }
    }

    /// Like [`Self::review_groups`], after a change that concerns them all.
    pub(in crate::queue) fn review_all_groups(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.groups.mark_all_changed();
        self.review_groups(log, now, fx);
    }

    /// Marks the messages after each stored offset as redelivered to its group. Only the earlier
    /// leader or process knew which of them the group has had.
    pub(super) fn mark_group_backlogs(&mut self, log: &mut Log) {
        let (_, end) = log.offsets();
        for (group, stored) in log.tables.expect_stream().references.offsets() {
            self.groups.mark_repeats(group, stored.next()..end);
        }
    }

    fn review_group(&mut self, log: &mut Log, group: &Reference, now: Timestamp, fx: &mut Effects) {
        let is_leader = log.replica.is_leader();
        let may_decide = self.may_pass_turns(log);
        let stored = log.tables.expect_stream().references.offset(group).map(StoredOffset::next);
        // A letter can be confirmed, or a message skipped, when no member reads on.
        let settled = stored.and_then(|from| self.groups.settled_from(group, from));
        if let Some(next) = self.groups.processed_upto(group).max(settled)
            && is_leader
            && Some(next) > stored
        {
            self.emit_tracking(log, group, Action::StoreOffset(StoredOffset::before(next)), fx);
        }
        let next = match log.tables.expect_stream().references.offset(group) {
            Some(stored) => stored.next(),
            None if self.groups.has_members(group) => 0,
            // Nothing limits the number of groups without an offset, so they keep no state.
            None => u64::MAX,
        };
        self.groups.forget_progress_below(group, next);
        if may_decide && let Some((member, first)) = self.groups.decide(group, now) {
            self.start_at_stored_offset(log, group, member, first, now, fx);
        }
        self.pass_on_failures(log, group, now, fx);
        let is_start_stored = !self.unstored_starts.contains_key(group);
        for (id, has_turn) in Vec::from_iter(self.groups.readers(group)) {
            let may_read = has_turn && is_start_stored;
            if let Some(consumer) = self.consumers.as_mut().and_then(|all| all.find_mut(id)) {
                consumer.reader.is_held = !may_read;
            }
            if may_read {
                self.wake(log, id, fx);
            }
        }
    }

    /// Counts the dead and the skipped messages, and hands out the next dead letter of a group.
    fn pass_on_failures(&mut self, log: &mut Log, group: &str, now: Timestamp, fx: &mut Effects) {
        self.groups.report_deaths(fx);
        let n_skipped = self.groups.take_skipped();
        if n_skipped > 0 {
            log.report_drop(DropCause::DeliveryLimit, n_skipped, fx);
        }
        if log.replica.is_delivery_enabled()
            && let Some(level) = log.messages.level_mut(LEVEL)
        {
            self.groups.send_letter(group, &log.identity, level, now, fx);
        }
    }

    fn may_pass_turns(&self, log: &Log) -> bool {
        log.replica.is_delivery_enabled() && !self.groups.awaits_members
    }

    /// Starts a member after the offset of its group. If there is none, its start is stored, so
    /// that a successor misses nothing.
    fn start_at_stored_offset(
        &mut self,
        log: &mut Log,
        group: &Reference,
        member: ConsumerId,
        first: Start,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let stored = log.tables.expect_stream().references.offset(group);
        let start = match stored {
            Some(offset) => Start::Offset(offset.next()),
            None => self.as_at_subscription(group, first),
        };
        let from = match (log.extent().map(|extent| extent.resolve(start)), start) {
            (Some(Ok(offset)), _) => StreamOffset::At(offset),
            (_, Start::Time(time)) => StreamOffset::Since(time),
            _ => unreachable!("only a time can need a block"),
        };
        let offset = StoredOffset::before(self.start_member(log, member, from, now));
        if let Some(stored) = stored {
            self.groups.note_jump(member, stored.next(), offset.next());
        }
        if stored != Some(offset) {
            self.emit_tracking(log, group, Action::StoreOffset(offset), fx);
        }
    }

    /// Resolves the start of a new group as of the earliest subscription with that start. The first
    /// turn can come seconds later, and must not skip the messages in between.
    fn as_at_subscription(&self, group: &str, first: Start) -> Start {
        if !matches!(first, Start::Next | Start::Last) {
            return first;
        }
        let members = self.groups.members_in(group, Mode::Acks { first });
        members.filter_map(|id| self.next_offset_of(id)).min().map_or(first, Start::Offset)
    }

    /// Starts a member that has answered its activation with `asked`, which the stream has resolved
    /// to `offset`. Any other is ignored.
    pub(super) fn start_offered_member(
        &mut self,
        log: &mut Log,
        member: ConsumerId,
        asked: Start,
        offset: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let is_offered = self.groups.standing(member) == Some(Standing::Offered);
        if is_offered && self.consumers.as_ref().is_some_and(|all| all.running(member).is_some()) {
            self.start_member(log, member, StreamOffset::At(offset), now);
            // Clients without a stored offset ask for 0.
            if let Start::Offset(expected @ 1..) = asked {
                self.groups.note_jump(member, expected, offset);
            }
            self.review_groups(log, now, fx);
        }
    }

    /// Moves the reader of a member, and returns its offset. The next review lets it read.
    fn start_member(
        &mut self,
        log: &Log,
        id: ConsumerId,
        from: StreamOffset,
        now: Timestamp,
    ) -> u64 {
        let mut reader = Reader::new(from, log, now);
        reader.is_held = true;
        let offset = reader.next();
        let Some(consumer) = self.consumers.as_mut().and_then(|all| all.find_mut(id)) else {
            unreachable!("a member that is not cancelled is a consumer");
        };
        consumer.reader = reader;
        self.groups.start(id, offset, now);
        offset
    }

    /// Ends the turns that their members have not taken up or given up in time, and repeats the
    /// dead letters that are due.
    pub(super) fn tick_groups(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.groups.resume_letters(now);
        self.review_groups(log, now, fx);
        while let Some((_, id)) = self.groups.next_deadline().filter(|it| it.0 <= now) {
            if self.may_pass_turns(log) {
                self.groups.end_late_turn(id, now);
            } else {
                // The delay is the leader's.
                self.groups.clear_deadline(id);
            }
            self.review_groups(log, now, fx);
        }
    }
}
