//! Tests of replicated streams. Under faults, every node has the same message at each offset,
//! readers resume where they were, and no confirmed message is lost.

use std::collections::{BTreeMap, BTreeSet};

use leveret_engine::{Delivery, QueueId, Settlement, StreamOffset, Table, Value};
use leveret_frontend::Answer;
use rand::RngExt;

use super::{publish, wait_for_leader, wait_in_sync};
use crate::testing::{Client, Publisher, World};

/// The number of steps per run.
const STEPS: usize = 150;

/// The prefetch count of a reader.
const PREFETCH: u16 = 20;

/// Returns three nodes and a stream with a replica on each.
fn stream(seed: u64, arguments: &[(&str, Value)]) -> (World, QueueId) {
    let mut world = World::new(3, seed);
    let mut all = Table::default();
    all.insert("x-queue-type", "stream");
    arguments.iter().for_each(|(key, value)| all.insert(*key, value.clone()));
    let queue = world.declare_as(0, "main", all);
    wait_in_sync(&mut world, queue);
    (world, queue)
}

/// Returns the offset and number of each delivered message.
fn messages(deliveries: &[Delivery]) -> Vec<(u64, u32)> {
    let each = |delivery: &Delivery| {
        let offsets = delivery.first_seq.index()..;
        let records = delivery.first..delivery.first + delivery.n;
        let number =
            |at| delivery.block.record(at).body().bytes().try_into().map(u32::from_be_bytes);
        offsets.zip(records.map(|at| number(at).unwrap()).collect::<Vec<_>>()).collect::<Vec<_>>()
    };
    deliveries.iter().flat_map(each).collect()
}

/// A client that reads the stream through one node, and resubscribes when it is cancelled.
pub(super) struct Reader {
    client: Client,
    from: StreamOffset,
    is_subscribing: bool,
    is_subscribed: bool,
}

impl Reader {
    pub(super) fn new(world: &World, on: usize, from: StreamOffset) -> Self {
        let client = Client::new(world.node(on).unwrap(), world.time());
        Self { client, from, is_subscribing: false, is_subscribed: false }
    }

    /// Returns and acks the new deliveries.
    pub(super) fn read(&mut self, world: &mut World, queue: QueueId) -> Vec<(u64, u32)> {
        let client = &mut self.client;
        client.now = world.time();
        let taken = client.take();
        if client.has_response() {
            self.is_subscribing = false;
            self.is_subscribed = matches!(client.answer(), Answer::Consuming(Ok(())));
        }
        if client.cancelled.pop().is_some() {
            self.is_subscribed = false;
        }
        if !self.is_subscribing && !self.is_subscribed {
            self.is_subscribing = true;
            let mut spec = client.spec(PREFETCH);
            spec.read.from = self.from;
            client.consume(queue, spec);
        }
        taken.iter().for_each(|delivery| client.settle(queue, delivery, Settlement::Ack));
        world.pump();
        let read = messages(&taken);
        if let Some((last, _)) = read.last() {
            self.from = StreamOffset::At(last + 1);
        }
        read
    }

    /// Waits until the reader is subscribed.
    fn begin(mut self, world: &mut World, queue: QueueId) -> Self {
        world.run_until("the reader is subscribed", |world| {
            assert_eq!(self.read(world, queue), []);
            self.is_subscribed
        });
        self
    }

    /// Reads at least `n` messages.
    fn read_n(&mut self, world: &mut World, queue: QueueId, n: usize) -> Vec<(u64, u32)> {
        let mut all = Vec::new();
        world.run_until("all messages read", |world| {
            all.extend(self.read(world, queue));
            all.len() >= n
        });
        all
    }
}

fn same(numbers: std::ops::Range<u32>) -> Vec<(u64, u32)> {
    numbers.map(|number| (number.into(), number)).collect()
}

#[test]
fn reader_at_the_tail_misses_nothing_during_failover() {
    for seed in 0..6 {
        let (mut world, queue) = stream(seed, &[]);
        publish(&mut world, queue, 0..10);
        let old = world.leader(queue).unwrap();
        let others = [(old + 1) % 3, (old + 2) % 3];
        let mut readers =
            others.map(|on| Reader::new(&world, on, StreamOffset::Next).begin(&mut world, queue));
        // These may reach the new leader before the readers have resubscribed there.
        let mut publisher = Publisher::connect(&world, others[0], queue);
        world.crash(old, 0);
        publisher.publish(&mut world, 10..15);
        for reader in &mut readers {
            assert_eq!(reader.read_n(&mut world, queue, 5), same(10..15), "seed {seed}");
        }
    }
}

#[test]
fn local_reader_resumes_at_its_offset_after_a_leader_transfer() {
    let (mut world, queue) = stream(10, &[]);
    publish(&mut world, queue, 0..10);
    let old = world.leader(queue).unwrap();
    let mut first = Reader::new(&world, old, StreamOffset::First);
    assert_eq!(first.read_n(&mut world, queue, 10), same(0..10));
    let mut next = Reader::new(&world, old, StreamOffset::Next).begin(&mut world, queue);
    for to in [(old + 1) % 3, old] {
        world.move_leader(queue, to);
        world.run_for(200);
        assert_eq!(world.leader(queue), Some(to));
        let from =
            world.node(to).unwrap().state().queues().get(queue).unwrap().queue.lock().offsets().1;
        let from = u32::try_from(from).unwrap();
        publish(&mut world, queue, from..from + 5);
        for reader in [&mut first, &mut next] {
            assert_eq!(reader.read_n(&mut world, queue, 5), same(from..from + 5));
        }
    }
}

#[test]
fn acks_free_prefetch_although_another_reader_holds_the_offsets_from_an_earlier_leader() {
    let (mut world, queue) = stream(11, &[]);
    publish(&mut world, queue, 0..50);
    let new = (world.leader(queue).unwrap() + 1) % 3;
    let mut holder = Client::new(world.node(new).unwrap(), world.time());
    let mut spec = holder.spec(PREFETCH);
    spec.read.from = StreamOffset::At(0);
    holder.consume(queue, spec);
    let mut n_held = 0;
    world.run_until("the holder's prefetch is used up", |world| {
        holder.now = world.time();
        n_held += messages(&holder.take()).len();
        world.pump();
        n_held == usize::from(PREFETCH)
    });
    world.move_leader(queue, new);
    world.run_for(200);
    assert_eq!(world.leader(queue), Some(new));
    let mut reader = Reader::new(&world, new, StreamOffset::First);
    assert_eq!(reader.read_n(&mut world, queue, 50), same(0..50));
}

#[test]
fn retention_is_identical_on_all_replicas() {
    let arguments = [
        ("x-max-length-bytes", Value::Long(4_000)),
        ("x-stream-max-segment-size-bytes", Value::Long(500)),
    ];
    let (mut world, queue) = stream(20, &arguments);
    let offsets = |world: &World| {
        let of = |on| {
            world.node(on).unwrap().state().queues().get(queue).unwrap().queue.lock().offsets()
        };
        [0, 1, 2].map(of)
    };
    for round in 0..3 {
        publish(&mut world, queue, round * 200..(round + 1) * 200);
        world.run_for(1_000);
        let all = offsets(&world);
        assert!(all[0].0 > 0 && all.iter().all(|other| *other == all[0]), "{all:?}");
        let leader = world.leader(queue).unwrap();
        world.crash(leader, 0);
        wait_for_leader(&mut world, queue);
        world.start(leader);
        wait_in_sync(&mut world, queue);
        world.run_for(1_000);
        assert_eq!(offsets(&world), all);
    }
}

struct Run {
    world: World,
    queue: QueueId,
    publisher: Option<(usize, Publisher)>,
    next: u32,
    confirmed: BTreeSet<u32>,
    /// The reader of each node, and the next offset that it must see.
    readers: [(Option<Reader>, u64); 3],
    /// The messages read so far, by offset.
    seen: BTreeMap<u64, u32>,
}

/// The outcome of a run. Messages are numbers.
struct Outcome {
    /// The offsets and messages of each replica, as read while it leads.
    replicas: Vec<Vec<(u64, u32)>>,
    /// The messages read during the run, by offset.
    seen: BTreeMap<u64, u32>,
    confirmed: BTreeSet<u32>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let (world, queue) = stream(seed, &[]);
        let readers = [(None, 0), (None, 0), (None, 0)];
        let (confirmed, seen) = Default::default();
        let run = Self { world, queue, publisher: None, next: 0, confirmed, readers, seen };
        (0..3).for_each(|machine| run.shrink_window(machine));
        run
    }

    /// Shrinks a node's commit log window, which forces frequent checkpoints.
    fn shrink_window(&self, machine: usize) {
        if let Some(node) = self.world.node(machine) {
            node.set_window(2_048);
        }
    }

    fn collect_confirms(&mut self) {
        if let Some((_, publisher)) = &mut self.publisher {
            let taken = publisher.answers().into_iter().filter(|(_, taken)| *taken);
            self.confirmed.extend(taken.map(|(number, _)| number));
        }
    }

    fn read(&mut self, on: usize) {
        let (reader, next) = &mut self.readers[on];
        if self.world.node(on).is_none() {
            *reader = None;
            return;
        }
        let from = StreamOffset::At(*next);
        let reader = reader.get_or_insert_with(|| Reader::new(&self.world, on, from));
        for (offset, number) in reader.read(&mut self.world, self.queue) {
            assert_eq!(offset, *next, "the reader of node {on} skipped or repeated an offset");
            *next += 1;
            let known = *self.seen.entry(offset).or_insert(number);
            assert_eq!(known, number, "offset {offset} has two messages");
        }
    }

    fn step(&mut self) {
        self.collect_confirms();
        (0..3).for_each(|on| self.read(on));
        let target = self.world.random.random_range(0..3);
        let next = (target + 1) % 3;
        if self.publisher.is_none() && self.world.node(target).is_some() {
            self.publisher = Some((target, Publisher::connect(&self.world, target, self.queue)));
        }
        match self.world.random.random_range(0..100) {
            0..65 => {
                let n = self.world.random.random_range(1..6);
                if let Some((_, publisher)) = &mut self.publisher {
                    publisher.publish(&mut self.world, self.next..self.next + n);
                    self.next += n;
                }
            }
            65..71 => {
                if (0..3).all(|of| self.world.node(of).is_some()) {
                    let kept = self.world.random.random_range(0..3);
                    self.world.crash(target, kept);
                    self.publisher = self.publisher.take().filter(|(to, _)| *to != target);
                }
            }
            71..81 => {
                self.world.start(target);
                self.shrink_window(target);
            }
            81..85 => self.world.cut(target, next),
            85..86 => self.world.flap(target, next),
            86..93 => self.world.heal_between(target, next),
            93..96 => self.world.move_leader(self.queue, target),
            _ => {
                let away = self.world.random.random_bool(0.5);
                self.world.set_raft_partitioned(target, away);
            }
        }
        let long = self.world.random.random_ratio(1, 12);
        let pause = self.world.random.random_range(0..200);
        self.world.run_for(if long { 4_000 } else { pause });
    }

    /// Heals all faults, then makes each replica the leader in turn and reads it.
    fn end(mut self) -> Outcome {
        for machine in 0..3 {
            self.world.heal_between(machine, (machine + 1) % 3);
            self.world.set_raft_partitioned(machine, false);
            self.world.start(machine);
        }
        wait_in_sync(&mut self.world, self.queue);
        wait_for_leader(&mut self.world, self.queue);
        self.collect_confirms();
        let mut replicas = Vec::new();
        for on in 0..3 {
            self.world.move_leader(self.queue, on);
            wait_for_leader(&mut self.world, self.queue);
            let cell = self.world.node(on).unwrap().state().queues().get(self.queue).unwrap();
            let n = cell.queue.lock().counts().ready as usize;
            let mut reader = Reader::new(&self.world, (on + 1) % 3, StreamOffset::At(0));
            replicas.push(reader.read_n(&mut self.world, self.queue, n));
        }
        Outcome { replicas, seen: self.seen, confirmed: self.confirmed }
    }
}

#[test]
fn offsets_are_stable_and_confirmed_messages_survive_faults() {
    let (mut read, mut n_confirmed) = (0, 0);
    let seeds = crate::testing::seeds(10);
    for seed in seeds.clone() {
        let mut run = Run::new(seed);
        (0..STEPS).for_each(|_| run.step());
        let Outcome { replicas, seen, confirmed } = run.end();
        assert!(
            replicas.iter().all(|replica| *replica == replicas[0]),
            "seed {seed}: the replicas differ"
        );
        let here: BTreeMap<_, _> = replicas[0].iter().copied().collect();
        assert!(seen.iter().all(|(at, number)| here.get(at) == Some(number)), "seed {seed}");
        let numbers: BTreeSet<_> = here.values().copied().collect();
        assert_eq!(numbers.len(), here.len(), "seed {seed}: a message has two offsets");
        let lost: Vec<_> = confirmed.difference(&numbers).collect();
        assert!(lost.is_empty(), "seed {seed} lost {lost:?}");
        (read, n_confirmed) = (read + seen.len() as u64, n_confirmed + confirmed.len() as u64);
    }
    let n_seeds = seeds.end - seeds.start;
    assert!(
        read > 20 * n_seeds && n_confirmed > 20 * n_seeds,
        "{read} read, {n_confirmed} confirmed"
    );
}
