//! Adds and serves the consumers of a stream, and passes the turns within their groups.

use super::Queue;
use crate::drops::DropCause;
use crate::error::{BrokerError, ResourceName};
use crate::format::QueueFormat;
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::delivery::consumers::{ConsumerSpec, Consumers, HandOver};
use crate::queue::delivery::failover;
use crate::queue::delivery::failover::Resumed;
use crate::queue::delivery::reader::Reader;
use crate::queue::delivery::stream::groups::letters::{GroupLetter, GroupLetterAnswer};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::stream::references::{Action, StoredOffset};
use crate::queue::features::stream::{LEVEL, StreamOffset};
use crate::queue::membership::{GroupIncident, Membership, Mode, Standing};
use crate::queue::storage::ops::ReturnCounts;
use crate::queue::tracking::{Reference, Start, StreamError};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;

#[doc(hidden)]
impl Queue {
    /// Serves no member of a group until all consumers are [known](Self::set_consumer_wait),
    /// because one of an earlier leader may hold the turn.
    pub fn await_group_members(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        stream.groups.awaits_members = true;
        for consumer in self.consumers.iter_mut().flat_map(|all| all.all_mut()) {
            consumer.reader.is_held |= stream.groups.standing(consumer.spec.id).is_some();
        }
    }

    /// Returns the unsettled deliveries of the members whose acks advance a stored offset. They
    /// must resume with these.
    #[must_use]
    pub fn held_by_members(&self) -> Vec<(ConsumerId, Vec<SeqRange>)> {
        self.stream.as_ref().map(|stream| stream.groups.held()).unwrap_or_default()
    }

    /// Takes what has gone wrong in the groups of a stream since the last call.
    #[inline]
    pub fn take_group_incidents(&mut self) -> Option<Vec<GroupIncident>> {
        Some(self.stream.as_mut()?.groups.take_incidents())
    }

    /// Takes a dead letter of a group. The caller must [answer](Self::answer_group_letter) it.
    #[inline]
    pub fn pop_group_letter(&mut self) -> Option<GroupLetter> {
        self.stream.as_mut()?.groups.pop_letter()
    }

    /// Reports the outcome of a group's dead letter to its stream.
    pub fn answer_group_letter(
        &mut self,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.expect_stream().groups.answer_letter(ticket, answer, now);
        self.review_groups(now, fx);
    }
}

/// Consumers.
impl Queue {
    /// Adds a consumer of a stream, or replaces the one with its id. Returns the deliveries of
    /// `resumed` that the stream now expects it to settle.
    pub(super) fn add_reader(
        &mut self,
        spec: ConsumerSpec,
        resumed: Resumed<'_>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Vec<SeqRange>, BrokerError> {
        let id = spec.id;
        let membership = Membership::of(&spec.arguments);
        membership.iter().try_for_each(|it| self.admit_member(it))?;
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(id)
        {
            consumers.leave(key, HandOver::AtOnce);
            consumers.note_settled(key, u32::MAX);
        }
        let mut reader = self.reader_from(spec.read.from, now);
        let mut adopted = Vec::new();
        if let Some(membership) = membership {
            if membership.mode != Mode::Client {
                adopted.extend_from_slice(resumed.held);
            }
            reader.is_held = true;
            self.expect_stream().groups.join(&spec, membership, reader.next(), &adopted, now);
        }
        let (single_active, quorum) =
            (self.settings.single_active_consumer, self.settings.quorum_consumers);
        let consumers =
            self.consumers.get_or_insert_with(|| Box::new(Consumers::new(single_active, quorum)));
        consumers.add(spec, reader);
        failover::restore(Some(consumers), id, &adopted, resumed);
        self.review_groups(now, fx);
        self.serve_after_change_of(id, now, fx);
        Ok(adopted)
    }

    fn admit_member(&mut self, membership: &Membership) -> Result<(), BrokerError> {
        let has_format = self.format >= QueueFormat::V3;
        let stream = self.expect_stream();
        let has_room = match membership.mode {
            Mode::Acks { .. } if membership.standing == Standing::Waiting => {
                stream.admit_offset(&membership.group)
            }
            // A member that resumes with its turn was admitted by an earlier leader.
            Mode::Acks { .. } | Mode::Client => Ok(()),
        };
        let reason = if !has_format {
            StreamError::NeedsLevel3.to_string()
        } else if !stream.groups.agrees_with(membership) {
            "its members must all consume the super stream, or all only this stream".to_owned()
        } else if let Err(error) = has_room {
            error.to_string()
        } else {
            return Ok(());
        };
        let queue = ResourceName::queue(&self.identity.vhost, self.identity.name.clone());
        let text = format!("cannot join group '{}' of {queue}: {reason}", membership.group);
        Err(BrokerError::Validation(text.into()))
    }

    /// Does the work of [`Self::take`] in a stream.
    pub(super) fn read(
        &mut self,
        id: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let n_before = out.len();
        let has_more = self.readers().is_some_and(|mut it| it.read(id, budget, out, fx));
        if self.format < QueueFormat::V4 {
            // An older node would send a message that has counts without its offset.
            out[n_before..].iter_mut().for_each(|it| it.returns = ReturnCounts::default());
        }
        let consumer = self.consumers.as_ref().and_then(|all| all.find(id));
        if let Some((stream, consumer)) = self.stream.as_mut().zip(consumer) {
            let unacked = if consumer.spec.no_ack { &[] } else { &out[n_before..] };
            stream.groups.note_read(id, unacked, consumer.reader.next());
        }
        self.review_groups(now, fx);
        has_more
    }

    /// Does the work of [`Self::settle`] in a stream.
    pub(super) fn settle_reads(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        for settle in settles {
            let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            if self.expect_stream().groups.settle(settle) > 0 && is_requeue {
                self.sample_requeue(settle, now);
            }
        }
        self.review_groups(now, fx);
        if self.replica.is_leader() {
            self.readers().into_iter().for_each(|mut readers| readers.settle(settles, fx));
            self.consumers.take_if(|consumers| consumers.is_vacant());
        }
    }

    /// Does the work of [`Self::return_undelivered`] in a stream, where only members hold messages.
    pub(super) fn return_unread(
        &mut self,
        id: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for range in ranges {
            let n_held = self.expect_stream().groups.take_back(id, *range, true);
            self.free_prefetch(Some(id), n_held);
        }
        self.review_groups(now, fx);
    }

    /// Settles the deliveries that a member has from an earlier leader. The next tick reviews its
    /// group.
    pub(super) fn settle_adopted_reads(&mut self, settle: &Settle) {
        let n_held = self.expect_stream().groups.settle(settle);
        self.free_prefetch(settle.consumer, n_held);
    }

    fn free_prefetch(&mut self, member: Option<ConsumerId>, n_held: u64) {
        if n_held > 0
            && let Some((consumers, id)) = self.consumers.as_mut().zip(member)
            && let Some(key) = consumers.key(id)
        {
            consumers.note_settled(key, n_held as u32);
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
    }

    fn reader_from(&self, from: StreamOffset, now: Timestamp) -> Reader {
        Reader::new(from, &self.messages, self.stream.as_ref().map(|it| &it.segments), now)
    }
}

/// Groups.
impl Queue {
    /// Stores the progress of the groups that have changed, and passes their turns.
    #[inline]
    pub(super) fn review_groups(&mut self, now: Timestamp, fx: &mut Effects) {
        while let Some(group) = self.stream.as_mut().and_then(|it| it.groups.pop_changed()) {
            self.review_group(&group, now, fx);
        }
    }

    /// Like [`Self::review_groups`], after a change that concerns them all.
    pub(super) fn review_all_groups(&mut self, now: Timestamp, fx: &mut Effects) {
        self.stream.iter_mut().for_each(|stream| stream.groups.mark_all_changed());
        self.review_groups(now, fx);
    }

    /// Marks the messages after each stored offset as redelivered to its group. Only the earlier
    /// leader or process knew which of them the group has had.
    pub(super) fn mark_group_backlogs(&mut self) {
        let (_, end) = self.offsets();
        let stream = self.expect_stream();
        for (group, stored) in stream.references.offsets() {
            stream.groups.mark_repeats(group, stored.next()..end);
        }
    }

    fn review_group(&mut self, group: &Reference, now: Timestamp, fx: &mut Effects) {
        let is_leader = self.replica.is_leader();
        let may_decide = self.may_pass_turns();
        let stream = self.expect_stream();
        let stored = stream.references.offset(group).map(StoredOffset::next);
        // A letter can be confirmed, or a message skipped, when no member reads on.
        let settled = stored.and_then(|from| stream.groups.settled_from(group, from));
        if let Some(next) = stream.groups.processed_upto(group).max(settled)
            && is_leader
            && Some(next) > stored
        {
            self.emit_tracking(group, Action::StoreOffset(StoredOffset::before(next)), fx);
        }
        let stream = self.expect_stream();
        let next = stream.references.offset(group).map_or(0, StoredOffset::next);
        stream.groups.forget_progress_below(group, next);
        if may_decide && let Some((member, first)) = self.expect_stream().groups.decide(group, now)
        {
            self.start_at_stored_offset(group, member, first, now, fx);
        }
        self.pass_on_failures(group, now, fx);
        for (id, may_read) in Vec::from_iter(self.expect_stream().groups.readers(group)) {
            if let Some(consumer) = self.consumers.as_mut().and_then(|all| all.find_mut(id)) {
                consumer.reader.is_held = !may_read;
            }
            if may_read {
                self.serve_after_change_of(id, now, fx);
            }
        }
    }

    /// Counts the dead and the skipped messages, and hands out the next dead letter of a group.
    fn pass_on_failures(&mut self, group: &str, now: Timestamp, fx: &mut Effects) {
        self.expect_stream().groups.report_deaths(fx);
        let n_skipped = self.expect_stream().groups.take_skipped();
        if n_skipped > 0 {
            self.report_drop(DropCause::DeliveryLimit, n_skipped, fx);
        }
        if self.replica.is_delivery_enabled()
            && let Some(stream) = &mut self.stream
            && let Some(level) = self.messages.level_mut(LEVEL)
        {
            stream.groups.send_letter(group, &self.identity, level, now, fx);
        }
    }

    fn may_pass_turns(&self) -> bool {
        let awaits_members = self.stream.as_ref().is_some_and(|it| it.groups.awaits_members);
        self.replica.is_delivery_enabled() && !awaits_members
    }

    /// Starts a member after the offset of its group. If there is none, its start is stored, so
    /// that a successor misses nothing.
    fn start_at_stored_offset(
        &mut self,
        group: &Reference,
        member: ConsumerId,
        first: Start,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let stored = self.expect_stream().references.offset(group);
        let start = stored.map_or(first, |offset| Start::Offset(offset.next()));
        let from = match (self.extent().map(|extent| extent.resolve(start)), start) {
            (Some(Ok(offset)), _) => StreamOffset::At(offset),
            (_, Start::Time(time)) => StreamOffset::Since(time),
            _ => unreachable!("only a time can need a block"),
        };
        let offset = StoredOffset::before(self.start_member(member, from, now));
        if let Some(stored) = stored {
            self.expect_stream().groups.note_jump(member, stored.next(), offset.next());
        }
        if stored != Some(offset) {
            self.emit_tracking(group, Action::StoreOffset(offset), fx);
        }
    }

    /// Starts a member that has answered its activation. Any other is ignored.
    pub(super) fn start_offered_member(
        &mut self,
        member: ConsumerId,
        offset: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let is_offered = self.expect_stream().groups.standing(member) == Some(Standing::Offered);
        if is_offered && self.consumer(member).is_some() {
            self.start_member(member, StreamOffset::At(offset), now);
            self.review_groups(now, fx);
        }
    }

    /// Moves the reader of a member, and returns its offset. The next review lets it read.
    fn start_member(&mut self, id: ConsumerId, from: StreamOffset, now: Timestamp) -> u64 {
        let mut reader = self.reader_from(from, now);
        reader.is_held = true;
        let offset = reader.next();
        let Some(consumer) = self.consumers.as_mut().and_then(|all| all.find_mut(id)) else {
            unreachable!("a member that is not cancelled is a consumer");
        };
        consumer.reader = reader;
        self.expect_stream().groups.start(id, offset, now);
        offset
    }

    /// Ends the turns that their members have not taken up or given up in time, and repeats the
    /// dead letters that are due.
    pub(super) fn tick_groups(&mut self, now: Timestamp, fx: &mut Effects) {
        if let Some(stream) = &mut self.stream {
            stream.groups.resume_letters(now);
        }
        self.review_groups(now, fx);
        while let Some((_, id)) =
            self.stream.as_ref().and_then(|it| it.groups.next_deadline()).filter(|it| it.0 <= now)
        {
            if self.may_pass_turns() {
                self.expect_stream().groups.end_late_turn(id, now);
            } else {
                // The delay is the leader's.
                self.expect_stream().groups.clear_deadline(id);
            }
            self.review_groups(now, fx);
        }
    }

    /// Returns the next time at which retention or a group has work.
    pub(super) fn stream_deadline(&self) -> Option<Timestamp> {
        let stream = self.stream.as_ref()?;
        if stream.groups.have_changed() {
            return Some(self.last_used.time());
        }
        let handover = stream.groups.next_deadline().map(|(at, _)| at);
        let retention = stream.segments.deadline(self.settings.stream.as_ref()?, self.format);
        handover.into_iter().chain(retention).chain(stream.groups.letter_deadline()).min()
    }

    /// Whether a consumer is no member of a group, or one that holds its turn.
    pub(super) fn holds_turn(&self, id: ConsumerId) -> bool {
        self.stream.as_ref().and_then(|it| it.groups.standing(id)) != Some(Standing::Waiting)
    }
}
