//! A queue's consumers: their prefetch windows and round-robin order. Hot path. This module counts
//! assigned and taken messages but never accesses them.
//!
//! A consumer is *in turn*, that is, in the ring for its priority, once it may be active and has
//! room for a message. The front of the ring has waited longest. A full consumer keeps its place
//! until its turn comes with a message that it cannot accept; in a quorum queue it loses its place
//! at once.

pub(in crate::queue) mod consumer;
mod pace;

use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::Settle;
use crate::queue::delivery::grant::Watch;
use crate::queue::delivery::reader::Reader;
use crate::queue::log::Log;
use crate::queue::ranges::positions;
use crate::queue::storage::paging::HeadNeed;
use crate::time::Timestamp;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub(in crate::queue) use consumer::{Assigned, Consumer};
pub use leveret_model::queue::{ConsumerSpec, HandOver};

/// The maximum number of messages assigned to a consumer and not yet taken. It plays the role of
/// RabbitMQ's check that the channel's writer is not congested. It covers a full read buffer of
/// small messages, so that messages a fast consumer is about to take do not count as ready.
pub const ASSIGN_WINDOW_RECORDS: u32 = 2048;

/// The same limit in body bytes. The last assigned message may exceed it.
pub const ASSIGN_WINDOW_BYTES: u64 = 1024 * 1024;

/// The consumers in turn for one priority: a circular list through [`Consumer::next`], never empty.
#[derive(Debug)]
struct Ring {
    priority: i32,
    /// The key of the consumer that has waited longest.
    front: u32,
}

/// A candidate for single active consumer, with its key last. The least is chosen: highest
/// priority, then not suspended, then oldest.
// rabbitmq: consumers/single active consumer
type Candidate = (Reverse<i32>, bool, u64, u32);

#[derive(Debug, Default)]
pub(in crate::queue) struct Consumers {
    entries: Vec<Option<Consumer>>,
    free: Vec<u32>,
    by_id: BTreeMap<ConsumerId, u32>,
    by_channel: BTreeSet<(ChannelKey, u32)>,
    /// The consumers that are not cancelled, if `single_active`.
    candidates: BTreeSet<Candidate>,
    /// Highest priority first.
    rings: Vec<Ring>,
    /// The keys of the consumers that are [resting](super::resting), with the end of each rest.
    pub(super) rests: BTreeMap<u32, Timestamp>,
    /// The number of turns so far.
    n_turns: u64,
    /// Whether only `active` may be eligible.
    single_active: bool,
    active: Option<u32>,
    /// Whether this is a quorum queue, in which `active` yields to a consumer of higher priority.
    quorum: bool,
    /// Whether `active` is yielding: it gets no more messages, and the next consumer becomes active
    /// once it has settled all of its own.
    is_yielding: bool,
    exclusive: bool,
    /// See [`Queue::assign_in_runs`](crate::Queue::assign_in_runs).
    pub(in crate::queue) assigns_in_runs: bool,
    /// Whether any channel ever had more than one of these consumers.
    share_channels: bool,
    /// The number of consumers that are not cancelled.
    n: u32,
    joined: u64,
    /// `Some` once a consumer in credit mode has had a flow.
    pub(in crate::queue) watch: Option<Box<Watch>>,
}

impl Consumers {
    pub(in crate::queue) fn new(single_active: bool, quorum: bool) -> Self {
        Self { single_active, quorum, ..Self::default() }
    }

    /// Changes the arguments of [`Self::new`]. The caller must have unassigned all messages.
    pub(in crate::queue) fn set_rules(&mut self, single_active: bool, quorum: bool) {
        self.quorum = quorum;
        if single_active == self.single_active {
            return;
        }
        self.single_active = single_active;
        self.active = None;
        self.is_yielding = false;
        self.rests.clear();
        let keys = Vec::from_iter(self.by_id.values().copied());
        self.candidates = keys.iter().filter_map(|key| self.candidate(*key)).collect();
        keys.iter().for_each(|key| self.remove_from_ring(*key));
        self.activate_next();
        keys.iter().for_each(|key| self.add_to_ring(*key));
    }

    /// Returns the number of consumers that are not cancelled.
    pub(in crate::queue) fn len(&self) -> u32 {
        self.n
    }

    /// Returns the number of consumers, including cancelled ones.
    pub(in crate::queue) fn n_with_cancelled(&self) -> u32 {
        self.by_id.len() as u32
    }

    /// Whether there are no consumers at all, not even cancelled ones.
    pub(in crate::queue) fn is_vacant(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(in crate::queue) fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    /// Whether two consumers may be on the same channel.
    pub(in crate::queue) fn share_channels(&self) -> bool {
        self.share_channels
    }

    /// Returns the consumers on a channel, including cancelled ones.
    pub(in crate::queue) fn on_channel(
        &self,
        channel: ChannelKey,
    ) -> impl Iterator<Item = &Consumer> {
        let on_it = self.by_channel.range((channel, 0)..=(channel, u32::MAX));
        on_it.filter_map(|(_, key)| self.get(*key))
    }

    pub(in crate::queue) fn key(&self, id: ConsumerId) -> Option<u32> {
        self.by_id.get(&id).copied()
    }

    pub(in crate::queue) fn get(&self, key: u32) -> Option<&Consumer> {
        self.entries.get(key as usize)?.as_ref()
    }

    pub(in crate::queue) fn find(&self, id: ConsumerId) -> Option<&Consumer> {
        self.get(self.key(id)?)
    }

    /// Returns a consumer unless it is cancelled.
    pub(in crate::queue) fn running(&self, id: ConsumerId) -> Option<&Consumer> {
        self.find(id).filter(|consumer| !consumer.cancelled)
    }

    /// Returns the keys of the consumers that are not cancelled, oldest first.
    pub(in crate::queue) fn keys(&self) -> Vec<u32> {
        self.iter().filter_map(|(it, _)| self.key(it.spec.id)).collect()
    }

    pub(in crate::queue) fn find_mut(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.get_mut(self.key(id)?)
    }

    pub(in crate::queue) fn get_mut(&mut self, key: u32) -> Option<&mut Consumer> {
        self.entries.get_mut(key as usize)?.as_mut()
    }

    /// Adds a consumer, and puts it in turn if it is eligible.
    pub(in crate::queue) fn add(&mut self, spec: ConsumerSpec, reader: Reader) {
        let id = spec.id;
        let exclusive = spec.exclusive;
        let mut consumer = Consumer::new(spec, self.joined, reader);
        consumer.turn = self.n_turns;
        self.joined += 1;
        self.n += 1;
        self.exclusive |= exclusive;
        let channel = consumer.spec.channel;
        let shares = self.on_channel(channel).next().is_some();
        self.share_channels |= shares;
        let key = self.store(consumer);
        self.by_channel.insert((channel, key));
        self.by_id.entry(id).or_insert(key);
        self.candidates.extend(self.candidate(key));
        match self.active {
            None if self.single_active => self.active = Some(key),
            Some(active) if self.quorum && self.ranks_above(key, active) => {
                self.remove_from_ring(active);
                self.is_yielding = true;
            }
            _ => {}
        }
        self.add_to_ring(key);
    }

    /// Returns a consumer's entry in `candidates`, if it needs one.
    fn candidate(&self, key: u32) -> Option<Candidate> {
        let consumer =
            self.get(key).filter(|consumer| self.single_active && !consumer.cancelled)?;
        Some((Reverse(consumer.spec.priority), consumer.suspended, consumer.order, key))
    }

    fn remove_candidate(&mut self, key: u32) {
        if let Some(candidate) = self.candidate(key) {
            self.candidates.remove(&candidate);
        }
    }

    fn ranks_above(&self, key: u32, other: u32) -> bool {
        let priority = |key| self.get(key).map(|consumer| consumer.spec.priority);
        priority(key) > priority(other)
    }

    fn store(&mut self, consumer: Consumer) -> u32 {
        if let Some(key) = self.free.pop() {
            self.entries[key as usize] = Some(consumer);
            return key;
        }
        if self.entries.is_empty() {
            // Most queues have one consumer, and a push would reserve four.
            self.entries.reserve_exact(1);
        }
        self.entries.push(Some(consumer));
        // A node has fewer consumers than 2^32.
        (self.entries.len() - 1) as u32
    }

    /// Returns whether a consumer is that of a shovel or federation link.
    pub(in crate::queue) fn is_link(&self, id: ConsumerId) -> bool {
        self.find(id).is_some_and(|it| crate::link::is_consumer(&it.spec.arguments))
    }

    /// Cancels a consumer, and returns `false` if it was cancelled already. The caller must
    /// unassign its messages.
    pub(in crate::queue) fn leave(&mut self, key: u32, hand_over: HandOver) -> bool {
        self.remove_from_ring(key);
        self.remove_candidate(key);
        self.rests.remove(&key);
        let Some(consumer) = self.get_mut(key).filter(|consumer| !consumer.cancelled) else {
            return false;
        };
        consumer.cancelled = true;
        let was_exclusive = consumer.spec.exclusive;
        let stays_active = hand_over == HandOver::WhenSettled && consumer.unacked > 0;
        self.n -= 1;
        self.exclusive &= !was_exclusive;
        if self.active == Some(key) && !stays_active {
            self.activate_next();
        }
        true
    }

    /// Selects the next single active consumer. One that is cut off yields to any other that comes.
    fn activate_next(&mut self) {
        let mut keys = self.candidates.iter().map(|(.., key)| *key);
        let served = keys.clone().find(|key| !self.get(*key).is_some_and(Consumer::is_cut_off));
        self.active = served.or_else(|| keys.next());
        self.is_yielding = self.active != served;
        if let Some(key) = served {
            self.add_to_ring(key);
        }
    }

    /// Takes a consumer out of turn. A single active one yields once its messages are settled.
    pub(super) fn make_way(&mut self, key: u32) {
        self.remove_from_ring(key);
        self.is_yielding |= self.active == Some(key);
    }

    /// Suspends or resumes a consumer. The caller must unassign its messages.
    pub(in crate::queue) fn set_suspended(&mut self, key: u32, suspended: bool) {
        self.remove_candidate(key);
        let Some(consumer) = self.get_mut(key) else { return };
        (consumer.suspended, consumer.awake) = (suspended, false);
        consumer.note_asked();
        self.candidates.extend(self.candidate(key));
        if suspended { self.remove_from_ring(key) } else { self.add_to_ring(key) }
    }

    /// Rests a consumer, unless it is cancelled. The caller must unassign its messages.
    pub(super) fn start_rest(&mut self, key: u32, until: Timestamp) {
        if self.get(key).is_some_and(|consumer| !consumer.cancelled) {
            self.rests.insert(key, until);
            self.remove_from_ring(key);
        }
    }

    /// Counts `n` messages that a consumer took before a failover as unacknowledged.
    pub(super) fn adopt(&mut self, key: u32, n: u32) {
        let Some(consumer) = self.get_mut(key) else { return };
        consumer.unacked += n;
        if let Some(credit) = &consumer.spec.channel_credit {
            credit.force_take(n);
        }
    }

    /// Makes a consumer the single active one again, unless its successor holds messages.
    pub(super) fn reactivate(&mut self, key: u32) {
        if let Some(consumer) = self.get_mut(key) {
            consumer.was_served = true;
        }
        let is_idle = |other: &u32| self.get(*other).is_some_and(|it| it.unacked() == 0);
        let Some(successor) = self.active.filter(|active| *active != key).filter(is_idle) else {
            return;
        };
        self.remove_from_ring(successor);
        self.active = Some(key);
        let is_outranked = |(.., best): &Candidate| self.ranks_above(*best, key);
        self.is_yielding = self.quorum && self.candidates.first().is_some_and(is_outranked);
        self.add_to_ring(key);
    }

    /// Removes a cancelled consumer once it has no outstanding messages.
    pub(in crate::queue) fn forget_if_done(&mut self, key: u32) {
        let Some(consumer) = self.get(key).filter(|consumer| consumer.cancelled) else { return };
        if consumer.unacked > 0 || consumer.has_assigned() {
            return;
        }
        let id = consumer.spec.id;
        let channel = consumer.spec.channel;
        self.entries[key as usize] = None;
        self.by_channel.remove(&(channel, key));
        self.free.push(key);
        self.by_id.remove(&id);
    }

    /// Appends a consumer to its ring if it is eligible and not yet in it.
    pub(in crate::queue) fn add_to_ring(&mut self, key: u32) {
        if self.is_yielding {
            let active = self.active.and_then(|active| self.get(active));
            if active.is_none_or(|active| active.unacked == 0 && !active.has_assigned()) {
                self.activate_next();
            }
            return;
        }
        let may_be_active = self.may_be_served(key) && !self.rests.contains_key(&key);
        let Some(consumer) = self.get_mut(key) else { return };
        let is_served = may_be_active && !consumer.cancelled && !consumer.suspended;
        if consumer.in_ring || !is_served || consumer.room() == 0 {
            return;
        }
        consumer.in_ring = true;
        let priority = consumer.spec.priority;
        let at = self.rings.partition_point(|ring| ring.priority > priority);
        match self.rings.get(at).filter(|ring| ring.priority == priority) {
            Some(&Ring { front, .. }) => {
                let back = self.get(front).map_or(front, |front| front.previous);
                self.link(back, key);
                self.link(key, front);
            }
            None => {
                self.link(key, key);
                self.rings.insert(at, Ring { priority, front: key });
            }
        }
    }

    /// Makes `next` follow `previous` in their ring.
    fn link(&mut self, previous: u32, next: u32) {
        if let Some(consumer) = self.get_mut(previous) {
            consumer.next = next;
        }
        if let Some(consumer) = self.get_mut(next) {
            consumer.previous = previous;
        }
    }

    /// Puts the consumers that have waited longer for the shared credit of this consumer's channel
    /// back in turn, before it settles messages. It would otherwise reuse all the credit it frees.
    #[inline]
    pub(in crate::queue) fn readmit_longer_waiting(&mut self, key: u32) {
        if !self.share_channels {
            return;
        }
        let Some(settling) = self.get(key) else { return };
        if settling.spec.channel_credit.as_ref().is_none_or(|credit| credit.limit() == 0) {
            return;
        }
        let rank = |consumer: &Consumer| (consumer.turn, consumer.order);
        let mut waiting: SmallVec<[_; 4]> = self
            .on_channel(settling.spec.channel)
            .filter(|other| !other.in_ring && rank(other) < rank(settling))
            .filter_map(|other| Some((rank(other), self.key(other.spec.id)?)))
            .collect();
        waiting.sort_unstable();
        waiting.into_iter().for_each(|(_, other)| self.add_to_ring(other));
    }

    /// Removes a consumer from its ring.
    pub(in crate::queue) fn remove_from_ring(&mut self, key: u32) {
        let Some(consumer) = self.get_mut(key).filter(|consumer| consumer.in_ring) else { return };
        consumer.in_ring = false;
        let priority = consumer.spec.priority;
        let previous = consumer.previous;
        let next = consumer.next;
        let at = self.rings.partition_point(|ring| ring.priority > priority);
        if next == key {
            self.rings.remove(at);
            return;
        }
        self.link(previous, next);
        if self.rings[at].front == key {
            self.rings[at].front = next;
        }
    }

    /// Returns the consumer in turn, if it is the only one in the highest ring.
    pub(in crate::queue) fn sole_in_turn(&mut self) -> Option<&mut Consumer> {
        let key = self.rings.first()?.front;
        self.get_mut(key).filter(|consumer| consumer.next == key)
    }

    /// Whether the highest ring has more than one consumer.
    pub(super) fn several_in_turn(&self) -> bool {
        let Some(&Ring { front, .. }) = self.rings.first() else { return false };
        self.get(front).is_some_and(|consumer| consumer.next != front)
    }

    /// Whether any consumer is in turn.
    pub(in crate::queue) fn any_in_turn(&self) -> bool {
        !self.rings.is_empty()
    }

    /// Returns the consumers that could accept a message now.
    pub(in crate::queue) fn eligible(&self) -> impl Iterator<Item = &Consumer> {
        let in_turn = self.rings.iter().flat_map(move |ring| {
            std::iter::successors(self.get(ring.front), move |consumer| {
                if consumer.next == ring.front { None } else { self.get(consumer.next) }
            })
        });
        in_turn.filter(|consumer| consumer.room() > 0)
    }

    pub(in crate::queue) fn any_eligible(&self) -> bool {
        self.eligible().next().is_some()
    }

    /// Returns how soon a consumer may ask for the next messages.
    pub(in crate::queue) fn head_need(&self) -> HeadNeed {
        if self.all().any(|consumer| consumer.room() > 0) { HeadNeed::Now } else { HeadNeed::Later }
    }

    /// Calls `serve` for the next consumer in turn; `serve` returns whether the channel refused it
    /// credit. The consumer then moves to the back of its ring, or leaves the ring if it was
    /// refused or was already full.
    pub(in crate::queue) fn serve_next(&mut self, serve: impl FnOnce(&mut Consumer) -> bool) {
        let Some(ring) = self.rings.first_mut() else { return };
        let key = ring.front;
        let Some(consumer) = self.entries.get_mut(key as usize).and_then(Option::as_mut) else {
            return;
        };
        self.n_turns += 1;
        let last_turn = consumer.turn;
        let had = consumer.assigned_n;
        consumer.turn = self.n_turns;
        let leaves_ring = consumer.room() == 0 || serve(consumer);
        if consumer.assigned_n == had {
            consumer.turn = last_turn;
        }
        if leaves_ring || self.quorum && consumer.room() == 0 {
            self.remove_from_ring(key);
        } else {
            ring.front = consumer.next;
        }
    }

    /// Returns the positions that are assigned and not yet taken, with their priority.
    pub(in crate::queue) fn assigned_ranges(&self) -> Vec<(u8, Range<u64>)> {
        let assigned = self.iter().flat_map(|(consumer, _)| &consumer.assigned);
        assigned.map(|assigned| (assigned.first.level(), positions(*assigned))).collect()
    }

    /// Whether any of these messages is assigned and not yet taken.
    pub(in crate::queue) fn is_assigned_any(&self, range: SeqRange) -> bool {
        let overlaps = |assigned: &Assigned| {
            let assigned = SeqRange::from(*assigned);
            assigned.first < range.end() && range.first < assigned.end()
        };
        self.entries.iter().flatten().any(|consumer| consumer.assigned.iter().any(overlaps))
    }

    /// Returns the consumers that are not cancelled, oldest first, each with whether it may be
    /// served.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = (&Consumer, bool)> {
        let mut all: Vec<_> = self
            .by_id
            .values()
            .filter_map(|key| Some((self.get(*key)?, *key)))
            .filter(|(consumer, _)| !consumer.cancelled)
            .collect();
        all.sort_by_key(|(consumer, _)| consumer.order);
        all.into_iter().map(|(consumer, key)| (consumer, self.may_be_served(key)))
    }

    /// Returns the single active consumer, if the queue has one.
    pub(in crate::queue) fn active(&self) -> Option<ConsumerId> {
        Some(self.get(self.active?)?.spec.id)
    }

    /// Whether some of the queue's `n_unacked` messages belong to a predecessor of the single
    /// active consumer. Another consumer may hold them, or a client that the queue knows by a
    /// claim. Once the active one is served, the claims of its node may be its own.
    pub(in crate::queue) fn awaits_predecessor(
        &self,
        n_unacked: u64,
        has_foreign_claims: impl FnOnce(ConsumerId) -> bool,
    ) -> bool {
        let Some(active) = self.active.and_then(|key| self.get(key)) else { return false };
        let may_have_predecessor =
            self.n_with_cancelled() > 1 || !active.was_served || has_foreign_claims(active.spec.id);
        may_have_predecessor && n_unacked > u64::from(active.unacked())
    }

    pub(in crate::queue) fn may_be_served(&self, key: u32) -> bool {
        !self.single_active || self.active == Some(key)
    }

    /// Returns the shared credit held by all consumers, including cancelled ones, to their
    /// channels.
    pub(in crate::queue) fn give_all_credit_back(&self) {
        for consumer in self.entries.iter().flatten() {
            consumer.give_credit_back(consumer.unacked());
        }
    }

    /// Records that `n` messages taken by a consumer were settled.
    pub(in crate::queue) fn note_settled(&mut self, key: u32, n: u32) {
        let Some(consumer) = self.get_mut(key) else { return };
        consumer.note_settled(n);
        let is_done = consumer.unacked == 0;
        if consumer.cancelled {
            if is_done && self.active == Some(key) {
                self.activate_next();
            }
            self.forget_if_done(key);
        } else {
            self.add_to_ring(key);
        }
    }

    /// Resets the unacknowledged count of every consumer but those in `except`, including cancelled
    /// ones, because their messages are ready again.
    pub(in crate::queue) fn clear_unacked(&mut self, except: &BTreeSet<ConsumerId>) {
        for key in 0..self.entries.len() as u32 {
            let consumer = self.get(key).filter(|it| !except.contains(&it.spec.id));
            let has = consumer.map_or(0, |consumer| consumer.unacked);
            if has > 0 {
                self.note_settled(key, has);
            }
        }
    }

    pub(in crate::queue) fn set_awake(&mut self, key: u32, awake: bool) {
        if let Some(consumer) = self.get_mut(key) {
            consumer.set_awake(awake);
        }
    }

    /// Returns all consumers, including cancelled ones, in no particular order.
    pub(in crate::queue) fn all(&self) -> impl Iterator<Item = &Consumer> {
        self.entries.iter().flatten()
    }

    /// Like [`Self::all`], but mutable.
    pub(in crate::queue) fn all_mut(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.entries.iter_mut().flatten()
    }
}

/// Records a requeue, to find the messages that keep coming back.
#[cold]
pub(super) fn sample_requeue(
    log: &mut Log,
    consumers: Option<&Consumers>,
    settle: &Settle,
    now: Timestamp,
) {
    let by = consumers.zip(settle.consumer).and_then(|(all, id)| all.find(id));
    let by = by.map(|consumer| &consumer.spec);
    log.discards.troubles_mut().note_requeue(settle.range, by, &log.messages, now);
}
