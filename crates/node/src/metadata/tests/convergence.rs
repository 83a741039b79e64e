//! Random topology changes on all nodes, under delays, pauses, network partitions, peer connection
//! resets, restarts and snapshots.
//!
//! After every step, each serving node must have every binding that was confirmed to a client. At
//! the end all routing tables must be equal.

use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::ParameterValue;
use leveret_engine::command::{ApplyTo, PolicySpec};
use rand::RngExt;

use super::*;
use crate::testing::seeds;

const STEPS: usize = 250;

/// Few names, so that changes collide. Each is declared with any durability.
const QUEUES: [&str; 3] = ["q0", "q1", "q2"];
const EXCHANGES: [&str; 3] = ["x0", "x1", "x2"];

struct Run {
    world: World,
    seed: u64,
    /// Unconfirmed binds from `stable` to `kept`: the client's node, the client and the key.
    pending: Vec<(usize, Client, String)>,
    /// The keys of the confirmed binds. Nothing removes them.
    confirmed: Vec<String>,
    /// Whether the changes include `ha-mode` policies and delayed exchanges.
    mirrors: bool,
}

impl Run {
    fn new(mut world: World, seed: u64) -> Self {
        // Most seeds transfer and recheck the set in many steps.
        Limits::set(|limits| {
            limits.transient_entries_per_step = [1024, 1, 3][seed as usize % 3];
            limits.transient_deferred_entries = [1024, 1024, 0, 4, 1024][seed as usize % 5];
        });
        apply(&mut world, 0, Command::DeclareExchange(transient_exchange("stable")));
        declare(&mut world, 0, durable_queue("kept"));
        Self { world, seed, pending: Vec::new(), confirmed: Vec::new(), mirrors: false }
    }

    fn below(&mut self, n: usize) -> usize {
        self.world.random.random_range(0..n)
    }

    fn step(&mut self, step: usize, with_faults: bool) {
        let on = self.below(self.world.len());
        match self.below(12) {
            0 if with_faults => self.fault(on),
            1 if self.below(3) == 0 => self.heal(),
            _ if !serves(&self.world, on) => {}
            2 => {
                let (mut client, key) = (client(&self.world, on), format!("key-{step}"));
                let bind = Command::Bind(binding("stable", "kept", &key));
                send(&mut self.world, &mut client, Call::Command(bind));
                self.pending.push((on, client, key));
            }
            _ => {
                let (mut client, command) = (client(&self.world, on), self.change());
                self.world.note(format!("on {on}: {command:?}"));
                send(&mut self.world, &mut client, Call::Command(command));
            }
        }
        let pause = [0, 0, 1, 3, 10, 40, 700][self.below(7)];
        self.world.run_for(pause);
        self.check_confirmed_binds();
    }

    fn change(&mut self) -> Command {
        let (queue, exchange) = (QUEUES[self.below(3)], EXCHANGES[self.below(3)]);
        let mut spec = binding(exchange, queue, ["a", "b"][self.below(2)]);
        if self.below(4) == 0 {
            spec.destination = Destination::Exchange(EXCHANGES[self.below(3)].into());
        }
        let durable = self.below(2) == 0;
        if self.mirrors && self.below(4) == 0 {
            return self.mirroring_change(exchange);
        }
        match self.below(14) {
            0..2 => Command::DeclareQueue(QueueDeclare { durable, ..durable_queue(queue) }),
            2..5 => {
                let (kind, auto_delete) = (["direct", "topic"][self.below(2)], self.below(2) == 0);
                let plain = durable_exchange(exchange);
                let kind = kind.into();
                Command::DeclareExchange(ExchangeDeclare { kind, durable, auto_delete, ..plain })
            }
            5 => delete_queue(queue),
            6 => delete_exchange(exchange),
            7..9 => Command::Unbind(spec),
            _ => Command::Bind(spec),
        }
    }

    fn mirroring_change(&mut self, exchange: &str) -> Command {
        let (vhost, name) = ("/".into(), "ha".into());
        match self.below(4) {
            0 => Command::DeletePolicy { vhost, name },
            1 => Command::PutPolicy(PolicySpec {
                vhost,
                name,
                pattern: "^q".into(),
                apply_to: ApplyTo::Queues,
                priority: 0,
                definition: vec![("ha-mode".into(), ParameterValue::String("all".into()))],
            }),
            _ => Command::DeclareExchange(ExchangeDeclare {
                name: exchange.into(),
                auto_delete: self.below(2) == 0,
                ..backing_queues::delayed(self.below(4) == 0)
            }),
        }
    }

    /// Checks that every queue that should have mirrors has them, and that every delayed exchange
    /// has its queue.
    fn check_mirrors(&self) {
        let topology = self.world.node(0).unwrap().state().topology().read();
        let vhost = topology.vhost("/").unwrap();
        for name in vhost.exchanges().filter_map(|exchange| exchange.backing_queue()) {
            let in_sync = vhost.queue(&name).map(|queue| self.world.in_sync(queue.id).len());
            assert_eq!(in_sync, Some(3), "seed {}: {name}", self.seed);
        }
        for queue in vhost.queues().filter(|it| it.wants_mirrors() && !it.is_backing_queue()) {
            assert_eq!(self.world.in_sync(queue.id).len(), self.world.len(), "seed {}", self.seed);
        }
    }

    fn fault(&mut self, of: usize) {
        let n = self.world.len();
        let (other, ms) = ((of + 1 + self.below(n - 1)) % n, self.below(7_000) as u64);
        // One node fails at a time, as the others have to form a majority.
        let are_all_up = self.world.metadata().nodes().all(|(_, node)| node.is_live());
        let may_fail = are_all_up && all_serve(&self.world);
        match self.below(8) {
            0 => self.world.flap(of, other),
            1 => self.world.stall(of, other, ms / 4),
            2 => self.world.cut(of, other),
            3 => self.world.cut_one_way(of, other),
            4 => self.world.install_snapshot(of),
            5 if may_fail => self.world.hang(of, ms),
            6 if may_fail => self.world.set_raft_partitioned(of, true),
            7 if may_fail => {
                self.pending.retain(|(on, ..)| *on != of);
                self.world.crash(of, 0);
            }
            _ => {}
        }
    }

    fn heal(&mut self) {
        for of in 0..self.world.len() {
            self.world.set_raft_partitioned(of, false);
            self.world.start(of);
            (0..of).for_each(|other| self.world.heal_between(of, other));
        }
    }

    fn check_confirmed_binds(&mut self) {
        for (_, mut client, key) in
            self.pending.extract_if(.., |(_, client, _)| client.has_response())
        {
            let answer = client.answer();
            assert!(matches!(answer, Answer::Applied(Ok(_))), "seed {}: {answer:?}", self.seed);
            self.confirmed.push(key);
        }
        for of in (0..self.world.len()).filter(|of| serves(&self.world, *of)) {
            let lacks = |key: &&String| route(&self.world, of, "stable", key).is_empty();
            let missing = self.confirmed.iter().find(lacks);
            assert_eq!(missing, None, "seed {}: node {of} serves without a binding", self.seed);
        }
    }

    fn end(mut self) -> usize {
        self.heal();
        self.world.run_for(20_000);
        self.check_confirmed_binds();
        assert!(all_serve(&self.world) && self.pending.is_empty(), "seed {}: stuck", self.seed);
        assert_converged(&self.world, &format!("seed {}", self.seed));
        self.check_mirrors();
        self.confirmed.len()
    }
}

#[test]
fn routing_tables_converge_under_faults() {
    let mut n_confirmed = 0;
    for seed in seeds(40) {
        let mut run = Run::new(ready(World::new(3 + seed as usize % 2 * 2, seed)), seed);
        (0..STEPS).for_each(|step| run.step(step, true));
        n_confirmed += run.end();
    }
    assert!(n_confirmed > seeds(40).count(), "only {n_confirmed} bindings were answered");
}

#[test]
fn routing_tables_converge_when_the_feature_level_rises_under_load() {
    for seed in seeds(20) {
        let mut run = Run::new(ready(World::at_v0(3, seed)), seed);
        (0..STEPS / 2).for_each(|step| run.step(step, false));
        run.world.raise_feature_level();
        (STEPS / 2..STEPS).for_each(|step| run.step(step, true));
        run.end();
    }
}

#[test]
fn routing_tables_converge_at_level_1_and_when_it_rises_under_faults() {
    for seed in seeds(20) {
        let mut run = Run::new(ready(World::at_v1(3, seed)), seed);
        (0..STEPS / 2).for_each(|step| run.step(step, true));
        run.world.raise_feature_level();
        assert_eq!(run.world.metadata().feature_level(), FeatureLevel::SUPPORTED);
        (STEPS / 2..STEPS).for_each(|step| run.step(step, true));
        run.end();
    }
}

#[test]
fn routing_tables_converge_while_queues_and_exchanges_become_mirrored() {
    for seed in seeds(20) {
        let world = if seed % 2 == 0 { World::at_v0(3, seed) } else { World::new(5, seed) };
        let mut run = Run { mirrors: true, ..Run::new(ready(world), seed) };
        (0..STEPS / 4).for_each(|step| run.step(step, false));
        run.world.raise_feature_level();
        (STEPS / 4..STEPS).for_each(|step| run.step(step, true));
        run.end();
    }
}
