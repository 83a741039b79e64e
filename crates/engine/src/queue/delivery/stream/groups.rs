//! The consumer groups of a stream; see [`membership`](crate::queue::membership).
//!
//! A member that is not waiting *holds* the turn. The turns are derived from the list of members
//! after every change, and each step of a handover has a deadline, so a group always regains an
//! active member. One that has lost its turn at that deadline is *late*, and gets no other until it
//! has settled its deliveries. A late client that stores its own offsets is *silent* until it
//! answers, and is offered only a turn that no other member can take. So is a member whose
//! deliveries have timed out, until its client settles one or it gets such a turn.
//!
//! *Invariant:* a member reads only while it is the sole holder, and a turn is given only while
//! there is none. Several holders can resume after a failover; they all yield.

mod handovers;
mod incidents;
pub(in crate::queue) mod letters;
mod progress;
mod sharing;

use crate::dead_letter::{DeathCount, DeathReason};
use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::effects::{Delivery, Effects};
use crate::queue::features::stream::LEVEL;
use crate::queue::identity::Identity;
use crate::queue::membership::{FailureRules, MemberNotice, Membership, Mode, Standing};
use crate::queue::ranges::{positions, push_seq_ranges};
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::ReturnCause;
use crate::queue::tracking::{GroupMember, GroupMembers, Reference, Start};
use crate::queue::{Settle, Settlement, deaths};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use handovers::Handovers;
use incidents::Incidents;
use letters::{GroupLetter, GroupLetterAnswer, GroupLetters, Outcome};
use sharing::Sharing;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

pub(in crate::queue) use progress::{GroupProgress, MessageState};

/// The multiple of its time for a handover after which only a member's own settlements renew that
/// time. A client that has forgotten one delivery must not stop a partition for good.
const KEPT_ALIVE_TIMES_MAX: u64 = 8;

/// The groups that have members.
#[derive(Debug, Default)]
pub(in crate::queue) struct ConsumerGroups {
    /// The members of each group, sorted by rank and id.
    by_name: BTreeMap<Reference, Vec<Member>>,
    names: BTreeMap<ConsumerId, Reference>,
    /// The groups that need a review.
    changed: BTreeSet<Reference>,
    handovers: Handovers,
    /// Of the groups that have had messages beyond their stored offset, also without members.
    progress: BTreeMap<Reference, GroupProgress>,
    letters: GroupLetters,
    /// The messages that were skipped at a delivery limit since the last review.
    n_skipped: u64,
    /// The deaths and confirms since the last review, for the metrics.
    deaths: Vec<DeathCount>,
    pub(in crate::queue) incidents: Incidents,
    /// Whether members of an earlier leader may be missing, which may hold any turn.
    pub(in crate::queue) awaits_members: bool,
}

#[derive(Debug)]
struct Member {
    id: ConsumerId,
    channel: ChannelKey,
    tag: Arc<str>,
    membership: Membership,
    presence: Presence,
    /// Whether it has missed a handover or let deliveries time out, and shown no life since.
    is_silent: bool,
    /// The end of its time to take up or give up the turn.
    deadline: Option<Timestamp>,
    /// The time since which only other settlements have renewed that.
    kept_alive_since: Option<Timestamp>,
    /// In [`Mode::Acks`], the offsets that it has yet to settle.
    unacked: RangeSet,
    /// In [`Mode::Acks`], it has processed all offsets below this one but those in `unacked`.
    next: u64,
    /// In the first member, the last result of [`Sharing::owner`].
    owner: Option<(Sharing, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Connected,
    /// Its node is unreachable. It keeps its place and its turn.
    Suspended,
    /// It stays until its deliveries are settled.
    Cancelled,
}

/// Members.
impl ConsumerGroups {
    pub(in crate::queue) fn has_members(&self, group: &str) -> bool {
        self.by_name.contains_key(group)
    }

    pub(in crate::queue) fn standing(&self, id: ConsumerId) -> Option<Standing> {
        self.member(id).map(Member::standing)
    }

    pub(in crate::queue) fn members_in(
        &self,
        group: &str,
        mode: Mode,
    ) -> impl Iterator<Item = ConsumerId> {
        let members = self.by_name.get(group).map_or(&[][..], Vec::as_slice);
        members.iter().filter(move |it| it.membership.mode == mode).map(|it| it.id)
    }

    /// Whether a new member and the others agree on sharing the partitions of a super stream.
    pub(in crate::queue) fn agrees_with(&self, new: &Membership) -> bool {
        let mut others = self.by_name.get(&new.group).into_iter().flatten();
        others.all(|other| other.membership.partition.is_some() == new.partition.is_some())
    }

    /// Adds a member, or replaces the one with its id. It resumes at offset `next`, with the
    /// unsettled deliveries in `held`.
    pub(in crate::queue) fn join(
        &mut self,
        spec: &ConsumerSpec,
        membership: Membership,
        next: u64,
        held: &[SeqRange],
        now: Timestamp,
    ) {
        if let Some(earlier) = find(&self.by_name, &self.names, spec.id) {
            // Its client has had these, and a requeue can be lost with a peer connection.
            for range in earlier.held_in(0..next) {
                let group = earlier.membership.group.clone();
                self.progress.entry(group).or_default().mark_repeats(range);
            }
        }
        self.remove(spec.id);
        let name = membership.group.clone();
        let standing = membership.standing;
        if let Some(target) = &membership.failures.dead_letter {
            // A new member can correct a target that has no route.
            self.letters.redirect(&name, target);
        }
        let mut member = Member {
            id: spec.id,
            channel: spec.channel,
            tag: spec.tag.clone(),
            membership,
            presence: Presence::Connected,
            is_silent: false,
            deadline: None,
            kept_alive_since: None,
            unacked: RangeSet::new(),
            // One that yields may have requeued any message.
            next: if standing == Standing::Reading { next } else { 0 },
            owner: None,
        };
        if member.acks() {
            held.iter().for_each(|range| member.unacked.insert(positions(*range)));
        }
        match standing {
            Standing::Offered => self.handovers.announce(&mut member, MemberNotice::Activate, now),
            Standing::Yielding => {
                self.handovers.announce(&mut member, MemberNotice::Deactivate, now);
            }
            Standing::Waiting | Standing::Reading => {}
        }
        let members = self.by_name.entry(name.clone()).or_default();
        let at = members.partition_point(|other| other.order() < member.order());
        members.insert(at, member);
        self.names.insert(spec.id, name.clone());
        self.changed.insert(name);
    }

    /// Ends a membership once the member's deliveries are settled.
    pub(in crate::queue) fn leave(&mut self, id: ConsumerId, now: Timestamp) {
        self.change(id, |member, handovers| {
            member.presence = Presence::Cancelled;
            if member.standing() == Standing::Reading {
                handovers.announce(member, MemberNotice::Deactivate, now);
            }
        });
    }

    /// Ends a membership at once.
    pub(in crate::queue) fn remove(&mut self, id: ConsumerId) {
        let Some(name) = self.names.remove(&id) else { return };
        let Some(members) = self.by_name.get_mut(&name) else {
            unreachable!("a member has a group");
        };
        for mut member in members.extract_if(.., |member| member.id == id) {
            self.handovers.clear_deadline(&mut member);
        }
        if members.is_empty() {
            self.by_name.remove(&name);
        }
        self.handovers.forget_notices(id);
        self.changed.insert(name);
    }

    /// Ends all memberships without notices. The groups keep their progress, in which the unsettled
    /// deliveries become repeats. They also keep their letters, whose answers still arrive.
    pub(in crate::queue) fn forget_members(&mut self) {
        let Self { by_name, mut progress, letters, .. } = std::mem::take(self);
        for (group, members) in by_name {
            if !members.iter().any(Member::acks) {
                // It may have no offset, and the review then forgets its progress.
                self.changed.insert(group.clone());
            }
            for range in members.iter().flat_map(|member| member.unacked.iter()) {
                progress.entry(group.clone()).or_default().mark_repeats(range);
            }
        }
        progress.retain(|_, progress| !progress.is_empty());
        progress.values_mut().for_each(GroupProgress::shrink);
        self.progress = progress;
        self.letters = letters;
    }

    pub(in crate::queue) fn suspend(&mut self, id: ConsumerId) {
        self.change(id, |member, _| {
            if member.presence == Presence::Connected {
                member.presence = Presence::Suspended;
            }
        });
    }

    pub(in crate::queue) fn set_silent(&mut self, id: ConsumerId, is_silent: bool) {
        self.change(id, |member, _| member.is_silent = is_silent);
    }

    /// Lets the holder of a turn read from `offset`.
    pub(in crate::queue) fn start(&mut self, id: ConsumerId, offset: u64, now: Timestamp) {
        self.change(id, |member, handovers| {
            member.next = offset;
            member.is_silent = false;
            handovers.announce(member, MemberNotice::Started { offset }, now);
        });
    }

    /// Ends the turn of a member that was asked to give it up.
    pub(in crate::queue) fn release(&mut self, id: ConsumerId, now: Timestamp) {
        self.change(id, |member, handovers| {
            member.is_silent = false;
            if member.standing() == Standing::Yielding && !member.acks() {
                handovers.announce(member, MemberNotice::Stopped, now);
            }
        });
    }

    fn member(&self, id: ConsumerId) -> Option<&Member> {
        find(&self.by_name, &self.names, id)
    }

    /// Changes a consumer if it is a member, and schedules the review of its group.
    fn change<R>(
        &mut self,
        id: ConsumerId,
        change: impl FnOnce(&mut Member, &mut Handovers) -> R,
    ) -> Option<R> {
        let name = self.names.get(&id)?;
        let member = self.by_name.get_mut(name)?.iter_mut().find(|member| member.id == id)?;
        self.changed.insert(name.clone());
        Some(change(member, &mut self.handovers))
    }
}

/// The progress of the members.
impl ConsumerGroups {
    /// Records the deliveries that a consumer must settle, and the offset that it examines next.
    pub(in crate::queue) fn note_read(&mut self, id: ConsumerId, unacked: &[Delivery], next: u64) {
        let Some(member) = self.member(id).filter(|it| it.standing() == Standing::Reading) else {
            return;
        };
        if !member.acks() {
            // It may store less than it has read, and a successor with acks then gets the rest.
            // Marking all earlier offsets keeps it to one range.
            return self.mark_repeats(&member.membership.group.clone(), 0..next);
        }
        // Filtered messages count as settled, or each would split the settled runs.
        let mut from = member.next;
        let progress = self.progress.entry(member.membership.group.clone()).or_default();
        for delivered in unacked.iter().map(|it| positions(it.range())) {
            progress.note_settled(from..delivered.start);
            from = delivered.end;
        }
        progress.note_settled(from..next);
        self.change(id, |member, _| {
            unacked.iter().for_each(|it| member.unacked.insert(positions(it.range())));
            member.next = next;
        });
    }

    /// Applies a settlement, and returns how many of its messages a member held. After a requeue
    /// the member yields, and the next turn begins with that message. It also yields after a
    /// rejection that needs a dead letter.
    pub(in crate::queue) fn settle(&mut self, settle: &Settle) -> u64 {
        let Some(id) = settle.consumer else { return 0 };
        let Some(member) = find(&self.by_name, &self.names, id) else { return 0 };
        let group = &member.membership.group;
        let FailureRules { delivery_limit, dead_letter } = &member.membership.failures;
        let cause = match settle.how {
            Settlement::Requeue => Some(ReturnCause::Consumer),
            Settlement::RequeueFailed => Some(ReturnCause::Failure),
            Settlement::Ack => None,
            Settlement::Reject | Settlement::RejectFailed => {
                dead_letter.is_some().then_some(ReturnCause::Failure)
            }
        };
        let is_rejected = matches!(settle.how, Settlement::Reject | Settlement::RejectFailed);
        let progress = self.progress.entry(group.clone()).or_default();
        let reason = if is_rejected { DeathReason::Rejected } else { DeathReason::DeliveryLimit };
        let mut dead = RangeSet::new();
        for range in member.held_in(positions(settle.range)) {
            match cause {
                None => {
                    if is_rejected && !member.is_late() {
                        self.deaths.push(deaths::of_group(
                            Some(reason),
                            false,
                            range.end - range.start,
                        ));
                    }
                    progress.note_settled(range);
                }
                // The loss of its turn has counted them, and they are the next member's.
                Some(_) if member.is_late() => {}
                Some(cause) => {
                    progress.note_returned(range.clone(), cause);
                    if is_rejected {
                        dead.insert(range);
                    } else if let Some(limit) = *delivery_limit {
                        progress.over_limit(range, limit).iter().for_each(|run| dead.insert(run));
                    }
                }
            }
        }
        for run in dead.iter() {
            let n = run.end - run.start;
            self.deaths.push(deaths::of_group(Some(reason), dead_letter.is_some(), n));
            if let Some(target) = dead_letter {
                self.letters.add(group, target, run, reason);
            } else {
                self.n_skipped += n;
                self.incidents.note_skipped(group, &run);
                progress.note_settled(run);
            }
        }
        self.take_back(id, settle.range, cause.is_some())
    }

    pub(in crate::queue) fn report_deaths(&mut self, fx: &mut Effects) {
        if !self.deaths.is_empty() {
            fx.deaths.extend(self.deaths.drain(..));
        }
    }

    /// Takes the number of messages that were skipped at a delivery limit.
    pub(in crate::queue) fn take_skipped(&mut self) -> u64 {
        std::mem::take(&mut self.n_skipped)
    }

    /// Returns the end of the settled messages that begin at `from`. A member that reads has to
    /// pass them itself, so the result is `None` then.
    pub(in crate::queue) fn settled_from(&self, group: &str, from: u64) -> Option<u64> {
        if self
            .by_name
            .get(group)
            .into_iter()
            .flatten()
            .any(|it| it.standing() == Standing::Reading)
        {
            return None;
        }
        self.progress.get(group)?.settled_from(from)
    }

    /// Takes deliveries from a member, and returns how many it held. If they `are_unprocessed`, it
    /// yields.
    pub(in crate::queue) fn take_back(
        &mut self,
        id: ConsumerId,
        range: SeqRange,
        are_unprocessed: bool,
    ) -> u64 {
        let apply = |member: &mut Member, handovers: &mut Handovers| {
            let n_held = member.unacked.remove(positions(range));
            if n_held > 0 {
                // A member that makes progress holds nothing up. The review sets a new deadline.
                handovers.clear_deadline(member);
            }
            if are_unprocessed && n_held > 0 {
                member.next = member.next.min(range.first.index());
                if member.standing() == Standing::Reading {
                    handovers.notify(member, MemberNotice::Deactivate);
                }
            }
            n_held
        };
        self.change(id, apply).unwrap_or(0)
    }

    /// Returns the offset below which a holder of the group has processed everything.
    pub(in crate::queue) fn processed_upto(&self, group: &str) -> Option<u64> {
        let holders = self.by_name.get(group)?.iter().filter(|it| it.acks() && it.holds_turn());
        holders.map(|it| it.unacked.first().map_or(it.next, |first| first.start.min(it.next))).max()
    }

    /// Returns the progress of a member's group, if its acks count and there is any.
    pub(in crate::queue) fn progress_of(&self, id: ConsumerId) -> Option<&GroupProgress> {
        let member = self.member(id).filter(|it| it.acks())?;
        self.progress.get(&member.membership.group).filter(|progress| !progress.is_empty())
    }

    /// Forgets what a group has done below an offset.
    pub(in crate::queue) fn forget_progress_below(&mut self, group: &str, next: u64) {
        if self.letters.forget(group, 0..next) {
            self.changed.insert(group.into());
        }
        let has_members = self.has_members(group);
        self.abandon_refused_letters(group);
        let Some(progress) = self.progress.get_mut(group) else { return };
        progress.forget_below(next);
        if has_members || self.letters.has_any(group) {
            // The next settlement or confirm needs the entry again.
            return;
        }
        if progress.is_empty() {
            self.progress.remove(group);
        } else {
            progress.shrink();
        }
    }

    /// Returns the offset from which no message is a repeat for the group.
    pub(in crate::queue) fn end_of_repeats(&self, group: &str) -> u64 {
        self.progress.get(group).map_or(0, GroupProgress::end_of_repeats)
    }

    pub(in crate::queue) fn mark_repeats(&mut self, group: &Reference, offsets: Range<u64>) {
        if !offsets.is_empty() {
            self.progress.entry(group.clone()).or_default().mark_repeats(offsets);
        }
    }

    /// Forgets the progress of all groups, because another leader can reset their offsets.
    pub(in crate::queue) fn forget_progress(&mut self) {
        self.progress.clear();
        self.letters.abandon_all();
    }

    /// Reports a member that continues at `actual`, if its group should have at `expected`.
    pub(in crate::queue) fn note_jump(&mut self, id: ConsumerId, expected: u64, actual: u64) {
        if expected != actual
            && let Some(group) = self.names.get(&id)
        {
            self.incidents.note_jump(group, expected, actual);
        }
    }

    /// Describes the first group whose members get one message again and again.
    pub(in crate::queue) fn describe_requeue(&self) -> Option<String> {
        self.by_name.keys().filter(|group| !self.letters.has_any(group)).find_map(|group| {
            let offset = self.progress.get(group)?.first_in_loop()?;
            Some(format!("group '{group}' waits for the requeued message at offset {offset}"))
        })
    }

    /// Returns the unsettled deliveries of the members that have any.
    pub(in crate::queue) fn held(&self) -> Vec<(ConsumerId, Vec<SeqRange>)> {
        let members = self.by_name.values().flatten().filter(|it| !it.unacked.is_empty());
        let held = members.map(|member| {
            let mut ranges = Vec::new();
            member.unacked.iter().for_each(|range| push_seq_ranges(LEVEL, range, &mut ranges));
            (member.id, ranges)
        });
        held.collect()
    }
}

/// Dead letters.
impl ConsumerGroups {
    /// Hands out the oldest letter of a group, if one is due.
    pub(in crate::queue) fn send_letter(
        &mut self,
        group: &str,
        stream: &Identity,
        level: &mut Level,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let has_lost_letters = self.letters.send(group, stream, level, now, fx);
        if has_lost_letters {
            self.changed.insert(group.into());
        }
    }

    pub(in crate::queue) fn pop_letter(&mut self) -> Option<GroupLetter> {
        self.letters.pop()
    }

    pub(in crate::queue) fn answer_letter(
        &mut self,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
    ) {
        let Some((group, outcome)) = self.letters.answer(ticket, answer, now) else { return };
        match outcome {
            Outcome::Confirmed { offset } => {
                self.deaths.push(deaths::of_group(None, true, 1));
                self.progress.entry(group.clone()).or_default().note_settled(offset..offset + 1);
            }
            Outcome::Refused(Some(incident)) => self.incidents.push(incident),
            Outcome::Refused(None) => {}
        }
        self.changed.insert(group);
    }

    /// Forgets the refused letters of a group in which no member names an exchange. The next turn
    /// repeats those messages.
    fn abandon_refused_letters(&mut self, group: &str) {
        let members = || self.by_name.get(group).into_iter().flatten();
        if self.letters.are_refused(group)
            && members().all(|member| member.membership.failures.dead_letter.is_none())
        {
            self.letters.abandon(group);
        }
    }

    pub(in crate::queue) fn describe_refused_letter(&self) -> Option<String> {
        self.letters.describe_refusal()
    }

    pub(in crate::queue) fn letter_deadline(&self) -> Option<Timestamp> {
        self.letters.deadline()
    }

    /// Ends the pauses that are over. The next review sends those letters.
    pub(in crate::queue) fn resume_letters(&mut self, now: Timestamp) {
        self.letters.resume(now, &mut self.changed);
    }
}

/// Turns.
impl ConsumerGroups {
    pub(in crate::queue) fn have_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(in crate::queue) fn pop_changed(&mut self) -> Option<Reference> {
        self.changed.pop_first()
    }

    pub(in crate::queue) fn mark_all_changed(&mut self) {
        self.changed.extend(self.by_name.keys().chain(self.letters.groups()).cloned());
    }

    /// Moves a group towards having the right member as its only holder. Returns a member in
    /// [`Mode::Acks`] whose turn has come, with its start if no offset is stored. The caller must
    /// [start](Self::start) it.
    pub(in crate::queue) fn decide(
        &mut self,
        group: &str,
        now: Timestamp,
    ) -> Option<(ConsumerId, Start)> {
        let members = self.by_name.get_mut(group)?;
        let wanted = wanted(members);
        let is_contested = members.iter().filter(|it| it.holds_turn()).count() > 1;
        let mut gone = Vec::new();
        for member in members.iter_mut() {
            if member.standing() == Standing::Reading && (is_contested || Some(member.id) != wanted)
            {
                self.handovers.announce(member, MemberNotice::Deactivate, now);
            }
            let is_settled = member.unacked.is_empty();
            if member.presence == Presence::Cancelled && (is_settled || member.is_late()) {
                gone.push((member.channel, member.id, is_settled));
            } else if member.standing() == Standing::Yielding && member.acks() && is_settled {
                self.handovers.announce(member, MemberNotice::Stopped, now);
            } else {
                self.handovers.update_deadline(member, now);
            }
        }
        for (channel, id, is_settled) in gone {
            self.remove(id);
            if !is_settled {
                // Its node would otherwise resume it with the turn that it has lost.
                self.handovers.dismiss(channel, id);
            }
        }
        self.give_turn(group, now)
    }

    fn give_turn(&mut self, group: &str, now: Timestamp) -> Option<(ConsumerId, Start)> {
        // Their confirms move the offset at which the turn begins.
        if self.letters.has_any(group) {
            return None;
        }
        let members =
            self.by_name.get_mut(group).filter(|it| !it.iter().any(Member::holds_turn))?;
        let wanted = wanted(members)?;
        let member = members.iter_mut().find(|member| member.id == wanted)?;
        match member.membership.mode {
            Mode::Acks { first } => Some((wanted, first)),
            Mode::Client => {
                self.handovers.announce(member, MemberNotice::Activate, now);
                None
            }
        }
    }

    /// Returns the members of a group, each with whether it may read.
    pub(in crate::queue) fn readers(
        &self,
        group: &str,
    ) -> impl Iterator<Item = (ConsumerId, bool)> {
        let members = self.by_name.get(group).map_or(&[][..], Vec::as_slice);
        let is_decided =
            !self.awaits_members && members.iter().filter(|it| it.holds_turn()).count() == 1;
        let may_read = is_decided && !self.letters.has_any(group);
        members.iter().map(move |it| (it.id, may_read && it.standing() == Standing::Reading))
    }

    /// Returns the earliest deadline of a handover, and the member that it is for.
    pub(in crate::queue) fn next_deadline(&self) -> Option<(Timestamp, ConsumerId)> {
        self.handovers.next_deadline()
    }

    /// Removes a member's deadline, until the next [decision](Self::decide) sets a new one.
    pub(in crate::queue) fn clear_deadline(&mut self, id: ConsumerId) {
        self.change(id, |member, handovers| handovers.clear_deadline(member));
    }

    /// Like [`Self::clear_deadline`], for a member whose connection settles other messages.
    pub(in crate::queue) fn keep_alive(&mut self, id: ConsumerId, now: Timestamp) {
        self.change(id, |member, handovers| {
            let since = member.kept_alive_since.unwrap_or(now);
            if now.since(since) / KEPT_ALIVE_TIMES_MAX < member.membership.handover_ms {
                handovers.clear_deadline(member);
                member.kept_alive_since = Some(since);
            }
        });
    }

    /// Ends the turn of a member that has missed its deadline.
    pub(in crate::queue) fn end_late_turn(&mut self, id: ConsumerId, now: Timestamp) {
        let Some(member) = find(&self.by_name, &self.names, id) else {
            unreachable!("only a member has a deadline")
        };
        let group = member.membership.group.clone();
        for range in member.held_in(0..u64::MAX) {
            let progress = self.progress.entry(group.clone()).or_default();
            progress.note_returned(range, ReturnCause::Consumer);
        }
        self.incidents.note_late(&group, &member.tag, member.membership.handover_ms);
        self.change(id, |member, handovers| {
            if !member.acks() {
                member.is_silent = true;
                // The answer shows that the client is back.
                handovers.notify(member, MemberNotice::Deactivate);
            }
            handovers.announce(member, MemberNotice::Stopped, now);
        });
    }

    /// Takes the notices that the node has yet to send.
    pub(in crate::queue) fn take_notices(&mut self) -> Vec<(ChannelKey, ConsumerId, MemberNotice)> {
        self.handovers.take_notices()
    }

    /// Lists the groups, sorted by name.
    pub(in crate::queue) fn list(&self) -> Vec<GroupMembers> {
        let list = self.by_name.iter().map(|(name, members)| GroupMembers {
            name: name.clone(),
            partition: members.first().and_then(|first| first.membership.partition),
            members: members.iter().map(Member::view).collect(),
        });
        list.collect()
    }
}

/// Finds a member, and leaves the other fields of [`ConsumerGroups`] free to change.
fn find<'a>(
    by_name: &'a BTreeMap<Reference, Vec<Member>>,
    names: &BTreeMap<ConsumerId, Reference>,
    id: ConsumerId,
) -> Option<&'a Member> {
    by_name.get(names.get(&id)?)?.iter().find(|member| member.id == id)
}

/// Returns the member that should hold the turn. An unreachable or late one is not given it.
fn wanted(members: &mut [Member]) -> Option<ConsumerId> {
    let n_members = members.iter().filter(|it| it.is_present()).count();
    let owner = members.iter_mut().find(|it| it.is_present())?.owner_among(n_members);
    let present = || members.iter().filter(|it| it.is_present());
    let can_read = |member: &&Member| member.presence == Presence::Connected && !member.is_late();
    let answers = |member: &&Member| can_read(member) && !member.is_silent;
    let wanted = owner
        .and_then(|index| present().nth(index))
        .filter(answers)
        .or_else(|| present().find(|it| it.standing() == Standing::Reading))
        .or_else(|| present().find(answers))
        .or_else(|| present().find(can_read));
    wanted.map(|member| member.id)
}

impl Member {
    fn standing(&self) -> Standing {
        self.membership.standing
    }

    fn holds_turn(&self) -> bool {
        self.standing() != Standing::Waiting
    }

    fn is_present(&self) -> bool {
        self.presence != Presence::Cancelled
    }

    fn is_late(&self) -> bool {
        !self.holds_turn() && !self.unacked.is_empty()
    }

    /// Returns its unsettled deliveries within `range`.
    fn held_in(&self, mut range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        std::iter::from_fn(move || {
            while !range.is_empty() {
                let (end, is_held) = self.unacked.leading_run(range.clone());
                let start = std::mem::replace(&mut range.start, end);
                if is_held {
                    return Some(start..end);
                }
            }
            None
        })
    }

    /// Returns the index of the member that should read the stream, if it is a partition.
    fn owner_among(&mut self, n_members: usize) -> Option<usize> {
        let order = self.membership.partition?;
        let sharing = Sharing { order, spread: self.membership.spread, n_members };
        self.owner.take_if(|(known, _)| *known != sharing);
        Some(self.owner.get_or_insert_with(|| (sharing, sharing.owner())).1)
    }

    fn acks(&self) -> bool {
        matches!(self.membership.mode, Mode::Acks { .. })
    }

    fn order(&self) -> (u64, ConsumerId) {
        (self.membership.rank, self.id)
    }

    fn view(&self) -> GroupMember {
        GroupMember {
            consumer: self.id,
            channel: self.channel,
            tag: self.tag.clone(),
            standing: self.standing(),
            is_connected: self.presence != Presence::Suspended,
        }
    }
}
