//! Fault injection and healing. A disk is never lost if it has a queue's last in-sync replica.

use leveret_cluster::metadata::{ClusterCommand, SyncMode};
use rand::Rng;
use rand::seq::IteratorRandom;

use super::plan::{Kind, MACHINES};
use super::{RECOVERY_MS, Run};
use crate::testing::World;

/// The maximum duration of a self-healing fault, in milliseconds; longer than the fencing timeout.
pub(super) const FAULT_MS_MAX: u64 = 6_000;

/// Faults are numbered below this value. More frequent faults have several numbers.
const FAULTS: u32 = 23;

impl Run {
    /// Injects a random fault on a machine, or heals it.
    pub(super) fn fail(&mut self, at: usize) {
        let world = &mut self.world;
        let other = (at + world.random.random_range(1..MACHINES)) % MACHINES;
        let ms = FAULT_MS_MAX >> world.random.random_range(0..6);
        let is_enabled = |fault: &u32| self.plan.faults >> fault & 1 == 1;
        let fault = (0..FAULTS).filter(is_enabled).choose(&mut world.random);
        match fault.filter(|_| world.random.random_ratio(3, 4)).unwrap_or(FAULTS) {
            0..2 => self.crash(at),
            2 => self.restart(at),
            3 => self.power_cut(),
            4 => self.lose_disk(at, World::wipe),
            5 => self.lose_disk(at, World::roll_back_disk),
            6..8 => world.slow_disk(at, ms),
            8 => world.hang(at, ms),
            9 => world.cut(at, other),
            10 => world.cut_one_way(at, other),
            11 => world.flap(at, other),
            12 => world.stall(at, other, ms),
            13 => world.set_raft_partitioned(at, true),
            14 => {
                world.set_raft_partitioned(at, true);
                (1..MACHINES).for_each(|n| world.cut(at, (at + n) % MACHINES));
            }
            15..17 => world.move_leader(self.main, at),
            17 => {
                world.command(ClusterCommand::Drain { node: world.id(at) });
                self.pass(ms / 10);
                self.restart(at);
            }
            18 => _ = world.running(at).inspect(|node| node.limit_memory(0)),
            19 if self.plan.is_long => self.pass(12 * ms),
            20..FAULTS if self.plan.kind == Kind::Changing => {
                world.change_policy("main", &self.plan.policy(at + 1));
            }
            _ => self.heal([at, other].into_iter()),
        }
    }

    /// Crashes a process. A write in progress survives whole or not at all, because a torn write
    /// fails its checksum.
    pub(super) fn crash(&mut self, at: usize) {
        let kept = self.world.random.random_range(0..2);
        if let Some(mut user) = self.users[at].take() {
            user.end_purge(&mut self.ledger);
        }
        self.world.crash(at, kept);
        self.ledger.crashed();
    }

    fn restart(&mut self, at: usize) {
        self.crash(at);
        self.world.start(at);
    }

    pub(super) fn power_cut(&mut self) {
        (0..MACHINES).for_each(|at| self.crash(at));
        (0..MACHINES).for_each(|at| self.world.start(at));
    }

    fn lose_disk(&mut self, at: usize, lose: fn(&mut World, usize)) {
        let can_lose = |queue| self.world.metadata().can_spare(queue, self.world.id(at));
        if can_lose(self.main) && can_lose(self.dead) && !self.plan.promotes_always {
            self.crash(at);
            lose(&mut self.world, at);
        }
    }

    /// Starts the machines, and connects them to each other and to Raft.
    pub(super) fn heal(&mut self, machines: impl Iterator<Item = usize> + Clone) {
        for at in machines.clone() {
            machines.clone().for_each(|other| self.world.heal_link(at, other));
            self.world.set_raft_partitioned(at, false);
            self.world.start(at);
        }
    }

    /// Waits until all replicas, including those with manual sync, are in sync and have the commit
    /// index.
    pub(super) fn sync_all(&mut self) {
        self.wait_until("L1: a follower does not catch up", 2 * RECOVERY_MS, |run| {
            run.world.command(ClusterCommand::SetSync { queue: run.main, mode: SyncMode::Copy });
            run.pass(FAULT_MS_MAX);
            let mut replicas =
                run.world.metadata().queues().flat_map(|(_, record)| &record.replicas);
            replicas.all(|replica| replica.is_in_sync())
        });
        // Also let message TTLs expire.
        self.pass(FAULT_MS_MAX);
    }
}
