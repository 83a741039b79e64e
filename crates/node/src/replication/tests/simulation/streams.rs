//! Runs with one stream: a publisher with a reference, and two groups whose members come and go.
//! The members of one acknowledge their messages, and those of the other store offsets.
//!
//! The invariants are S1 to S4 of `docs/internals/testing.md`.

use std::collections::{BTreeMap, BTreeSet};

use leveret_engine::QueueId;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall};
use rand::Rng;

use super::env_number;
use super::run::CLOSE_CLIENTS_AFTER_MS;
use crate::testing::World;
use crate::testing::streams::{Member, Progress, Received, Writer, ask_stream, declare_partition};

const STEPS: usize = 200;
const N_MACHINES: usize = 3;

/// The longest time between two polls of the clients, in milliseconds.
const POLL_MS: u64 = 50;

/// The time in which a healed cluster must have processed everything, in milliseconds.
const RECOVERY_MS: u64 = 200_000;

struct Run {
    world: World,
    queue: QueueId,
    writer: Option<Writer>,
    /// The id that the writer sends next, the number of ids ever sent, and that of confirmed ones.
    next_id: u64,
    n_sent: u64,
    n_confirmed: u64,
    groups: [Group; 2],
    n_handovers: u64,
}

struct Group {
    name: &'static str,
    progress: Progress,
    members: BTreeMap<u64, Member>,
    n_joined: u64,
    /// The member that has received the last message.
    last_served: Option<u64>,
    /// The offsets that some member has acknowledged or stored.
    processed: BTreeSet<u64>,
}

impl Group {
    fn new(name: &'static str, progress: Progress) -> Self {
        let (members, n_joined, last_served, processed) = Default::default();
        Self { name, progress, members, n_joined, last_served, processed }
    }

    /// Checks the messages that a member has just received.
    fn check(&self, id: u64, received: &[Received]) {
        let (name, own) = (self.name, &self.members[&id].held);
        for Received { offset, number } in received {
            assert_eq!(offset / 2, *number, "S1: an entry is repeated, missing or incomplete");
        }
        let holds_any = |member: &Member| !member.is_out && !member.held.is_empty();
        let other = self.members.iter().find(|(other, it)| **other != id && holds_any(it));
        assert_eq!(other.map(|(id, _)| id), None, "S3: member {id} of {name} is not alone");
        // A member with acks may have requeued a message, which it reads again in its next turn.
        if self.last_served != Some(id) || self.progress == Progress::Stores {
            let is_skipped =
                |offset: &u64| !self.processed.contains(offset) && !own.contains(offset);
            let skipped = (0..received[0].offset).find(is_skipped);
            assert_eq!(skipped, None, "S2: {name} has skipped an offset");
        }
    }
}

impl Run {
    fn new(seed: u64, traces: bool) -> Self {
        let mut world = World::new(N_MACHINES, seed);
        world.traces = traces;
        let queue = declare_partition(&mut world);
        world.set_window(4_096);
        let groups = [Group::new("acks", Progress::Acks), Group::new("stores", Progress::Stores)];
        let (next_id, n_sent, n_confirmed, n_handovers) = Default::default();
        Self { world, queue, writer: None, next_id, n_sent, n_confirmed, groups, n_handovers }
    }

    /// Returns whether the server has closed the clients of a machine, or will before they act.
    fn is_cut_off(world: &World, machine: usize) -> bool {
        let lease_until = world.node(machine).map(|node| node.state().lease_until().0);
        lease_until.is_none_or(|until| until + CLOSE_CLIENTS_AFTER_MS <= world.time().0)
    }

    fn pass(&mut self, ms: u64) {
        for step in (0..ms).step_by(POLL_MS as usize) {
            self.world.pump();
            self.world.run_for(POLL_MS.min(ms - step));
            self.poll_writer();
            (0..self.groups.len()).for_each(|group| self.poll_group(group));
        }
    }

    fn poll_writer(&mut self) {
        let Some(writer) = &mut self.writer else { return };
        if self.world.running(writer.machine).is_some() {
            writer.poll(&self.world);
            self.n_confirmed = self.n_confirmed.max(writer.stored.last().map_or(0, |id| id + 1));
            self.writer.take_if(|writer| writer.has_failed).into_iter().for_each(Writer::leave);
        }
    }

    fn poll_group(&mut self, group: usize) {
        let (world, group) = (&mut self.world, &mut self.groups[group]);
        for member in group.members.values_mut().filter(|it| Self::is_cut_off(world, it.machine)) {
            member.is_out = true;
        }
        for id in Vec::from_iter(group.members.keys().copied()) {
            let member = group.members.get_mut(&id).unwrap();
            if world.running(member.machine).is_none() {
                continue;
            }
            let received = member.poll(world);
            let (name, machine, is_out) = (group.name, member.machine, member.is_out);
            if world.traces && (is_out || !received.is_empty()) {
                let (first, n) = (received.first().map(|it| it.offset), received.len());
                world.note(format!("{name} {id} on {machine}: {n} from {first:?}, out: {is_out}"));
            }
            if is_out {
                group.members.remove(&id).unwrap().leave();
            } else if !received.is_empty() {
                group.check(id, &received);
                self.n_handovers += u64::from(group.last_served.replace(id) != Some(id));
            }
        }
    }

    /// Publishes new entries. A new writer starts again with the last confirmed ones.
    fn publish(&mut self, machine: usize, n_new: u64) {
        match &mut self.writer {
            None if self.world.running(machine).is_some() => {
                self.writer = Some(Writer::new(&self.world, machine, "w"));
                self.next_id = self.n_confirmed.saturating_sub(2);
            }
            Some(writer) if self.world.running(writer.machine).is_some() => {
                if writer.poll(&self.world) {
                    self.n_sent += n_new;
                    writer.publish(self.next_id..self.n_sent);
                    self.next_id = self.n_sent;
                }
            }
            _ => {}
        }
    }

    fn join(&mut self, group: usize, machine: usize) {
        let (world, group) = (&self.world, &mut self.groups[group]);
        if world.running(machine).is_some() && group.members.len() < 3 {
            let member = Member::new(world, machine, self.queue, group.name, group.progress);
            group.members.insert(group.n_joined, member);
            group.n_joined += 1;
        }
    }

    fn leave(&mut self, group: usize, machine: usize) {
        let members = &mut self.groups[group].members;
        let is_running = self.world.running(machine).is_some();
        let leaving = members.extract_if(.., |_, it| is_running && it.machine == machine).next();
        leaving.into_iter().for_each(|(_, member)| member.leave());
    }

    /// Lets each member that can act process up to `n` messages, and then maybe requeue one.
    fn process(&mut self, group: usize, n: usize, requeues: bool) {
        let Group { members, processed, progress, .. } = &mut self.groups[group];
        for member in members.values_mut().filter(|it| self.world.running(it.machine).is_some()) {
            for _ in 0..n.min(member.held.len()) {
                processed.insert(member.process());
            }
            if requeues && *progress == Progress::Acks && !member.held.is_empty() {
                member.requeue();
            }
        }
    }

    fn crash(&mut self, machine: usize, kept: usize) {
        if (0..N_MACHINES).all(|other| self.world.node(other).is_some()) {
            self.world.crash(machine, kept);
            self.writer.take_if(|writer| writer.machine == machine);
            self.groups.iter_mut().for_each(|it| it.members.retain(|_, it| it.machine != machine));
        }
    }

    fn step(&mut self) {
        let random = &mut self.world.random;
        let (machine, group) = (random.random_range(0..N_MACHINES), random.random_range(0..2));
        let (next, n) = ((machine + 1) % N_MACHINES, random.random_range(1..6));
        let pause = if random.random_ratio(1, 20) { 8_000 } else { random.random_range(1..40) };
        match random.random_range(0..100) {
            0..20 => self.publish(machine, n as u64),
            20..53 => self.process(group, 2 * n, false),
            53..55 => self.process(group, n, true),
            55..67 => self.join(group, machine),
            67..73 => self.leave(group, machine),
            73..76 => self.crash(machine, n % 3),
            76..84 => self.world.start(machine),
            84..86 => self.world.cut(machine, next),
            86..92 => self.world.heal_between(machine, next),
            92..95 => self.world.flap(machine, next),
            95..99 => self.world.move_leader(self.queue, machine),
            _ => self.world.hang(machine, n as u64 * 4_000),
        }
        self.pass(pause);
    }

    /// Heals all faults, and checks that the members that are left process everything.
    fn recover(&mut self) {
        for machine in 0..N_MACHINES {
            self.world.heal_between(machine, (machine + 1) % N_MACHINES);
            self.world.start(machine);
        }
        self.n_sent += 1;
        let until = self.world.now + RECOVERY_MS;
        let is_done = |run: &Self| {
            let n_processed = run.groups.iter().map(|it| it.processed.len() as u64).min();
            run.n_confirmed == run.n_sent && n_processed == Some(2 * run.n_sent)
        };
        while !is_done(self) {
            assert!(self.world.now < until, "S4: a group or the publisher is stuck");
            self.publish(0, 0);
            for group in 0..self.groups.len() {
                if self.groups[group].members.is_empty() {
                    self.join(group, 1);
                }
                self.process(group, usize::MAX, false);
            }
            self.pass(POLL_MS);
        }
        let query = StreamCall::QuerySequence { reference: "w".into() };
        let sequence = ask_stream(&mut self.world, 2, self.queue, query);
        assert_eq!(sequence, Ok(StreamAnswer::Sequence(Some(self.n_sent - 1))), "S1");
    }
}

#[test]
fn invariants_hold_with_sequences_offsets_and_groups() {
    let (first, n) = (env_number("LEVERET_SEED", 0), env_number("LEVERET_SEEDS", 40));
    let (mut failures, mut n_handovers) = (String::new(), 0);
    for seed in first..first + n {
        let mut run = Run::new(seed, n == 1);
        let played = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            (0..STEPS).for_each(|_| run.step());
            run.recover();
        }));
        if played.is_err() {
            let trace = if n == 1 { run.world.history.join("\n") } else { String::new() };
            failures += &format!("{trace}\nseed {seed} fails");
        }
        n_handovers += run.n_handovers;
    }
    assert!(failures.is_empty(), "run a single seed to see its trace\n{failures}");
    assert!(n < 40 || n_handovers > 4 * n, "the runs exercise too little: {n_handovers}");
}
