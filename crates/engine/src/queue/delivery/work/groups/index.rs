//! The groups of the messages near a queue's head. Hot path. It knows positions, groups and sizes,
//! but no message contents.
//!
//! An indexed message is *waiting*, *deliverable* or *outstanding*. The last two are *active*, and
//! so is a settled message until its removal is durable.
//!
//! *Invariant:* every group has an active message. A deliverable message is the only active one of
//! its group, and precedes all that wait in it.

use super::key::GroupKey;
use crate::ids::{Seq, SeqRange};
use crate::limits::{GROUP_LOOK_AHEAD_BYTES, GROUP_LOOK_AHEAD_MESSAGES};
use crate::queue::stats::Amount;
use crate::queue::storage::ops::OpIndex;
use crate::seq::RangeSet;
use foldhash::HashMap;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::ops::Range;

/// The capacity that the tables of an empty index may retain.
const IDLE_CAPACITY: usize = 1024;

/// A position with its priority inverted, so that ranks ascend in delivery order.
pub(super) type Rank = u64;

const PRIORITY_BITS: u64 = u64::MAX << Seq::INDEX_BITS;

pub(super) fn rank_of(position: Seq) -> Rank {
    position.0 ^ PRIORITY_BITS
}

pub(super) fn position_of(rank: Rank) -> Seq {
    Seq(rank ^ PRIORITY_BITS)
}

pub(super) fn ranks_of(range: SeqRange) -> Range<Rank> {
    let first = rank_of(range.first);
    first..first + u64::from(range.n)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    group: GroupKey,
    bytes: u32,
    is_waiting: bool,
}

impl Message {
    pub(super) fn new(group: GroupKey, bytes: usize) -> Self {
        Self { group, bytes: u32::try_from(bytes).unwrap_or(u32::MAX), is_waiting: false }
    }

    fn amount(self) -> Amount {
        Amount { n: 1, bytes: self.bytes.into() }
    }
}

#[derive(Debug, Default)]
struct Group {
    /// More than one only if messages were delivered before the header was set.
    n_active: u32,
    /// The message that became deliverable last.
    lead: Rank,
    /// In delivery order.
    waiting: VecDeque<Rank>,
}

#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    messages: HashMap<Rank, Message>,
    groups: HashMap<GroupKey, Group>,
    deliverable: RangeSet,
    waiting: Amount,
    /// The groups of settled messages, with the ops that removed those messages, oldest first.
    settling: VecDeque<(OpIndex, GroupKey)>,
}

impl GroupIndex {
    /// Returns the first run of deliverable messages.
    pub(super) fn first_deliverable(&self) -> Option<Range<Rank>> {
        self.deliverable.first()
    }

    /// Returns the messages that wait behind others of their groups.
    pub(super) fn waiting(&self) -> Amount {
        self.waiting
    }

    /// Whether the look-ahead is used up.
    pub(super) fn is_full(&self) -> bool {
        self.waiting.n >= GROUP_LOOK_AHEAD_MESSAGES || self.waiting.bytes >= GROUP_LOOK_AHEAD_BYTES
    }

    /// Returns the number of groups in which messages wait. Visits every group.
    pub(super) fn n_blocked_groups(&self) -> u64 {
        self.groups.values().filter(|group| !group.waiting.is_empty()).count() as u64
    }

    /// Returns the oldest op for whose durability a group waits.
    pub(super) fn first_settling(&self) -> Option<OpIndex> {
        self.settling.front().map(|(op, _)| *op)
    }

    /// Adds consecutive ready messages until the look-ahead is used up. Returns the rank after the
    /// last one added.
    pub(super) fn add_ready(&mut self, first: Rank, all: impl Iterator<Item = Message>) -> Rank {
        let mut run = first..first;
        for message in all {
            let rank = run.end;
            self.messages.insert(rank, message);
            if let Entry::Vacant(free) = self.groups.entry(message.group) {
                free.insert(Group { n_active: 1, lead: rank, waiting: VecDeque::new() });
                run.end += 1;
                continue;
            }
            self.deliverable.insert(std::mem::replace(&mut run, rank + 1..rank + 1));
            self.enqueue(rank, message.group);
            if self.is_full() {
                break;
            }
        }
        self.deliverable.insert(run.clone());
        run.end
    }

    /// Adds an outstanding message.
    pub(super) fn add_outstanding(&mut self, rank: Rank, message: Message) {
        let known = self.messages.insert(rank, message);
        debug_assert!(known.is_none(), "a message is indexed once");
        self.groups.entry(message.group).or_default().n_active += 1;
        self.demote_lead(message.group);
    }

    /// Makes messages outstanding. Those that are not indexed are added to `unknown`.
    pub(super) fn withhold(&mut self, ranks: Range<Rank>, unknown: &mut RangeSet) {
        if self.deliverable.leading_run(ranks.clone()) == (ranks.end, true) {
            self.deliverable.remove(ranks);
            return;
        }
        for rank in ranks {
            match self.messages.get(&rank).copied() {
                None => unknown.insert(rank..rank + 1),
                Some(message) if message.is_waiting => {
                    self.stop_waiting(rank, message);
                    self.messages.remove(&rank);
                    self.add_outstanding(rank, Message { is_waiting: false, ..message });
                }
                Some(_) => _ = self.deliverable.remove(rank..rank + 1),
            }
        }
    }

    /// Makes outstanding messages ready again. Those from `unscanned` on leave the index instead,
    /// because earlier messages of their groups may be missing from it.
    pub(super) fn release(&mut self, ranks: Range<Rank>, unscanned: Rank) {
        for rank in ranks {
            let Some(Message { group, is_waiting, .. }) = self.messages.get(&rank).copied() else {
                debug_assert!(rank >= unscanned, "a scanned message is indexed");
                continue;
            };
            debug_assert!(!is_waiting && !self.deliverable.contains(rank), "it was outstanding");
            if rank < unscanned {
                self.start_waiting(rank);
            } else {
                self.messages.remove(&rank);
            }
            self.deactivate(group);
        }
    }

    /// Removes messages in any state. With `until`, the groups of the outstanding ones stay blocked
    /// until that op is durable.
    pub(super) fn remove(&mut self, ranks: Range<Rank>, until: Option<OpIndex>) {
        if ranks.end - ranks.start <= self.messages.len() as u64 {
            ranks.for_each(|rank| self.remove_one(rank, until));
        } else {
            let indexed = self.messages.keys().copied().filter(|rank| ranks.contains(rank));
            let mut indexed: Vec<_> = indexed.collect();
            indexed.sort_unstable();
            indexed.into_iter().for_each(|rank| self.remove_one(rank, until));
        }
        self.shrink_if_idle();
    }

    fn remove_one(&mut self, rank: Rank, until: Option<OpIndex>) {
        let Some(message) = self.messages.remove(&rank) else { return };
        if message.is_waiting {
            return self.stop_waiting(rank, message);
        }
        let was_outstanding = self.deliverable.remove(rank..rank + 1) == 0;
        match until {
            Some(op) if was_outstanding => self.settling.push_back((op, message.group)),
            _ => self.deactivate(message.group),
        }
    }

    /// Frees the groups whose settlements are among the ops up to `upto`.
    pub(super) fn mark_durable(&mut self, upto: OpIndex) {
        while let Some((_, group)) = self.settling.pop_front_if(|(op, _)| *op <= upto) {
            self.deactivate(group);
        }
        self.shrink_if_idle();
    }

    /// Returns the approximate memory use in bytes.
    pub(super) fn memory(&self) -> usize {
        self.messages.capacity() * size_of::<(Rank, Message)>()
            + self.groups.capacity() * size_of::<(GroupKey, Group)>()
            + self.settling.capacity() * size_of::<(OpIndex, GroupKey)>()
            + self.waiting.n as usize * size_of::<Rank>()
    }

    /// Adds a new message to a group that has others. It displaces a deliverable message of lower
    /// priority.
    fn enqueue(&mut self, rank: Rank, key: GroupKey) {
        if self.start_waiting(rank).lead > rank {
            self.group(key).n_active += 1;
            self.demote_lead(key);
            self.deactivate(key);
        }
    }

    /// Makes a group's deliverable message wait, if it has one. The group has another active one.
    fn demote_lead(&mut self, key: GroupKey) {
        let lead = self.group(key).lead;
        if self.messages.get(&lead).is_some_and(|message| message.group == key)
            && self.deliverable.remove(lead..lead + 1) > 0
        {
            self.start_waiting(lead).n_active -= 1;
        }
    }

    /// Counts one active message less. Without any, the first waiting message becomes deliverable
    /// or the group ends.
    fn deactivate(&mut self, key: GroupKey) {
        let Entry::Occupied(mut entry) = self.groups.entry(key) else {
            unreachable!("an active message has a group");
        };
        let group = entry.get_mut();
        group.n_active -= 1;
        if group.n_active > 0 {
            return;
        }
        let Some(next) = group.waiting.pop_front() else {
            entry.remove();
            return;
        };
        (group.n_active, group.lead) = (1, next);
        let Some(message) = self.messages.get_mut(&next) else {
            unreachable!("a waiting message is indexed");
        };
        message.is_waiting = false;
        self.waiting -= message.amount();
        self.deliverable.insert(next..next + 1);
    }

    /// Adds an indexed message to those that wait in its group, and returns the group.
    fn start_waiting(&mut self, rank: Rank) -> &mut Group {
        let Some(message) = self.messages.get_mut(&rank) else {
            unreachable!("only an indexed message waits");
        };
        message.is_waiting = true;
        self.waiting += message.amount();
        let key = message.group;
        let group = self.group(key);
        if group.waiting.back().is_none_or(|last| *last < rank) {
            group.waiting.push_back(rank);
        } else {
            group.waiting.insert(group.waiting.partition_point(|other| *other < rank), rank);
        }
        group
    }

    fn stop_waiting(&mut self, rank: Rank, message: Message) {
        self.waiting -= message.amount();
        let waiting = &mut self.group(message.group).waiting;
        let removed = waiting.remove(waiting.partition_point(|other| *other < rank));
        debug_assert_eq!(removed, Some(rank), "a waiting message is in its group");
    }

    fn group(&mut self, key: GroupKey) -> &mut Group {
        let Some(group) = self.groups.get_mut(&key) else {
            unreachable!("an indexed message has a group");
        };
        group
    }

    fn shrink_if_idle(&mut self) {
        if self.groups.is_empty() {
            debug_assert!(self.messages.is_empty() && self.deliverable.is_empty());
            self.messages.shrink_to(IDLE_CAPACITY);
            self.groups.shrink_to(IDLE_CAPACITY);
            self.settling.shrink_to(IDLE_CAPACITY);
        }
    }
}
