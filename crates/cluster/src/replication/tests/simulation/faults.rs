//! Seeded fault injection. Processes crash or hang. Disks are slow, lost or rolled back.
//! Connections break in one or both directions. Operators drain nodes, move leaders and change
//! policies.

use super::world::{Event, World, id_of, index_of};
use crate::ids::DataDirId;
use crate::metadata::ClusterCommand;
use rand::RngExt;

/// The faults in progress.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// The node whose disk was lost or rolled back. No other fault is injected until it has
    /// registered: before that the cluster cannot know of the loss, and no protocol could survive a
    /// second fault.
    pub(super) disk_lost: Option<usize>,
}

/// A scheduled fault or repair.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Heal,
    Kill(usize),
}

impl World {
    pub(super) fn fault(&mut self, fault: Fault) {
        match fault {
            Fault::Heal => {
                for (from, to) in self.network.heal() {
                    self.reconnect(from, to);
                }
            }
            // Scheduled before the disk was lost, and suppressed like any other fault.
            Fault::Kill(_) if self.faults.disk_lost.is_some() => {}
            Fault::Kill(node) => self.crash(node, usize::MAX),
        }
    }

    pub(super) fn next_fault(&mut self) {
        if !self.injects_faults() {
            return self.end_faults();
        }
        let pause = self.random.random_range(50..800);
        self.at(pause, Event::NextFault);
        if let Some(node) = self.faults.disk_lost {
            if !self.is_registered(node) {
                return;
            }
            self.faults.disk_lost = None;
            if self.random.random_bool(0.5)
                && let Some(assignment) = self.raft.now().queue(self.queue)
                && let Some(leader) = assignment.leader.map(|leader| index_of(leader.node))
                && leader != node
            {
                // Crash the leader while the other replica is empty.
                self.crash(leader, usize::MAX);
                return self.restart(leader);
            }
        }
        let node = self.random.random_range(0..self.machines.len());
        let other = (node + self.random.random_range(1..self.machines.len())) % self.machines.len();
        match self.random.random_range(0..100) {
            0..10 => {
                self.crash(node, usize::MAX);
                self.restart(node);
            }
            10..20 => self.lose_power(node),
            20..23 => (0..self.machines.len()).for_each(|node| self.lose_power(node)),
            23..33 => {
                let duration = self.random.random_range(300..9_000);
                let machine = &mut self.machines[node];
                // Only a running process can hang.
                if machine.process.is_some() {
                    machine.paused_until = machine.paused_until.max(self.now + duration);
                }
            }
            33..40 => {
                let duration = self.random.random_range(500..6_000);
                self.machines[node].slow_until = self.now + duration;
            }
            40..60 => self.cut(node, other),
            60..66 => self.reconnect(node, other),
            66..76 => (0..self.machines.len()).for_each(|node| self.checkpoint(node)),
            76..82 => self.rolling_restart(node),
            82..88 => self.move_leader(node),
            88..91 => self.change_policy(),
            91..93 => {
                let machine = &self.machines[node];
                self.machines[node].backup = Some((machine.store, machine.disk.clone()));
            }
            _ => self.lose_disk(node),
        }
    }

    /// Heals all faults. A paused process stays paused to the end, so that its delayed events are
    /// not overtaken by newer ones.
    fn end_faults(&mut self) {
        self.fault(Fault::Heal);
        for node in 0..self.machines.len() {
            self.machines[node].slow_until = 0;
            self.at(1, Event::Start { node });
        }
    }

    fn restart(&mut self, node: usize) {
        let after = self.random.random_range(20..7_000);
        self.at(after, Event::Start { node });
    }

    /// Simulates a power loss, in which a random prefix of the unsynced writes survives.
    fn lose_power(&mut self, node: usize) {
        let surviving = self.random.random_range(0..=self.machines[node].disk.n_unsynced());
        self.crash(node, surviving);
        self.restart(node);
    }

    fn cut(&mut self, node: usize, other: usize) {
        match self.random.random_range(0..4) {
            0 => self.network.cut(node, other),
            1 => {
                self.network.cut(node, other);
                self.network.cut(other, node);
            }
            _ => {
                for third in (0..self.machines.len()).filter(|third| *third != node) {
                    self.network.cut(node, third);
                    self.network.cut(third, node);
                }
            }
        }
        let after = self.random.random_range(200..8_000);
        self.at(after, Event::Fault(Fault::Heal));
    }

    fn rolling_restart(&mut self, node: usize) {
        self.propose(node, ClusterCommand::Drain { node: id_of(node) });
        self.at(400, Event::Fault(Fault::Kill(node)));
        self.at(900, Event::Start { node });
    }

    fn move_leader(&mut self, to: usize) {
        let Some(assignment) = self.raft.now().queue(self.queue) else { return };
        let (queue, to, epoch) = (self.queue, id_of(to), assignment.epoch);
        let from = self.random.random_range(0..self.machines.len());
        let command = ClusterCommand::Transfer { queue, to, epoch, stopped: false };
        self.propose(from, command);
    }

    /// Changes the replication policy.
    fn change_policy(&mut self) {
        if self.raft.leader.is_none() {
            return;
        }
        let applied = match self.random.random_range(0..3) {
            0 => self.queues.set(&[("ha-mode", "all".into())]),
            1 => self.queues.set(&[("ha-mode", "all".into()), ("ha-sync-mode", "manual".into())]),
            _ => self.queues.set(&[("ha-mode", "exactly".into()), ("ha-params", 2.into())]),
        };
        let from = self.operator();
        self.raft.follow(&applied, from);
    }

    fn is_registered(&self, node: usize) -> bool {
        let state = self.raft.now();
        let process = self.machines[node].process.as_ref();
        let registered = process.and_then(|process| process.incarnation);
        state.is_live(id_of(node))
            && registered == state.node(id_of(node)).map(|node| node.incarnation)
    }

    /// Returns whether a node is registered and its replica, if any, is in sync.
    fn is_healthy(&self, node: usize) -> bool {
        let assignment = self.raft.now().queue(self.queue).unwrap();
        self.is_registered(node)
            && assignment.replica(id_of(node)).is_none_or(|replica| replica.is_in_sync())
    }

    /// Replaces a disk with an empty one or rolls it back, but only while the cluster is healthy.
    fn lose_disk(&mut self, node: usize) {
        let n = self.machines.len();
        let is_cluster_healthy = (0..n)
            .all(|node| self.is_healthy(node) && self.machines[node].paused_until <= self.now)
            && (0..n).all(|a| (0..n).all(|b| self.network.is_up(a, b)));
        let assignment = self.raft.now().queue(self.queue).unwrap();
        if !is_cluster_healthy || assignment.in_sync().count() < 2 {
            return;
        }
        // A rollback is detectable only if the node has reported a later group commit, and a
        // surviving node remembers that.
        let reported = if self.raft.leader == Some(node) {
            self.raft.now().node(id_of(node)).map_or(0, |node| node.durable)
        } else {
            self.raft.last_durable(id_of(node))
        };
        let backup = self.machines[node].backup.take().filter(|(_, disk)| disk.gcn < reported);
        self.faults.disk_lost = Some(node);
        self.checker.stats.lost_disks += 1;
        self.crash(node, usize::MAX);
        let machine = &mut self.machines[node];
        match backup {
            Some((store, mut disk)) => {
                disk.crash(0);
                (machine.store, machine.disk) = (store, disk);
            }
            None => {
                machine.store = DataDirId(machine.store.0 + 1);
                machine.disk = super::disk::Disk::default();
            }
        }
        self.restart(node);
    }
}
