//! The consumer groups of a stream; see [`membership`](crate::queue::membership).
//!
//! A member that is not waiting *holds* the turn. The turns are derived from the list of members
//! after every change, and each step of a handover has a deadline, so a group always regains an
//! active member.
//!
//! *Invariant:* a member reads only while it is the sole holder, and a turn is given only while
//! there is none. Several holders can resume after a failover; they all yield.

use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::limits::GROUP_HANDOVER_MS;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::settle::{Settle, Settlement};
use crate::queue::effects::Delivery;
use crate::queue::features::stream::LEVEL;
use crate::queue::membership::{MemberNotice, Membership, Mode, Standing};
use crate::queue::tracking::{GroupMember, GroupMembers, Reference, Start};
use crate::queue::{positions, push_seq_ranges};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The groups that have members.
#[derive(Debug, Default)]
pub(in crate::queue) struct ConsumerGroups {
    /// The members of each group, sorted by rank and id.
    by_name: BTreeMap<Reference, Vec<Member>>,
    names: BTreeMap<ConsumerId, Reference>,
    /// The groups that need a review.
    changed: BTreeSet<Reference>,
    handovers: Handovers,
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
    /// The end of its time to take up or give up the turn.
    deadline: Option<Timestamp>,
    /// In [`Mode::Acks`], the offsets that it has yet to settle.
    unacked: RangeSet,
    /// In [`Mode::Acks`], it has processed all offsets below this one but those in `unacked`.
    next: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Connected,
    /// Its node is unreachable. It keeps its place and its turn.
    Suspended,
    /// It stays until its deliveries are settled.
    Cancelled,
}

/// The notices and deadlines that follow from changes of standing.
#[derive(Debug, Default)]
struct Handovers {
    notices: Vec<(ChannelKey, ConsumerId, MemberNotice)>,
    deadlines: BTreeSet<(Timestamp, ConsumerId)>,
}

/// Members.
impl ConsumerGroups {
    pub(in crate::queue) fn has_members(&self, group: &str) -> bool {
        self.by_name.contains_key(group)
    }

    pub(in crate::queue) fn standing(&self, id: ConsumerId) -> Option<Standing> {
        self.member(id).map(Member::standing)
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
        self.remove(spec.id);
        let name = membership.group.clone();
        let standing = membership.standing;
        let mut member = Member {
            id: spec.id,
            channel: spec.channel,
            tag: spec.tag.clone(),
            membership,
            presence: Presence::Connected,
            deadline: None,
            unacked: RangeSet::new(),
            // One that yields may have requeued any message.
            next: if standing == Standing::Reading { next } else { 0 },
        };
        if member.acks() && standing != Standing::Waiting {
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
        self.handovers.notices.retain(|(_, to, _)| *to != id);
        self.changed.insert(name);
    }

    pub(in crate::queue) fn suspend(&mut self, id: ConsumerId) {
        self.change(id, |member, _| {
            if member.presence == Presence::Connected {
                member.presence = Presence::Suspended;
            }
        });
    }

    /// Lets the holder of a turn read from `offset`.
    pub(in crate::queue) fn start(&mut self, id: ConsumerId, offset: u64, now: Timestamp) {
        self.change(id, |member, handovers| {
            member.next = offset;
            handovers.announce(member, MemberNotice::Started { offset }, now);
        });
    }

    /// Ends the turn of a member that was asked to give it up.
    pub(in crate::queue) fn release(&mut self, id: ConsumerId, now: Timestamp) {
        self.change(id, |member, handovers| {
            if member.standing() == Standing::Yielding && !member.acks() {
                handovers.announce(member, MemberNotice::Stopped, now);
            }
        });
    }

    fn member(&self, id: ConsumerId) -> Option<&Member> {
        self.by_name.get(self.names.get(&id)?)?.iter().find(|member| member.id == id)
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

/// The progress of members in [`Mode::Acks`].
impl ConsumerGroups {
    /// Records the deliveries that a consumer must settle, and the offset that it examines next.
    pub(in crate::queue) fn note_read(&mut self, id: ConsumerId, unacked: &[Delivery], next: u64) {
        if self.member(id).is_some_and(|it| it.acks() && it.standing() == Standing::Reading) {
            self.change(id, |member, _| {
                unacked.iter().for_each(|it| member.unacked.insert(positions(it.range())));
                member.next = next;
            });
        }
    }

    /// Applies a settlement, and returns how many of its messages a member held. After a requeue
    /// the member yields, so that the group reads that message again.
    pub(in crate::queue) fn settle(&mut self, settle: &Settle) -> u64 {
        let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
        let apply = |member: &mut Member, handovers: &mut Handovers| {
            let n_held = member.unacked.remove(positions(settle.range));
            if n_held > 0 {
                // A member that makes progress holds nothing up. The review sets a new deadline.
                handovers.clear_deadline(member);
            }
            if is_requeue && n_held > 0 {
                member.next = member.next.min(settle.range.first.index());
                if member.standing() == Standing::Reading {
                    handovers.notify(member, MemberNotice::Deactivate);
                }
            }
            n_held
        };
        settle.consumer.and_then(|id| self.change(id, apply)).unwrap_or(0)
    }

    /// Returns the offset below which a holder of the group has processed everything.
    pub(in crate::queue) fn processed_upto(&self, group: &str) -> Option<u64> {
        let holders = self.by_name.get(group)?.iter().filter(|it| it.acks() && it.holds_turn());
        holders.map(|it| it.unacked.first().map_or(it.next, |first| first.start.min(it.next))).max()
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

/// Turns.
impl ConsumerGroups {
    pub(in crate::queue) fn have_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(in crate::queue) fn pop_changed(&mut self) -> Option<Reference> {
        self.changed.pop_first()
    }

    pub(in crate::queue) fn mark_all_changed(&mut self) {
        self.changed.extend(self.by_name.keys().cloned());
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
            if member.presence == Presence::Cancelled && is_settled {
                gone.push(member.id);
            } else if member.standing() == Standing::Yielding && member.acks() && is_settled {
                self.handovers.announce(member, MemberNotice::Stopped, now);
            } else {
                self.handovers.update_deadline(member, now);
            }
        }
        gone.into_iter().for_each(|id| self.remove(id));
        self.give_turn(group, now)
    }

    fn give_turn(&mut self, group: &str, now: Timestamp) -> Option<(ConsumerId, Start)> {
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
        members.iter().map(move |it| (it.id, is_decided && it.standing() == Standing::Reading))
    }

    /// Returns the earliest deadline of a handover, and the member that it is for.
    pub(in crate::queue) fn next_deadline(&self) -> Option<(Timestamp, ConsumerId)> {
        self.handovers.deadlines.first().copied()
    }

    /// Removes a member's deadline, until the next [decision](Self::decide) sets a new one.
    pub(in crate::queue) fn clear_deadline(&mut self, id: ConsumerId) {
        self.change(id, |member, handovers| handovers.clear_deadline(member));
    }

    /// Takes the notices that the node has yet to send.
    pub(in crate::queue) fn take_notices(&mut self) -> Vec<(ChannelKey, ConsumerId, MemberNotice)> {
        std::mem::take(&mut self.handovers.notices)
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

/// Returns the member that should hold the turn. An unreachable one is not given it.
fn wanted(members: &[Member]) -> Option<ConsumerId> {
    let present = || members.iter().filter(|it| it.presence != Presence::Cancelled);
    let is_connected = |member: &&Member| member.presence == Presence::Connected;
    let partition = present().next()?.membership.partition;
    let owner = partition.and_then(|order| present().nth(order as usize % present().count()));
    let wanted = owner
        .filter(is_connected)
        .or_else(|| present().find(|it| it.standing() == Standing::Reading))
        .or_else(|| present().find(is_connected));
    wanted.map(|member| member.id)
}

impl Member {
    fn standing(&self) -> Standing {
        self.membership.standing
    }

    fn holds_turn(&self) -> bool {
        self.standing() != Standing::Waiting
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

impl Handovers {
    /// Gives a member the standing of a notice, and tells it so.
    fn announce(&mut self, member: &mut Member, notice: MemberNotice, now: Timestamp) {
        self.notify(member, notice);
        self.update_deadline(member, now);
    }

    fn notify(&mut self, member: &mut Member, notice: MemberNotice) {
        member.membership.standing = notice.standing();
        if member.presence == Presence::Connected {
            self.notices.push((member.channel, member.id, notice));
        }
    }

    /// Gives a member a deadline while others wait for it, and none otherwise.
    fn update_deadline(&mut self, member: &mut Member, now: Timestamp) {
        let is_awaited = matches!(member.standing(), Standing::Offered | Standing::Yielding);
        if is_awaited {
            let deadline = *member.deadline.get_or_insert_with(|| now.plus(GROUP_HANDOVER_MS));
            self.deadlines.insert((deadline, member.id));
        } else {
            self.clear_deadline(member);
        }
    }

    fn clear_deadline(&mut self, member: &mut Member) {
        if let Some(deadline) = member.deadline.take() {
            self.deadlines.remove(&(deadline, member.id));
        }
    }
}
