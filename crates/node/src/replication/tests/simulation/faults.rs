//! Fault injection and healing. A disk is never lost if it has a queue's last in-sync replica.

use leveret_cluster::admission::joining::{Replacement, replacement};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, NodeRole};
use leveret_engine::QueueId;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::actions::{Action, Aim};
use super::coverage::Milestone;
use super::ledger::Target;
use super::plan::{Feature, Kind};
use super::recovery::RECOVERY_MS;
use super::{Run, trace};
use crate::testing::{Impairment, World};

/// The maximum duration of a self-healing fault, in milliseconds; longer than the fencing timeout.
const FAULT_MS_MAX: u64 = 6_000;

/// The least time between two peer connection resets in a calm cluster, in milliseconds. A new
/// leader waits only a second for the consumers of other nodes.
const RESET_INTERVAL_MS: u64 = 700;

/// The time that the frames of a stalled connection need to arrive afterwards, in milliseconds.
const BACKLOG_MS: u64 = 200;

/// The errors of a wrong wall clock, in milliseconds.
const SKEWS_MS: [i64; 3] = [45_000, -45_000, 7_200_000];

/// The time after its start in which a restored replica must catch up or leave the ISR, in
/// milliseconds.
const CATCH_UP_MS: u64 = 12_000;

/// The most machines in one run, including forgotten ones.
const MACHINES_MAX: usize = 7;

/// The time that the frames of an impaired link need to arrive afterwards, in milliseconds.
const IMPAIRED_BACKLOG_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) enum Fault {
    MoveLeader,
    ResetConnection,
    PageOut,
    SlowDisk,
    ChangePolicy,
    /// Adds a member to a quorum queue or stream, or removes one.
    ChangeMembers,
    /// Changes a queue in place. See [`super::changes`].
    ChangeQueue,
    Crash,
    Restart,
    /// Drains a node and restarts it.
    RollingRestart,
    /// Drains a node and stops it.
    Shutdown,
    PowerCut,
    WipeDisk,
    RollBackDisk,
    /// Cuts the power, and gives one machine a disk snapshot that is too young for Raft to detect.
    RestoreSnapshot,
    /// Flips bits in the chunks of a follower, and runs its scrub.
    CorruptFollower,
    /// Damages chunks on several replicas. See [`super::damage`].
    DamageChunks,
    /// Restarts a machine with a wrong wall clock.
    SkewClock,
    Pause,
    /// Cuts two nodes off from each other; both still reach Raft and the others.
    PartialPartition,
    OneWayPartition,
    StallConnection,
    /// Cuts a node off from Raft only.
    LoseRaft,
    Isolate,
    /// Adds a node to the cluster, and forgets another.
    ReplaceNode,
    /// Takes the majority from a quorum queue or stream, while a client uses the other queues.
    StrandQueue,
    /// Lets the current faults last for more than a minute.
    Linger,
    /// Raises the memory or disk alarm of a node.
    Alarm,
    /// Gives one link a round trip of up to a second.
    SlowLink,
    /// Does so with all links of a node.
    DistantNode,
    /// Gives the links of a node little bandwidth.
    NarrowLinks,
    /// Makes large frames vanish on the links of a node, while small ones pass.
    BlackHole,
    /// Makes each fsync of a node take up to a second.
    SlowFsyncs,
    /// Makes the clients of a node stop reading.
    StalledReaders,
}

impl Fault {
    /// The faults that clients must not notice, with their weights.
    pub(super) const GENTLE: &[(Self, u32)] = &[
        (Self::MoveLeader, 3),
        (Self::ResetConnection, 2),
        (Self::PageOut, 1),
        (Self::SlowDisk, 2),
        (Self::ChangePolicy, 2),
        (Self::ChangeMembers, 1),
    ];

    /// The faults that can separate a client from a queue, with their weights.
    pub(super) const HARSH: &[(Self, u32)] = &[
        (Self::Crash, 2),
        (Self::Restart, 2),
        (Self::RollingRestart, 1),
        (Self::Shutdown, 1),
        (Self::PowerCut, 1),
        (Self::WipeDisk, 1),
        (Self::RollBackDisk, 1),
        (Self::RestoreSnapshot, 1),
        (Self::CorruptFollower, 1),
        (Self::SkewClock, 1),
        (Self::Pause, 2),
        (Self::PartialPartition, 1),
        (Self::OneWayPartition, 1),
        (Self::StallConnection, 1),
        (Self::LoseRaft, 2),
        (Self::Isolate, 1),
        (Self::ReplaceNode, 1),
        (Self::StrandQueue, 1),
        (Self::Linger, 1),
    ];

    /// The faults that last until the clients have been served beside them.
    pub(super) const LASTING: &[(Self, u32)] = &[
        (Self::SlowLink, 3),
        (Self::DistantNode, 3),
        (Self::NarrowLinks, 3),
        (Self::BlackHole, 3),
        (Self::SlowFsyncs, 3),
        (Self::StalledReaders, 3),
    ];

    pub(super) fn is_lasting(self) -> bool {
        Self::LASTING.iter().any(|(fault, _)| *fault == self)
    }

    pub(super) fn is_gentle(self) -> bool {
        Self::GENTLE.iter().any(|(fault, _)| *fault == self)
    }
}

impl Run {
    /// Injects a random fault, or heals two machines. With `aim` it hits the way between a client
    /// and the leader of its queue.
    pub(super) fn fail(&mut self, aim: Option<Aim>) {
        let members = self.scene.members();
        let queue = aim.and_then(|aim| self.scene.routes.id(aim.queue));
        let ends = queue.and_then(|queue| self.scene.leader(queue)).zip(aim.map(|aim| aim.machine));
        let random = &mut self.scene.world.random;
        let [at, other] = match ends.filter(|(leader, origin)| leader != origin) {
            Some((leader, origin)) if random.random_ratio(2, 3) => [leader, origin],
            Some((leader, origin)) => [origin, leader],
            None => members.sample_array(random).unwrap_or([members[0]; 2]),
        };
        let ms = FAULT_MS_MAX >> random.random_range(0..6);
        let faults = &self.scene.plan.faults.mix;
        let heals = random.random_ratio(1, 4);
        let mut fault = if heals { None } else { faults.choose(random) };
        // A purge is rare, and only a peer connection reset makes the same leader get it twice.
        if aim.is_some_and(|aim| aim.action == Action::Purge) && faults.has(Fault::ResetConnection)
        {
            fault = fault.map(|_| Fault::ResetConnection);
        }
        match fault {
            Some(Fault::ChangeQueue) => self.change_queue(aim),
            Some(Fault::Pause) => self.scene.pause(at, ms),
            Some(fault) if fault.is_gentle() => self.fail_gently(fault, (at, other), queue, ms),
            Some(fault) if fault.is_lasting() => self.impair(fault, at),
            Some(fault) => {
                self.scene.disturb();
                self.fail_harshly(fault, (at, other), ms);
            }
            None => self.heal(&[at, other]),
        }
        self.serve_all();
    }

    fn fail_gently(
        &mut self,
        fault: Fault,
        (at, other): (usize, usize),
        queue: Option<QueueId>,
        ms: u64,
    ) {
        let (plan, world) = (&self.scene.plan, &mut self.scene.world);
        let assigned = Vec::from_iter(world.metadata().queues().map(|(id, _)| id));
        let any = *assigned.choose(&mut world.random).unwrap();
        let queue = queue.filter(|queue| assigned.contains(queue)).unwrap_or(any);
        match fault {
            Fault::MoveLeader => {
                let to = world.in_sync(queue).choose(&mut world.random).copied();
                world.move_leader(
                    queue,
                    to.filter(|to| Some(*to) != world.leader(queue)).unwrap_or(at),
                );
            }
            Fault::ResetConnection => {
                let is_calm = self.scene.ledger.is_calm_since(world.now);
                if !is_calm || world.now >= self.last_reset + RESET_INTERVAL_MS {
                    self.last_reset = world.now;
                    self.scene.ledger.reset_at = world.now;
                    world.flap(at, other);
                }
            }
            Fault::PageOut => _ = world.running(at).inspect(|node| node.limit_memory(0)),
            Fault::SlowDisk => world.slow_disk(at, ms),
            Fault::ChangePolicy => {
                let can_change = |queue: &usize| {
                    let queue = &plan.queues[*queue];
                    queue.kind == Kind::MirroredChanging || queue.has(Feature::BoundedByPolicy)
                };
                if let Some(queue) =
                    plan.shared_queues().filter(can_change).choose(&mut world.random)
                {
                    self.change_policy(queue);
                }
            }
            _ => self.change_members(queue, at),
        }
    }

    fn change_members(&mut self, queue: QueueId, at: usize) {
        let world = &mut self.scene.world;
        let (record, node) = (world.metadata().queue(queue).unwrap(), world.id(at));
        if !record.placement.quorum {
            return;
        }
        self.has_lost_members = true;
        if record.replica(node).is_none() {
            world.command(ClusterCommand::AddReplica { queue, node });
        } else if record.replicas.len() > 2 {
            world.command(ClusterCommand::DropReplica { queue, node });
        }
    }

    fn fail_harshly(&mut self, fault: Fault, (at, other): (usize, usize), ms: u64) {
        let world = &mut self.scene.world;
        match fault {
            Fault::Crash => self.crash(at),
            Fault::Restart => self.restart(at),
            Fault::RollingRestart => {
                world.command(ClusterCommand::Drain { node: world.id(at) });
                self.pass(ms / 10);
                self.restart(at);
            }
            Fault::Shutdown => {
                world.command(ClusterCommand::Drain { node: world.id(at) });
                self.pass(ms / 10);
                self.crash(at);
            }
            Fault::PowerCut => self.power_cut(),
            // A repair keeps the data, which the cluster must treat as lost.
            Fault::WipeDisk if other.is_multiple_of(2) => {
                self.lose_disk(at, World::restart_repaired)
            }
            Fault::WipeDisk => self.lose_disk(at, World::wipe),
            Fault::RollBackDisk => self.lose_disk(at, World::roll_back_disk),
            Fault::RestoreSnapshot => self.restore_snapshot(at, ms),
            Fault::CorruptFollower => self.corrupt_follower(at),
            Fault::DamageChunks => self.damage_chunks(),
            Fault::SkewClock => {
                world.skew_clock(at, SKEWS_MS[other % SKEWS_MS.len()]);
                self.restart(at);
            }
            Fault::PartialPartition => world.cut(at, other),
            Fault::OneWayPartition => world.cut_one_way(at, other),
            Fault::StallConnection => {
                let stalled_until = &mut self.scene.ledger.stalled_until;
                *stalled_until = (world.now + ms + BACKLOG_MS).max(*stalled_until);
                world.stall(at, other, ms);
            }
            Fault::LoseRaft => world.set_raft_partitioned(at, true),
            Fault::Isolate => {
                world.set_raft_partitioned(at, true);
                (0..world.len()).filter(|other| *other != at).for_each(|it| world.cut(at, it));
            }
            Fault::ReplaceNode => self.replace_node(at),
            Fault::StrandQueue => self.strand_queue(),
            Fault::Alarm => self.raise_alarm(at),
            _ if self.scene.plan.faults.are_long => self.pass(70_000),
            _ => {}
        }
    }

    /// Starts a lasting fault on the impaired machine, which is `at` if there is none yet.
    fn impair(&mut self, fault: Fault, at: usize) {
        let at = *self.impaired.get_or_insert(at);
        self.scene.disturb();
        self.scene.ledger.stalled_until = u64::MAX;
        let mut peers = self.scene.members();
        peers.retain(|peer| *peer != at);
        let world = &mut self.scene.world;
        let ms = world.random.random_range(50..=1_000);
        let impairment = match fault {
            Fault::SlowLink => {
                peers = vec![*peers.choose(&mut world.random).unwrap()];
                Impairment::RoundTrip(ms)
            }
            Fault::DistantNode => Impairment::RoundTrip(ms),
            Fault::NarrowLinks => Impairment::Bandwidth(world.random.random_range(250..2_500)),
            Fault::BlackHole => Impairment::BlackHole(1_400),
            Fault::SlowFsyncs => return world.impair_disk(at, ms),
            Fault::StalledReaders => {
                for user in self.users.iter_mut().flatten().filter(|user| user.machine == at) {
                    user.set_reading(false, &mut self.scene);
                }
                return;
            }
            _ => unreachable!("{fault:?} does not last"),
        };
        for peer in peers {
            world.impair_link(at, peer, impairment);
        }
    }

    pub(super) fn end_lasting_faults(&mut self) {
        let Some(at) = self.impaired.take() else { return };
        self.scene.world.remove_impairments(at);
        self.scene.ledger.stalled_until = self.scene.world.now + IMPAIRED_BACKLOG_MS;
        for user in self.users.iter_mut().flatten() {
            user.set_reading(true, &mut self.scene);
        }
    }

    pub(super) fn raise_alarm(&mut self, at: usize) {
        let world = &mut self.scene.world;
        let reason = *["low on disk", "low on memory"].choose(&mut world.random).unwrap();
        if let Some(node) = world.running(at) {
            node.set_alarm(Some(reason.into()));
            self.alarmed.insert(at);
            world.pump_one(at);
            trace!(self.scene, "machine {at} is {reason}");
        }
    }

    /// Crashes a process. A write in progress survives whole or not at all, because a torn write
    /// fails its checksum.
    pub(super) fn crash(&mut self, at: usize) {
        if self.scene.world.node(at).is_none() {
            return;
        }
        self.scene.disturb();
        self.scene.reach(Milestone::Crash);
        let kept = self.scene.world.random.random_range(0..3);
        self.watch.before_crash(at, kept, &mut self.scene);

        self.scene.world.crash(at, kept);
        self.abandoned.retain(|(machine, _)| *machine != at);
        self.fleet.lose_process(at, &mut self.scene.world);
        for seat in 0..self.users.len() {
            if self.users[seat].as_ref().is_some_and(|user| user.machine == at) {
                self.disconnect(seat);
            }
        }
        self.watch.look_at_raft(&mut self.scene);
        self.watch.after_crash(&mut self.scene);
    }

    fn restart(&mut self, at: usize) {
        self.crash(at);
        self.scene.world.start(at);
    }

    pub(super) fn power_cut(&mut self) {
        let members = self.scene.members();
        members.iter().for_each(|at| self.crash(*at));
        members.iter().for_each(|at| self.scene.world.start(*at));
    }

    /// Returns whether every queue has an in-sync replica besides the one on this machine.
    fn can_lose_disk(&self, at: usize) -> bool {
        let (metadata, node) = (self.scene.world.metadata(), self.scene.world.id(at));
        let mut own = metadata.queues().filter(|(_, record)| record.replica(node).is_some());
        // An unclean promotion leaves the only copy of some messages on any disk.
        own.all(|(queue, _)| metadata.can_spare(queue, node))
            && !self.scene.plan.has_feature(Feature::PromotesAlways)
            && !self.scene.plan.has_feature(Feature::PromotesOnShutdown)
    }

    fn lose_disk(&mut self, at: usize, lose: fn(&mut World, usize)) {
        if self.can_lose_disk(at) {
            self.has_lost_members = true;
            self.crash(at);
            lose(&mut self.scene.world, at);
            if self.scene.world.node(at).is_some() {
                self.watch.after_rollback(at);
            }
        }
    }

    fn restore_snapshot(&mut self, at: usize, age_ms: u64) {
        self.heal_all();
        self.pass(FAULT_MS_MAX);
        self.scene.disturb();
        let copy = self.scene.world.copy_disk(at);
        for seat in 0..self.users.len() {
            let queue = self.scene.plan.shared_queues().choose(&mut self.scene.world.random);
            if let Some((user, queue)) = self.users[seat].as_mut().zip(queue) {
                user.publish(Target::Queue(queue), 2, &mut self.scene);
            }
        }
        self.serve_all();
        self.pass(age_ms);
        if !self.can_lose_disk(at) {
            return;
        }
        let members = self.scene.members();
        members.iter().for_each(|at| self.crash(*at));
        self.scene.world.restore_disk(at, copy);
        let catch_up_ms = self.scene.world.start_ms + CATCH_UP_MS;
        self.watch.after_restore(at, self.scene.world.now + catch_up_ms);
        members.iter().for_each(|at| self.scene.world.start(*at));
        self.pass(catch_up_ms);
        self.scene.disturb();
    }

    fn corrupt_follower(&mut self, at: usize) {
        self.heal_all();
        self.pass(FAULT_MS_MAX);
        self.scene.disturb();
        if !self.can_lose_disk(at) {
            return;
        }
        let world = &mut self.scene.world;
        let Some(node) = world.running(at) else { return };
        let cells = node.state().queues().all();
        let stored =
            cells.iter().filter(|it| it.replica.is_present() && it.journal.slot().is_some());
        let mut queues = Vec::from_iter(stored.map(|cell| cell.id));
        queues.retain(|queue| world.leader(*queue).is_some_and(|leader| leader != at));
        queues.sort_unstable();
        if let Some(&queue) = queues.choose(&mut world.random) {
            world.corrupt_chunks(at, queue);
            let mut scrubbed = world.damaged_live_chunks(at, queue);
            world.scrub(at);
            if world.metadata().feature_level() < FeatureLevel::V3 {
                // A follower's repair waits for the rise.
                world.raise_feature_level();
            }
            // Later faults may take the other replicas.
            self.wait_until(RECOVERY_MS, |run| {
                let (world, metadata) = (&run.scene.world, run.scene.world.metadata());
                let own = metadata.queue(queue).and_then(|record| record.replica(world.id(at)));
                // It is stale while it waits for disk space: its messages may have left the queue.
                if own.is_some_and(|own| metadata.needed_room(own).is_some()) {
                    return Ok(());
                }
                let damaged = world.damaged_live_chunks(at, queue);
                // A chunk that a snapshot or a truncation makes live needs the next scrub.
                scrubbed.retain(|key| damaged.contains(key));
                if damaged.iter().any(|key| !scrubbed.contains(key)) {
                    scrubbed.extend(&damaged);
                    run.scene.world.scrub(at);
                }
                damaged.first().map_or(Ok(()), |key| Err(format!("L1: {key} is not repaired")))
            });
        }
    }

    fn replace_node(&mut self, at: usize) {
        if self.scene.world.len() == MACHINES_MAX || !self.can_lose_disk(at) {
            return;
        }
        self.has_lost_members = true;
        let new = self.scene.world.add_machine(NodeRole::Data);
        self.scene.world.start(new);
        self.crash(at);
        self.pass(2_000);
        // The node stays if it now has the last in-sync replica of a queue.
        let world = &mut self.scene.world;
        let freed = replacement(world.metadata(), &format!("rabbit@{at}"));
        if let Some(Replacement::Forget(node)) = freed {
            world.command(ClusterCommand::Forget { node });
        }
    }

    fn strand_queue(&mut self) {
        let (plan, world) = (&self.scene.plan, &mut self.scene.world);
        let (others, stranded): (Vec<_>, Vec<_>) =
            plan.shared_queues().partition(|it| plan.queues[*it].is_classic());
        let (Some(&other), Some(&queue)) =
            (others.choose(&mut world.random), stranded.choose(&mut world.random))
        else {
            return;
        };
        if self.has_stranded {
            return;
        }
        let Some(id) = self.scene.routes.id(queue) else { return };
        let Some(leader) = world.leader(id).filter(|at| world.running(*at).is_some()) else {
            return;
        };
        self.has_stranded = true;
        let followers = world.in_sync(id).into_iter().filter(|at| *at != leader);
        followers.for_each(|at| world.cut(leader, at));
        let seat = self.add_user_at(leader);
        self.pass(2_500);
        for target in [queue].into_iter().chain([other; 30]) {
            if let Some(user) = &mut self.users[seat] {
                user.publish(Target::Queue(target), 1, &mut self.scene);
            }
            self.serve(leader);
            self.pass(20);
        }
    }

    /// Starts the machines, ends their alarms, and connects them to each other and to Raft.
    pub(super) fn heal(&mut self, machines: &[usize]) {
        let world = &mut self.scene.world;
        for &at in machines {
            machines.iter().for_each(|other| world.heal_between(at, *other));
            if world.is_raft_partitioned(at) {
                world.set_raft_partitioned(at, false);
            }
            world.start(at);
            if self.alarmed.remove(&at)
                && let Some(node) = world.node(at)
            {
                node.set_alarm(None);
                world.pump_one(at);
            }
        }
    }

    /// Heals all machines. Pauses and stalls end by themselves.
    pub(super) fn heal_all(&mut self) {
        trace!(self.scene, "all are healed");
        self.end_lasting_faults();
        self.heal(&self.scene.members());
        self.serve_all();
    }
}
