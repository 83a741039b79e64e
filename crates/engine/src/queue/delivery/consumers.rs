//! The consumers of a queue: who may be handed how much, and whose turn it is. Hot path.
//! It counts what was assigned and taken; it does not know where messages are.
//!
//! A consumer is *in turn*, that is in its priority's ring, once it may be active and has room for a message. The one
//! at the front has waited longest. One that is full keeps its place until its turn comes and there is a message that it
//! cannot take; in a quorum queue it loses it at once.

use crate::ids::{ChannelKey, ConsumerId, Seq, SeqRange};
use crate::queue::ConsumerView;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::effects::Effects;
use crate::queue::features::stream::{Reader, StreamRead};
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;

/// How many messages may be assigned to a consumer and not yet taken. It stands for RabbitMQ's
/// "the channel's writer is not congested": enough for a full read buffer of small messages, so
/// that what a quick consumer is about to take does not count as ready.
pub const ASSIGN_WINDOW_RECORDS: u32 = 2048;

/// Likewise in bytes of bodies; the last message may exceed it.
pub const ASSIGN_WINDOW_BYTES: u64 = 1024 * 1024;

/// From this prefetch on a consumer does not take all of it at once.
const BURST_PREFETCH_MIN: u32 = 256;

/// What `basic.consume` asks for.
#[derive(Clone, Debug)]
pub struct ConsumerSpec {
    /// The consumer.
    pub id: ConsumerId,
    /// The channel it lives on.
    pub channel: ChannelKey,
    /// The consumer tag.
    pub tag: Arc<str>,
    /// Whether deliveries are done without acknowledgement.
    pub no_ack: bool,
    /// Whether it wants to be the only one.
    pub exclusive: bool,
    /// How many unacknowledged messages it may have; 0 is no limit.
    pub prefetch: u16,
    /// `x-priority`: the highest eligible ones are served first.
    pub priority: i32,
    /// The limit it shares with the other consumers of its channel.
    pub channel_credit: Option<Arc<ChannelCredit>>,
    /// How it reads, if the queue is a stream.
    pub read: StreamRead,
    /// The arguments, to be shown.
    pub arguments: Table,
    /// Who consumes, to be shown.
    pub user: Arc<str>,
}

/// When the next single active consumer begins after one that leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandOver {
    /// At once: what the one that leaves has stays with its channel.
    AtOnce,
    /// When everything that it has is settled: its channel is gone and gives it back now, and the next one is to have it in
    /// order.
    WhenSettled,
}

/// `n` messages from `first` on that a consumer has not taken yet.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Assigned {
    pub(in crate::queue) first: Seq,
    pub(in crate::queue) n: u32,
    /// In which turn it was assigned the first of them.
    pub(in crate::queue) turn: u64,
}

#[derive(Debug)]
pub(in crate::queue) struct Consumer {
    pub(in crate::queue) spec: ConsumerSpec,
    pub(in crate::queue) assigned: VecDeque<Assigned>,
    assigned_n: u32,
    assigned_bytes: u64,
    /// Its last turn.
    turn: u64,
    /// Taken and not settled.
    unacked: u32,
    /// Whether it is in its ring.
    in_ring: bool,
    /// Whether its connection knows that there is something to take.
    awake: bool,
    /// Cancelled; kept until what it has unacknowledged is settled, for the channel's credit.
    cancelled: bool,
    /// Its node is unreachable, so it is not served.
    suspended: bool,
    /// The how-manieth consumer of the queue it was.
    order: u64,
    /// How far it has read, if the queue is a stream: then nothing is ever assigned to it.
    pub(in crate::queue) reader: Reader,
}

impl Consumer {
    fn new(spec: ConsumerSpec, order: u64, reader: Reader) -> Self {
        Self {
            spec,
            assigned: VecDeque::new(),
            assigned_n: 0,
            assigned_bytes: 0,
            turn: 0,
            unacked: 0,
            in_ring: false,
            awake: false,
            cancelled: false,
            suspended: false,
            order,
            reader,
        }
    }

    /// As others see it; `active` says whether it may be served.
    pub(in crate::queue) fn view(&self, active: bool) -> ConsumerView<'_> {
        ConsumerView { spec: &self.spec, active, unacked: self.unacked() }
    }

    /// How many more messages it may be assigned, the channel's credit aside.
    pub(in crate::queue) fn room(&self) -> u32 {
        if self.assigned_bytes >= ASSIGN_WINDOW_BYTES {
            return 0;
        }
        let window = ASSIGN_WINDOW_RECORDS - self.assigned_n.min(ASSIGN_WINDOW_RECORDS);
        if self.spec.no_ack || self.spec.prefetch == 0 {
            return window;
        }
        let out = self.assigned_n + self.unacked;
        window.min(u32::from(self.spec.prefetch).saturating_sub(out))
    }

    /// How many messages it takes at once, if that is limited: with a large prefetch half of it, so that broker and client
    /// work at the same time and not in turn, one of them waiting for the deliveries, then the other for the acks.
    pub(super) fn burst(&self) -> Option<u32> {
        let prefetch = u32::from(self.spec.prefetch);
        (!self.spec.no_ack && prefetch >= BURST_PREFETCH_MIN).then_some(prefetch / 2)
    }

    /// How many more bytes it may be assigned; the last message may exceed it.
    pub(in crate::queue) fn byte_room(&self) -> u64 {
        ASSIGN_WINDOW_BYTES.saturating_sub(self.assigned_bytes)
    }

    /// Asks the channel's shared credit for `n` messages.
    pub(in crate::queue) fn take_credit(&self, n: u32) -> u32 {
        match &self.spec.channel_credit {
            Some(credit) if !self.spec.no_ack => credit.try_take(self.spec.id, n),
            _ => n,
        }
    }

    /// Takes part in the channel's shared credit from now on.
    pub(in crate::queue) fn share(&mut self, credit: Arc<ChannelCredit>) {
        if self.spec.channel_credit.is_none() {
            if !self.spec.no_ack {
                credit.force_take(self.unacked());
            }
            self.spec.channel_credit = Some(credit);
        }
    }

    pub(super) fn give_credit_back(&self, n: u32) {
        if let Some(credit) = &self.spec.channel_credit
            && !self.spec.no_ack
        {
            credit.give_back(n);
        }
    }

    /// Notes an assignment, and tells the connection if it does not know of one yet.
    pub(in crate::queue) fn assign(&mut self, first: Seq, n: u32, bytes: u64, fx: &mut Effects) {
        self.assigned_n += n;
        self.assigned_bytes += bytes;
        match self.assigned.back_mut() {
            Some(last) if last.first.plus(u64::from(last.n)) == first => last.n += n,
            _ => self.assigned.push_back(Assigned { first, n, turn: self.turn }),
        }
        self.wake(fx);
    }

    /// Tells its connection that there is something to take, unless it knows.
    pub(in crate::queue) fn wake(&mut self, fx: &mut Effects) {
        if !self.awake {
            self.awake = true;
            fx.wake.push((self.spec.channel.connection, self.spec.id));
        }
    }

    pub(in crate::queue) fn set_awake(&mut self, awake: bool) {
        self.awake = awake;
    }

    pub(in crate::queue) fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    /// Whether it has room and does not know of anything to read.
    pub(in crate::queue) fn is_idle_reader(&self) -> bool {
        !self.awake && !self.cancelled && self.room() > 0
    }

    /// Notes that it read `n` messages of a stream.
    pub(in crate::queue) fn note_read(&mut self, n: u32) {
        self.unacked += n;
    }

    /// Notes that `n` of the first assigned range were taken.
    pub(in crate::queue) fn note_taken(&mut self, n: u32, bytes: u64) {
        self.assigned_n -= n;
        self.assigned_bytes -= bytes;
        if !self.spec.no_ack {
            self.unacked += n;
        }
        if let Some(front) = self.assigned.front_mut() {
            front.first = front.first.plus(u64::from(n));
            front.n -= n;
            if front.n == 0 {
                self.assigned.pop_front();
            }
        }
    }

    /// Notes that `n` taken messages were settled. A client that has one twice, since two nodes led the queue, may settle
    /// more than it took here.
    pub(in crate::queue) fn note_settled(&mut self, n: u32) {
        let n = n.min(self.unacked);
        self.unacked -= n;
        self.give_credit_back(n);
    }

    /// How many messages are on their way to it.
    pub(in crate::queue) fn assigned(&self) -> u32 {
        self.assigned_n
    }

    pub(super) fn has_assigned(&self) -> bool {
        !self.assigned.is_empty()
    }

    /// Takes out all that is assigned and gives its credit back.
    pub(in crate::queue) fn drain_assigned(&mut self) -> VecDeque<Assigned> {
        self.give_credit_back(self.assigned_n);
        self.assigned_n = 0;
        self.assigned_bytes = 0;
        std::mem::take(&mut self.assigned)
    }

    /// Messages that it has to acknowledge, taken or on their way to it.
    pub(in crate::queue) fn unacked(&self) -> u32 {
        self.unacked + if self.spec.no_ack { 0 } else { self.assigned_n }
    }
}

impl From<Assigned> for SeqRange {
    fn from(assigned: Assigned) -> Self {
        Self { first: assigned.first, n: assigned.n }
    }
}

/// The consumers of one priority that are eligible, longest waiting first.
#[derive(Debug)]
struct Ring {
    priority: i32,
    turns: VecDeque<u32>,
}

#[derive(Debug, Default)]
pub(in crate::queue) struct Consumers {
    entries: Vec<Option<Consumer>>,
    free: Vec<u32>,
    /// Sorted by consumer.
    by_id: Vec<(ConsumerId, u32)>,
    /// Sorted by channel.
    by_channel: Vec<(ChannelKey, u32)>,
    /// Highest priority first.
    rings: Vec<Ring>,
    /// How many turns there were.
    n_turns: u64,
    /// Whether only `active` may be eligible.
    single_active: bool,
    active: Option<u32>,
    /// Whether they are those of a quorum queue, where `active` gives way to one of higher priority.
    quorum: bool,
    /// Whether it is about to: it is served no more, and when it has nothing left the next one is active.
    is_yielding: bool,
    exclusive: bool,
    /// Whether a channel had several of them.
    share_channels: bool,
    /// Consumers that are not gone.
    n: u32,
    joined: u64,
}

impl Consumers {
    pub(in crate::queue) fn new(single_active: bool, quorum: bool) -> Self {
        Self { single_active, quorum, ..Self::default() }
    }

    /// How many consumers there are, those gone not counted.
    pub(in crate::queue) fn len(&self) -> u32 {
        self.n
    }

    /// Whether there is not even one that is gone.
    pub(in crate::queue) fn is_vacant(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(in crate::queue) fn is_exclusive(&self) -> bool {
        self.exclusive
    }

    /// Whether some may be on one channel.
    pub(super) fn share_channels(&self) -> bool {
        self.share_channels
    }

    /// Those on a channel, also such as are gone.
    pub(super) fn on_channel(&self, channel: ChannelKey) -> impl Iterator<Item = &Consumer> {
        let from = self.by_channel.partition_point(|(other, _)| *other < channel);
        let on_it = self.by_channel[from..].iter().take_while(move |(other, _)| *other == channel);
        on_it.filter_map(|(_, key)| self.get(*key))
    }

    pub(in crate::queue) fn key(&self, id: ConsumerId) -> Option<u32> {
        if let [(only, key)] = self.by_id[..] {
            return (only == id).then_some(key);
        }
        let at = self.by_id.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        Some(self.by_id[at].1)
    }

    pub(in crate::queue) fn get(&self, key: u32) -> Option<&Consumer> {
        self.entries.get(key as usize)?.as_ref()
    }

    pub(in crate::queue) fn get_mut(&mut self, key: u32) -> Option<&mut Consumer> {
        self.entries.get_mut(key as usize)?.as_mut()
    }

    /// Adds a consumer; it is served as soon as it may be.
    pub(in crate::queue) fn add(&mut self, spec: ConsumerSpec, reader: Reader) {
        let (id, exclusive) = (spec.id, spec.exclusive);
        let consumer = Consumer::new(spec, self.joined, reader);
        self.joined += 1;
        self.n += 1;
        self.exclusive |= exclusive;
        let channel = consumer.spec.channel;
        let shares = self.on_channel(channel).next().is_some();
        self.share_channels |= shares;
        let key = self.store(consumer);
        let at = self.by_channel.partition_point(|other| *other < (channel, key));
        self.by_channel.insert(at, (channel, key));
        if let Err(at) = self.by_id.binary_search_by_key(&id, |(id, _)| *id) {
            self.by_id.insert(at, (id, key));
        }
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

    fn ranks_above(&self, key: u32, other: u32) -> bool {
        let priority = |key| self.get(key).map(|consumer| consumer.spec.priority);
        priority(key) > priority(other)
    }

    fn store(&mut self, consumer: Consumer) -> u32 {
        if let Some(key) = self.free.pop() {
            self.entries[key as usize] = Some(consumer);
            return key;
        }
        self.entries.push(Some(consumer));
        // A node has fewer consumers than 2^32.
        (self.entries.len() - 1) as u32
    }

    /// Takes a consumer out of service and says whether it was in it. What it had assigned is the
    /// caller's to take back.
    pub(in crate::queue) fn leave(&mut self, key: u32, hand_over: HandOver) -> bool {
        self.remove_from_ring(key);
        self.rings.retain(|ring| !ring.turns.is_empty());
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

    /// The next active consumer: the highest priority, then who came first.
    // rabbitmq: consumers/single active consumer
    fn activate_next(&mut self) {
        let candidates = self.by_id.iter().filter_map(|(_, key)| {
            let consumer = self.get(*key).filter(|consumer| !consumer.cancelled)?;
            let priority = std::cmp::Reverse(consumer.spec.priority);
            Some((priority, consumer.suspended, consumer.order, *key))
        });
        self.active = candidates.min().map(|(.., key)| key);
        self.is_yielding = false;
        if let Some(key) = self.active {
            self.add_to_ring(key);
        }
    }

    /// Stops serving a consumer, or serves it again. The caller takes back its assigned messages.
    pub(super) fn set_suspended(&mut self, key: u32, suspended: bool) {
        let Some(consumer) = self.get_mut(key) else { return };
        (consumer.suspended, consumer.awake) = (suspended, false);
        if suspended { self.remove_from_ring(key) } else { self.add_to_ring(key) }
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
        let is_idle = |other: &u32| self.get(*other).is_some_and(|it| it.unacked() == 0);
        let Some(successor) = self.active.filter(|active| *active != key).filter(is_idle) else {
            return;
        };
        self.remove_from_ring(successor);
        self.active = Some(key);
        let outranks = |(_, other): &(ConsumerId, u32)| {
            self.get(*other).is_some_and(|it| !it.cancelled) && self.ranks_above(*other, key)
        };
        self.is_yielding = self.quorum && self.by_id.iter().any(outranks);
        self.add_to_ring(key);
    }

    /// Forgets a consumer that is gone once nothing of it is out.
    pub(in crate::queue) fn forget_if_done(&mut self, key: u32) {
        let Some(consumer) = self.get(key).filter(|consumer| consumer.cancelled) else { return };
        if consumer.unacked > 0 || consumer.has_assigned() {
            return;
        }
        let (id, channel) = (consumer.spec.id, consumer.spec.channel);
        self.entries[key as usize] = None;
        if let Ok(at) = self.by_channel.binary_search(&(channel, key)) {
            self.by_channel.remove(at);
        }
        self.free.push(key);
        if let Ok(at) = self.by_id.binary_search_by_key(&id, |(id, _)| *id) {
            self.by_id.remove(at);
        }
    }

    /// Puts a consumer at the end of its ring if it became eligible.
    pub(in crate::queue) fn add_to_ring(&mut self, key: u32) {
        if self.is_yielding {
            let active = self.active.and_then(|active| self.get(active));
            if active.is_none_or(|active| active.unacked == 0 && !active.has_assigned()) {
                self.activate_next();
            }
            return;
        }
        let may_be_active = !self.single_active || self.active == Some(key);
        let Some(consumer) = self.get_mut(key) else { return };
        let is_served = may_be_active && !consumer.cancelled && !consumer.suspended;
        if consumer.in_ring || !is_served || consumer.room() == 0 {
            return;
        }
        consumer.in_ring = true;
        let priority = consumer.spec.priority;
        let at = self.rings.partition_point(|ring| ring.priority > priority);
        if self.rings.get(at).is_none_or(|ring| ring.priority != priority) {
            self.rings.insert(at, Ring { priority, turns: VecDeque::new() });
        }
        self.rings[at].turns.push_back(key);
    }

    /// Takes a consumer out of its ring.
    pub(super) fn remove_from_ring(&mut self, key: u32) {
        let Some(consumer) = self.get_mut(key).filter(|consumer| consumer.in_ring) else { return };
        consumer.in_ring = false;
        let priority = consumer.spec.priority;
        let Some(ring) = self.rings.iter_mut().find(|ring| ring.priority == priority) else {
            return;
        };
        // A client's consumers came together and go together, the first of them first.
        if let Some(at) = ring.turns.iter().position(|turn| *turn == key) {
            ring.turns.remove(at);
        }
    }

    /// The consumer whose turn it is, if no other has the same right to it.
    pub(in crate::queue) fn sole_in_turn(&mut self) -> Option<&mut Consumer> {
        let ring = self.rings.iter().find(|ring| !ring.turns.is_empty())?;
        let key = *ring.turns.front().filter(|_| ring.turns.len() == 1)?;
        self.get_mut(key)
    }

    /// Whether several have the same right to the next message.
    pub(super) fn several_in_turn(&self) -> bool {
        let ring = self.rings.iter().find(|ring| !ring.turns.is_empty());
        ring.is_some_and(|ring| ring.turns.len() > 1)
    }

    /// Whether anybody is in turn.
    pub(super) fn any_in_turn(&self) -> bool {
        self.rings.iter().any(|ring| !ring.turns.is_empty())
    }

    /// Those that would take a message.
    pub(in crate::queue) fn eligible(&self) -> impl Iterator<Item = &Consumer> {
        let in_turn = self.rings.iter().flat_map(|ring| &ring.turns);
        in_turn.filter_map(|key| self.get(*key)).filter(|consumer| consumer.room() > 0)
    }

    /// Gives the consumer whose turn it is to `serve`, which says whether it was refused credit.
    /// Then it goes to the end of its ring; or out of it if it was refused, or was full before.
    pub(in crate::queue) fn serve_next(&mut self, serve: impl FnOnce(&mut Consumer) -> bool) {
        let Some(ring) = self.rings.iter_mut().find(|ring| !ring.turns.is_empty()) else { return };
        let Some(key) = ring.turns.pop_front() else { return };
        let Some(consumer) = self.entries.get_mut(key as usize).and_then(Option::as_mut) else {
            return;
        };
        self.n_turns += 1;
        consumer.turn = self.n_turns;
        let leaves_ring = consumer.room() == 0 || serve(consumer);
        if leaves_ring || self.quorum && consumer.room() == 0 {
            consumer.in_ring = false;
        } else {
            ring.turns.push_back(key);
        }
    }

    /// Whether somebody was assigned one of these messages and has not taken it.
    pub(super) fn is_assigned_any(&self, range: SeqRange) -> bool {
        let overlaps = |assigned: &Assigned| {
            let assigned = SeqRange::from(*assigned);
            assigned.first < range.end() && range.first < assigned.end()
        };
        self.entries.iter().flatten().any(|consumer| consumer.assigned.iter().any(overlaps))
    }

    /// All consumers that are not gone, with whether each may be served, in the order they came.
    pub(in crate::queue) fn iter(&self) -> impl Iterator<Item = (&Consumer, bool)> {
        let mut all: Vec<_> = self
            .by_id
            .iter()
            .filter_map(|(_, key)| Some((self.get(*key)?, *key)))
            .filter(|(consumer, _)| !consumer.cancelled)
            .collect();
        all.sort_by_key(|(consumer, _)| consumer.order);
        all.into_iter().map(|(consumer, key)| (consumer, self.may_be_served(key)))
    }

    pub(in crate::queue) fn may_be_served(&self, key: u32) -> bool {
        !self.single_active || self.active == Some(key)
    }

    /// Gives back what all consumers have of their channels' credit, those gone included.
    pub(in crate::queue) fn give_all_credit_back(&self) {
        for consumer in self.entries.iter().flatten() {
            consumer.give_credit_back(consumer.unacked());
        }
    }

    /// Notes that `n` messages that a consumer took were settled.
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

    /// Nobody has anything any more, those gone included: it is ready again.
    pub(in crate::queue) fn clear_unacked(&mut self) {
        for key in 0..self.entries.len() as u32 {
            let has = self.get(key).map_or(0, |consumer| consumer.unacked);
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

    /// All consumers, those gone included, in no order.
    pub(in crate::queue) fn all(&self) -> impl Iterator<Item = &Consumer> {
        self.entries.iter().flatten()
    }

    /// The same, to be changed.
    pub(in crate::queue) fn all_mut(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.entries.iter_mut().flatten()
    }
}
