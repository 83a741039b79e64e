//! [`Run`]: one seed's sequence of client actions, faults and events.

use rand::Rng;

use super::Scene;
use super::actions::{Action, Aim, declare_and_bind};
use super::recovery::RECOVERY_MS;
use super::user::User;
use super::watch::Watch;
use crate::testing::Touched;

/// The maximum number of actions and faults per run.
const STEPS: usize = 150;

/// The time without a lease after which the server closes client connections, in milliseconds.
pub(super) const CLOSE_CLIENTS_AFTER_MS: u64 = 10_000;

/// The most turns of a machine's connections at one instant.
const TURNS_MAX: usize = 10_000;

pub(super) struct Run {
    pub(super) scene: Scene,
    pub(super) watch: Watch,
    /// The clients by seat. A seat is empty after its connection has ended.
    pub(super) users: Vec<Option<User>>,
    pub(super) aim: Option<Aim>,
    /// The time of the last peer connection reset.
    pub(super) last_reset: u64,
    /// Whether a replica was lost with its disk, or an operator has changed a queue's members.
    pub(super) has_lost_members: bool,
    /// Whether a queue was stranded, which is too much traffic to repeat.
    pub(super) has_stranded: bool,
    /// The changes of queues that were proposed.
    pub(super) n_changes: u64,
}

impl Run {
    pub(super) fn new(scene: Scene) -> Self {
        let watch = Watch::default();
        Self {
            scene,
            watch,
            users: Vec::new(),
            aim: None,
            last_reset: 0,
            has_lost_members: false,
            has_stranded: false,
            n_changes: 0,
        }
    }

    pub(super) fn play(&mut self) {
        self.set_up();
        let until = self.scene.world.now + self.scene.plan.fault_phase_ms();
        for step in 0..STEPS {
            if self.scene.plan.level_rise.is_some_and(|rise| rise.at_step == step) {
                self.scene.world.raise_feature_level();
            }
            if self.scene.world.now < until {
                self.step();
            }
        }
        if !self.scene.plan.disk_sizes.is_empty() {
            self.replace_with_a_small_disk();
        }
        if self.scene.plan.replaces_nodes {
            self.replace_every_node();
        }
        self.recover();
    }

    /// Connects the clients, which declare and bind the queues.
    pub(super) fn set_up(&mut self) {
        self.users.resize_with(self.n_seats(), || None);
        (0..self.n_seats()).for_each(|seat| self.reconnect(seat));
        let (scene, mut scripts) = (&mut self.scene, [Vec::new(), Vec::new()]);
        for queue in scene.plan.shared_queues() {
            scripts[queue % 2].extend(declare_and_bind(queue, scene));
        }
        for (user, script) in self.users.iter_mut().flatten().zip(scripts) {
            user.request(script, scene);
        }
        self.serve_all();
        self.wait_until(RECOVERY_MS, |run| {
            let waiting = run.users.iter().flatten().find_map(User::waits_for);
            waiting.map_or(Ok(()), |what| Err(format!("L1: a new client waits for {what}")))
        });
    }

    pub(super) fn step(&mut self) {
        if self.scene.world.random.random_ratio(1, self.scene.plan.steps_per_fault) {
            self.fail(None);
        } else {
            self.act();
            let (usual, random) =
                (self.scene.plan.actions_per_aimed_fault, &mut self.scene.world.random);
            let odds = |aim: &Aim| if aim.action == Action::Purge { 2 } else { usual };
            if let Some(aim) = self.aim.filter(|aim| random.random_ratio(1, odds(aim))) {
                let delay =
                    random.random_range(1..if aim.action == Action::Purge { 6 } else { 10 });
                self.pass(delay);
                self.fail(Some(aim));
            }
        }
        let random = &mut self.scene.world.random;
        let longest = match random.random_range(0..100) {
            0..50 => 5,
            50..96 => 60,
            _ => 5_000,
        };
        let pause = random.random_range(0..longest);
        self.pass(pause);
    }

    /// Advances time. After each event the nodes are checked, and the clients run.
    pub(super) fn pass(&mut self, ms: u64) {
        let until = self.scene.world.now + ms;
        while let Some(touched) = self.scene.world.step(until) {
            self.scene.ledger.now = self.scene.world.now;
            match touched {
                Touched::One(machine) => self.serve(machine),
                Touched::All => {
                    (0..self.scene.world.len()).for_each(|machine| self.keep_house(machine));
                    self.serve_all();
                }
                Touched::Nothing => self.watch.look_at_raft(&mut self.scene),
            }
        }
        self.scene.ledger.now = self.scene.world.now;
    }

    /// Does the periodic work of the server's tasks.
    fn keep_house(&mut self, machine: usize) {
        let Some(node) = self.scene.world.running(machine) else { return };
        // Without a limit, only a page-out fault causes memory pressure. Publishers time out of it,
        // but reads wait for the next memory check, which the server runs ten times per second.
        let journal = node.state().journal();
        let awaits_check = journal.has_memory_pressure() && journal.has_throttled_loads();
        let limit = self.scene.plan.memory_bytes.or_else(|| awaits_check.then_some(usize::MAX));
        limit.inspect(|bytes| node.limit_memory(*bytes));
        let lease_until = node.state().lease_until().0;
        if lease_until > 0 && lease_until + CLOSE_CLIENTS_AFTER_MS <= self.scene.world.now {
            node.close_all("no majority");
        }
        self.watch.check_journal(machine, &self.scene);
        self.watch.note_outages(machine, &mut self.scene);
        self.watch.look_at_raft(&mut self.scene);
        Watch::check_bindings(machine, &self.scene);
        self.scene.world.pump_one(machine);
    }

    pub(super) fn serve_all(&mut self) {
        (0..self.scene.world.len()).for_each(|machine| self.serve(machine));
    }

    /// Checks a machine, and runs its connections until none is due.
    pub(super) fn serve(&mut self, machine: usize) {
        self.watch.look_at(machine, &mut self.scene);
        if self.scene.world.running(machine).is_none() {
            return;
        }
        if let Some(size) = self.scene.plan.disk_sizes.get(machine) {
            self.scene.world.measure_disk(machine, *size);
        }
        for _ in 0..TURNS_MAX {
            let mut is_idle = true;
            for seat in 0..self.users.len() {
                let user = self.users[seat].as_mut().filter(|user| user.machine == machine);
                let Some(user) = user else { continue };
                if user.poll(&mut self.scene) {
                    is_idle = false;
                    if user.is_closed {
                        self.disconnect(seat);
                    }
                    self.scene.world.pump_one(machine);
                    self.watch.look_at(machine, &mut self.scene);
                }
            }
            if is_idle {
                return;
            }
        }
        panic!("L1: a connection of machine {machine} spins");
    }

    pub(super) fn disconnect(&mut self, seat: usize) {
        if let Some(user) = self.users[seat].take() {
            self.watch.look_at_raft(&mut self.scene);
            let machine = user.machine;
            user.leave(&mut self.scene);
            self.scene.world.pump_one(machine);
        }
    }
}
