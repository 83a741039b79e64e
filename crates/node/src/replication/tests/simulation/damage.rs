//! Corrupt and unreadable chunks on several replicas at once.
//!
//! The simulation's fault leaves every message an intact copy, so D1 must hold. The test here
//! damages chunks at random: only a message without an intact copy may be lost (D1), and each lost
//! one must be counted (D14).

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use leveret_cluster::limits::Limits;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, QueueKind, StreamOffset, Value};
use leveret_store::{ChunkIndex, ChunkKey};
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::Run;
use crate::replication::tests::streams::Reader;
use crate::replication::tests::{text, wait_for_leader};
use crate::testing::amqp::table;
use crate::testing::{Client, Harm, World, seeds};

#[test]
fn only_messages_without_an_intact_copy_are_lost_and_all_are_counted() {
    let n = seeds(60).count();
    let (mut failed, mut n_lost, mut n_saved) = (Vec::new(), 0, 0);
    for seed in seeds(60) {
        let mut trial = Trial::new(seed, n == 1);
        match catch_unwind(AssertUnwindSafe(|| trial.play())) {
            Ok(outcome) => {
                n_lost += outcome.n_lost;
                n_saved += outcome.n_saved;
            }
            Err(_) => {
                eprintln!("{}\nseed {seed} failed", trial.world.history.join("\n"));
                failed.push(seed);
            }
        }
    }
    assert_eq!(failed, [0; 0], "run a single seed to see its trace");
    eprintln!("{n_lost} messages were lost, and {n_saved} with a damaged copy were delivered");
    assert!(n < 20 || (n_lost > 0 && n_saved > 0), "the runs exercise too little");
}

impl Run {
    /// Damages chunks on all replicas, as long as an in-sync one has an intact copy of each.
    pub(super) fn damage_chunks(&mut self) {
        let world = &mut self.scene.world;
        for queue in Vec::from_iter(world.metadata().queues().map(|(id, _)| id)) {
            for of in (0..world.len()).chain(0..world.len()) {
                let damaged = world.damaged_chunks(of, queue);
                let intact = world.chunks(of, queue).into_iter().filter(|at| !damaged.contains(at));
                let Some(chunk) = intact.choose(&mut world.random) else { continue };
                // A crash would pass an unsynced chunk's read error on to the next with its key.
                let is_synced = world.store(of).unsynced() == 0;
                if is_synced && leaves_intact_copies(world, queue, of, chunk) {
                    let harm = [Harm::FlippedBit, Harm::BadSector].choose(&mut world.random);
                    world.harm(of, chunk.0, *harm.unwrap());
                }
            }
        }
        for of in 0..world.len() {
            if world.running(of).is_some() && world.random.random() {
                world.scrub(of);
            }
        }
    }
}

/// Returns whether each damaged chunk of a queue, and `next` on machine `of`, is intact on some
/// in-sync replica. The disks of stopped machines are unknown, so all must run.
fn leaves_intact_copies(
    world: &World,
    queue: QueueId,
    of: usize,
    next: (ChunkKey, ChunkIndex),
) -> bool {
    let mut damaged = Vec::from_iter((0..world.len()).map(|at| world.damaged_chunks(at, queue)));
    damaged[of].push(next);
    let is_intact_on = |at: usize, (key, index): &(ChunkKey, ChunkIndex)| {
        damaged[at].iter().all(|(other, other_index)| {
            other.priority != key.priority
                || other.first_seq >= index.end_seq
                || other_index.end_seq <= key.first_seq
        })
    };
    // A replica that falls behind gives no stream messages that it has only in its log.
    let meta = world.committed_topology().queue_by_id(queue);
    let is_stream = meta.is_some_and(|meta| meta.kind == QueueKind::Stream);
    let can_give = |at: usize, (_, index): &(ChunkKey, ChunkIndex)| {
        !is_stream || world.chunks(at, queue).iter().any(|(_, own)| own.end_seq >= index.end_seq)
    };
    // A crash could undo an unsynced repair.
    let mut donors = world.in_sync(queue);
    donors.retain(|at| world.store(*at).unsynced() == 0);
    let has_donor = |chunk: &(ChunkKey, ChunkIndex)| {
        donors.iter().any(|at| is_intact_on(*at, chunk) && can_give(*at, chunk))
    };
    (0..world.len()).all(|at| world.node(at).is_some()) && damaged.iter().flatten().all(has_donor)
}

/// One queue with random damage, which a client of machine 0 reads to its end.
struct Trial {
    world: World,
    queue: QueueId,
    /// Whether faults may hit the leader. The next one then repeats a drop that was not committed.
    disturbs_leader: bool,
    /// The drops that crashed processes had counted.
    n_counted_before: u64,
}

struct Outcome {
    n_lost: usize,
    n_saved: usize,
}

impl Trial {
    fn new(seed: u64, traces: bool) -> Self {
        Limits::set(|limits| limits.paged_bytes_min = 1);
        let mut world = World::new(3, seed);
        world.traces = traces;
        let all = vec![("ha-mode", text("all"))];
        let two = vec![("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2))];
        let (policy, arguments): (_, Vec<(&str, Value)>) = match seed % 6 {
            0 => (Vec::new(), Vec::new()),
            1 => (all, Vec::new()),
            2 => (all, vec![("x-max-priority", 3.into())]),
            3 => (two, Vec::new()),
            4 => (Vec::new(), vec![("x-queue-type", "quorum".into())]),
            _ => (Vec::new(), vec![("x-queue-type", "stream".into())]),
        };
        if !policy.is_empty() {
            world.set_policy("main", &policy);
        }
        let queue = world.declare_as(0, "main", table(&arguments));
        let disturbs_leader = world.random.random();
        Self { world, queue, disturbs_leader, n_counted_before: 0 }
    }

    fn play(&mut self) -> Outcome {
        let published = self.publish();
        let n_replicas = self.world.in_sync(self.queue).len();
        let n_damaged_copies = self.damage();
        let delivered = self.read();
        assert!(delivered.is_subset(&published), "D2: a message was never published");
        let lost = Vec::from_iter(published.difference(&delivered));
        for number in &lost {
            let n_damaged = n_damaged_copies.get(number).copied();
            assert_eq!(n_damaged, Some(n_replicas), "D1: message {number} had an intact copy");
        }
        let counted = (0..self.world.len()).map(|of| self.world.n_counted_as_corrupt(of));
        let n_counted = usize::try_from(self.n_counted_before + counted.sum::<u64>()).unwrap();
        let is_counted =
            n_counted == lost.len() || (self.disturbs_leader && n_counted > lost.len());
        assert!(is_counted, "D14: {} messages are lost, and {n_counted} counted", lost.len());
        (0..self.world.len()).for_each(|of| self.world.scrub(of));
        self.world.run_for(30_000);
        for of in 0..self.world.len() {
            let damaged = self.world.damaged_live_chunks(of, self.queue);
            assert!(damaged.is_empty(), "L1: machine {of} does not repair {damaged:?}");
        }
        Outcome { n_lost: lost.len(), n_saved: n_damaged_copies.len() - lost.len() }
    }

    /// Fills the queue while each machine cuts chunks at other times, and restarts all machines.
    fn publish(&mut self) -> BTreeSet<u32> {
        let world = &mut self.world;
        world.run_for(1_000);
        let mut client = Client::new(world.node(0).unwrap(), world.time());
        client.persistent = true;
        let mut published = BTreeSet::new();
        for n in 0..world.random.random_range(20..120) {
            let body = format!("{n:04}");
            published.insert(u32::from_be_bytes(*body.as_bytes().first_chunk().unwrap()));
            client.priority = world.random.random_range(0..3);
            client.now = world.time();
            client.publish(self.queue, &[&body]);
            for of in 0..world.len() {
                if world.random.random_ratio(1, 8) {
                    world.node(of).unwrap().limit_memory(0);
                }
            }
            world.pump();
            world.run_for(30);
        }
        world.run_for(1_000);
        (0..world.len()).for_each(|of| world.crash(of, 0));
        (0..world.len()).for_each(|of| world.start(of));
        wait_for_leader(world, self.queue);
        published
    }

    /// Damages chunks, some of them only for a moment. Returns the number of lastingly damaged
    /// copies of each message that has any.
    fn damage(&mut self) -> BTreeMap<u32, usize> {
        let world = &mut self.world;
        let share = *[0.1, 0.4, 0.8].choose(&mut world.random).unwrap();
        let (mut n_damaged_copies, mut passing) = (BTreeMap::new(), Vec::new());
        for of in 0..world.len() {
            for (key, _) in world.chunks(of, self.queue) {
                if world.random.random_bool(share) {
                    for number in world.numbers_in(of, key) {
                        *n_damaged_copies.entry(number).or_default() += 1;
                    }
                    let harm = [Harm::FlippedBit, Harm::BadSector].choose(&mut world.random);
                    world.harm(of, key, *harm.unwrap());
                } else if world.random.random_ratio(1, 4) {
                    let harm = [Harm::NoDescriptors, Harm::BadSector].choose(&mut world.random);
                    world.harm(of, key, *harm.unwrap());
                    passing.push((of, key));
                }
            }
        }
        for of in 0..world.len() {
            if world.random.random() {
                world.scrub(of);
            }
        }
        world.run_for(4_000);
        passing.into_iter().for_each(|(of, key)| world.store(of).set_read_error(key, None));
        n_damaged_copies
    }

    /// Reads under faults, and then until nothing has arrived for half a minute.
    fn read(&mut self) -> BTreeSet<u32> {
        let mut reader = Reader::new(&self.world, 0, StreamOffset::First);
        let mut delivered = BTreeSet::new();
        let faults_end = self.world.now + 20_000;
        let mut last_progress = (faults_end, 0);
        while self.world.now < last_progress.0 + 30_000 {
            if self.world.now >= faults_end {
                (1..self.world.len()).for_each(|of| self.world.start(of));
            } else if self.world.random.random_ratio(1, 10) {
                self.fail();
            }
            delivered.extend(reader.read(&mut self.world, self.queue).iter().map(|(_, n)| *n));
            self.world.run_for(200);
            let counted = (0..self.world.len()).map(|of| self.world.n_counted_as_corrupt(of));
            let progress = delivered.len() as u64 + counted.sum::<u64>();
            if progress != last_progress.1 {
                last_progress = (self.world.now.max(faults_end), progress);
            }
        }
        delivered
    }

    fn fail(&mut self) {
        let world = &mut self.world;
        let of = world.random.random_range(1..world.len());
        if !self.disturbs_leader && world.leader(self.queue) == Some(of) {
            return;
        }
        match world.random.random_range(0..6) {
            0 => {
                self.n_counted_before += world.n_counted_as_corrupt(of);
                world.crash(of, 0);
            }
            1 => world.hang(of, 7_000),
            2 => world.flap(of, 0),
            3 if self.disturbs_leader => world.move_leader(self.queue, of),
            _ => world.start(of),
        }
    }
}
