//! [`Run`]: one seed's sequence of client actions, faults and events.

use std::collections::BTreeSet;

use leveret_engine::view::Registry;
use rand::RngExt;

use super::actions::{Action, Aim, N_DECLARING_SEATS, declare_and_bind};
use super::case::{Case, STEPS};
use super::coverage::Milestone;
use super::devices::{self, Fleet};
use super::plan::Feature;
use super::recovery::RECOVERY_MS;
use super::scene::closes_clients;
use super::user::User;
use super::watch::Watch;
use super::wire::Style;
use super::workbench::Workbench;
use super::{Scene, progress, trace};
use crate::testing::streams::make_partition;
use crate::testing::{Socket, Touched};

/// The most turns of a machine's connections at one instant.
const TURNS_MAX: usize = 10_000;

/// The server's longest interval between memory checks, in milliseconds. They give the grants that
/// a small budget waits for; other runs check only at each heartbeat.
const MEMORY_CHECK_MS: u64 = 100;

pub(super) struct Run {
    pub(super) scene: Scene,
    pub(super) watch: Watch,
    /// The clients by seat. A seat is empty after its connection has ended.
    pub(super) users: Vec<Option<User>>,
    /// The sockets that their clients have closed and the node still reads, with their machines.
    pub(super) abandoned: Vec<(usize, Socket)>,
    pub(super) fleet: Fleet,
    pub(super) workbench: Workbench,
    pub(super) aim: Option<Aim>,
    /// The machine that all lasting faults hit, so that the others stay well connected.
    pub(super) impaired: Option<usize>,
    /// The machines with an alarm.
    pub(super) alarmed: BTreeSet<usize>,
    /// The time of the last peer connection reset.
    pub(super) last_reset: u64,
    /// Whether a replica was lost with its disk, or an operator has changed a queue's members.
    pub(super) has_lost_members: bool,
    /// Whether a queue was stranded, which is too much traffic to repeat.
    pub(super) has_stranded: bool,
}

impl Run {
    pub(super) fn new(scene: Scene) -> Self {
        Self {
            scene,
            watch: Watch::default(),
            users: Vec::new(),
            abandoned: Vec::new(),
            fleet: Fleet::default(),
            workbench: Workbench::default(),
            aim: None,
            impaired: None,
            alarmed: BTreeSet::new(),
            last_reset: 0,
            has_lost_members: false,
            has_stranded: false,
        }
    }

    pub(super) fn play(&mut self, case: &Case) {
        self.scene.world.random = case.generator("set-up");
        self.set_up();
        let until = self.scene.world.now + self.scene.plan.fault_phase_ms();
        for step in 0..STEPS {
            if self.scene.plan.operator.raises_level_at == Some(step) {
                self.scene.world.raise_feature_level();
            }
            Watch::note_level(&mut self.scene);
            if case.has_step(step) && self.scene.world.now < until {
                trace!(self.scene, "step {step}");
                self.scene.world.random = case.generator(step);
                self.step();
            }
        }
        self.scene.world.random = case.generator("recovery");
        self.end_holds();
        if self.impaired.is_some() {
            progress::check_service(self);
            self.end_lasting_faults();
        }
        if !self.scene.plan.resources.disk_sizes.is_empty() {
            self.replace_with_a_small_disk();
        }
        if self.scene.plan.operator.replaces_nodes {
            self.replace_every_node();
            self.end_holds();
        }
        self.recover();
        self.watch.check_budget();
        let world = &self.scene.world;
        if (0..world.len()).filter_map(|at| world.node(at)).any(|it| it.visibility_timeouts() > 0) {
            self.scene.reach(Milestone::VisibilityTimeout);
        }
    }

    fn end_holds(&mut self) {
        self.workbench.end_holds(&mut self.scene);
        self.serve_all();
    }

    /// Connects the clients, which declare and bind the queues.
    fn set_up(&mut self) {
        self.users.resize_with(self.n_seats(), || None);
        (0..self.n_seats()).for_each(|seat| self.reconnect(seat));
        let mut scripts = [const { Vec::new() }; N_DECLARING_SEATS];
        for queue in self.scene.plan.shared_queues() {
            scripts[queue % N_DECLARING_SEATS].extend(declare_and_bind(queue, &mut self.scene));
        }
        for (user, script) in self.users.iter_mut().flatten().zip(scripts) {
            user.request(script, &mut self.scene);
        }
        self.serve_all();
        self.wait_until(RECOVERY_MS, |run| {
            let waiting = run.users.iter().flatten().find_map(User::waits_for);
            waiting.map_or(Ok(()), |what| Err(format!("L1: a new client waits for {what}")))
        });
        for queue in self.scene.plan.queues.iter().filter(|it| it.has(Feature::Partitioned)) {
            make_partition(&mut self.scene.world, &queue.name);
        }
        if self.scene.plan.clients.has_devices {
            devices::set_up(self);
        }
        self.pass(0);
    }

    /// Returns the client in a seat that has one, and its scene.
    pub(super) fn user(&mut self, seat: usize) -> (&mut User, &mut Scene) {
        (
            self.users[seat].as_mut().expect("L1: a bystander has lost its connection"),
            &mut self.scene,
        )
    }

    /// Connects an additional client, and returns its seat.
    pub(super) fn add_user_with(&mut self, machine: usize, style: Style) -> usize {
        self.users.push(Some(User::connect(machine, style, &mut self.scene)));
        let seat = self.users.len() - 1;
        self.serve(machine);
        seat
    }

    /// Like [`Self::add_user_with`], for a client of AMQP 0-9-1 that acks each delivery at once.
    pub(super) fn add_user_at(&mut self, machine: usize) -> usize {
        let seat = self.add_user_with(machine, Style { prefetch: 50, ..Style::default() });
        if let Some(user) = &mut self.users[seat] {
            user.is_draining = true;
        }
        seat
    }

    /// Adds a client unless `seat` has one. Returns its seat, if it is connected.
    pub(super) fn keep_connected(
        &mut self,
        seat: &mut Option<usize>,
        machine: usize,
    ) -> Option<usize> {
        let is_gone = seat.is_none_or(|seat| self.users[seat].is_none());
        if is_gone && self.scene.world.running(machine).is_some() {
            *seat = Some(self.add_user_at(machine));
        }
        seat.filter(|seat| self.users[*seat].is_some())
    }

    fn step(&mut self) {
        if self.scene.plan.clients.has_devices {
            self.fleet.tick(&self.scene.serving(), &mut self.scene.world);
            self.fleet.publish(&mut self.scene.world);
            self.serve_all();
        }
        if self.scene.world.random.random_ratio(1, self.scene.plan.faults.steps_per_fault) {
            self.fail(None);
        } else {
            self.act();
            let (usual, random) =
                (self.scene.plan.faults.actions_per_aimed_fault, &mut self.scene.world.random);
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
        if self.scene.plan.clients.give_up && self.scene.world.random.random_ratio(1, 4) {
            self.give_up();
            self.serve_all();
        }
    }

    /// Advances time. After each event the nodes are checked, and the clients run.
    pub(super) fn pass(&mut self, ms: u64) {
        let until = self.scene.world.now + ms;
        if self.scene.plan.resources.budget.is_some() {
            let first = (self.scene.world.now + 1).next_multiple_of(MEMORY_CHECK_MS);
            for time in (first..=until).step_by(MEMORY_CHECK_MS as usize) {
                self.pass_until(time);
                self.scene.world.pump();
                for machine in 0..self.scene.world.len() {
                    self.check_memory(machine);
                    self.scene.world.pump_one(machine);
                }
                self.serve_all();
            }
        }
        self.pass_until(until);
    }

    fn pass_until(&mut self, until: u64) {
        while let Some(touched) = self.scene.world.step(until) {
            self.scene.ledger.now = self.scene.world.now;
            match touched {
                Touched::One(machine) => {
                    self.watch.note_late_renewal(machine, &mut self.scene);
                    self.serve(machine);
                }
                Touched::All => {
                    self.watch.look_at_raft(&mut self.scene);
                    self.scene.expire_abandoned_requests();
                    self.fleet.tick(&self.scene.serving(), &mut self.scene.world);
                    (0..self.scene.world.len()).for_each(|machine| self.keep_house(machine));
                    self.serve_all();
                }
                Touched::Nothing => self.watch.look_at_raft(&mut self.scene),
            }
        }
        self.scene.ledger.now = self.scene.world.now;
    }

    fn check_memory(&self, machine: usize) {
        let Some(node) = self.scene.world.running(machine) else { return };
        Watch::check_bodies_count(machine, node);
        // Without a limit, only a page-out fault causes memory pressure. It throttles publishers
        // and reads until the next memory check, which the server runs ten times per second.
        let awaits_check = node.state().journal().pressure().is_behind();
        let limit =
            self.scene.plan.resources.memory_bytes.or_else(|| awaits_check.then_some(usize::MAX));
        if let Some(bytes) = limit {
            node.limit_memory(bytes);
            Watch::check_blocks_count(machine, node);
        }
        node.chunk_loader().review_stalled_consumers(self.scene.world.time());
        node.resources().review_huge_turns(self.scene.world.time());
    }

    /// Does the periodic work of the server's tasks.
    fn keep_house(&mut self, machine: usize) {
        self.check_memory(machine);
        let Some(node) = self.scene.world.running(machine) else { return };
        if closes_clients(&self.scene.world, machine) {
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
        let Some(node) = self.scene.world.running(machine) else { return };
        if let Some(limits) = self.scene.plan.resources.budget
            && node.memory().limits() != limits
        {
            node.set_memory_limits(limits);
        }
        self.scene.plan.resources.write_backlog.inspect(|bytes| node.set_write_backlog(*bytes));
        if let Some(size) = self.scene.plan.resources.disk_sizes.get(machine) {
            self.scene.world.measure_disk(machine, *size);
        }
        for _ in 0..TURNS_MAX {
            let mut is_idle = !self.serve_abandoned(machine);
            if self.fleet.serve(machine, &mut self.scene.world) {
                is_idle = false;
                self.scene.world.pump_one(machine);
                self.watch.look_at(machine, &mut self.scene);
            }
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

    /// Lets a machine read the sockets whose clients have gone, up to their end. Returns whether
    /// one was due.
    fn serve_abandoned(&mut self, machine: usize) -> bool {
        let now = self.scene.world.time_of(machine);
        let is_due = |(at, socket): &(usize, Socket)| {
            *at == machine && (socket.is_due(now) || socket.is_at_end(now))
        };
        let Some(index) = self.abandoned.iter().position(is_due) else { return false };
        let socket = &mut self.abandoned[index].1;
        if !socket.poll(now) || socket.is_at_end(now) {
            self.abandoned.remove(index).1.close(now);
        }
        self.scene.world.pump_one(machine);
        self.watch.look_at(machine, &mut self.scene);
        true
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
