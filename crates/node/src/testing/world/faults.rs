//! Faults of processes, disks and the network, and operator commands.

use leveret_cluster::ids::DataDirId;
use leveret_cluster::liveness::Controller;
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::QueueId;
use leveret_store::{MemoryStore, MessageStore};
use rand::RngExt;

use super::{Event, PADDED_EVERY_MS, SILENCE_MAX_MS, World};
use crate::testing::Impairment;

impl World {
    /// Crashes a process. Its disk retains the first `kept` of the unsynced group commits.
    pub(crate) fn crash(&mut self, of: usize, kept: usize) {
        let machine = &mut self.machines[of];
        if machine.process.take().is_none() {
            return;
        }
        machine.store = machine.store.crash(kept);
        self.note(format!("crash {of}"));
        for other in (0..self.machines.len()).filter(|other| *other != of) {
            self.network.reset(of, other);
            self.disconnect(of, other);
        }
    }

    /// Removes a stopped machine from the cluster permanently.
    pub(crate) fn forget(&mut self, of: usize) {
        let (node, now) = (self.machines[of].id, self.time());
        assert!(self.log.decide(ClusterCommand::Forget { node }, now).is_ok());
        self.broadcast_entries();
    }

    /// Transfers a queue's leadership to another machine, if that replica is in sync.
    pub(crate) fn move_leader(&mut self, queue: QueueId, to: usize) {
        let Some(epoch) = self.metadata().queue(queue).map(|record| record.epoch) else { return };
        let to = self.machines[to].id;
        self.command(ClusterCommand::Transfer { queue, to, epoch, stopped: false });
    }

    /// Partitions two machines from each other.
    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Heals the partition between two machines.
    pub(crate) fn heal_between(&mut self, a: usize, b: usize) {
        for (of, to) in [(a, b), (b, a)] {
            if self.network.is_cut(of, to) {
                self.note(format!("mend {of} {to}"));
                self.network.set(of, to, false);
                self.connect_one(of, to);
            }
        }
    }

    /// Resets the connection from `of` to `to`; the reverse direction is unaffected.
    pub(crate) fn flap(&mut self, of: usize, to: usize) {
        if self.network.is_cut(of, to) {
            return;
        }
        self.note(format!("flap {of} {to}"));
        self.network.renew(of, to);
        self.disconnect_one(of, to);
        self.pump();
        self.connect_one(of, to);
    }

    /// Cuts a machine off from Raft, or reconnects it. Frames between peers still flow.
    pub(crate) fn set_raft_partitioned(&mut self, of: usize, away: bool) {
        self.machines[of].away = away;
        self.note(format!("away {of} {away}"));
        self.broadcast_entries();
    }

    pub(crate) fn is_raft_partitioned(&self, of: usize) -> bool {
        self.machines[of].away
    }

    /// Cuts the connection from `of` to `to`; the reverse direction is unaffected.
    pub(crate) fn cut_one_way(&mut self, of: usize, to: usize) {
        if !self.network.is_cut(of, to) {
            self.note(format!("cut {of} {to}"));
            self.network.set(of, to, true);
            self.disconnect_one(of, to);
            self.pump();
        }
    }

    /// Delays all frames from `of` to `to` for `ms` milliseconds, without a disconnect.
    pub(crate) fn stall(&mut self, of: usize, to: usize, ms: u64) {
        self.note(format!("stall {of} {to} for {ms}"));
        self.network.send(of, to, self.now, ms);
    }

    /// Makes machine `to` take `ms` milliseconds for each replication frame from `of`.
    pub(crate) fn starve(&mut self, of: usize, to: usize, ms: u64) {
        self.note(format!("starve {of} {to} by {ms}"));
        self.network.set_frame_ms(of, to, ms);
    }

    /// Gives the link between two machines a lasting defect.
    pub(crate) fn impair_link(&mut self, a: usize, b: usize, impairment: Impairment) {
        // With one such link left, neither of its ends would be the sound one.
        if matches!(self.network.impairment(a, b), Some(Impairment::BlackHole(_))) {
            return;
        }
        self.note(format!("impair {a} {b} with {impairment:?}"));
        self.network.impair(a, b, Some(impairment));
        if let Impairment::BlackHole(_) = impairment {
            for (of, to) in [(a, b), (b, a)] {
                let path = self.network.number(of, to);
                let padded_in_ms = self.random.random_range(0..PADDED_EVERY_MS);
                self.at(padded_in_ms + SILENCE_MAX_MS, Event::TimesOut { of, to, path });
            }
        }
    }

    /// Gives a new machine's links the defects that a member has towards all other members.
    pub(super) fn extend_impairments(&mut self, new: usize) {
        let is_member = |at: &usize| !self.metadata().is_forgotten(self.id(*at));
        let members = Vec::from_iter((0..new).filter(is_member));
        for &of in &members {
            let peers = members.iter().filter(|to| **to != of);
            let links = peers.map(|to| self.network.impairment(of, *to));
            if let Some(all) = links.collect::<Option<Vec<_>>>() {
                self.network.impair(of, new, all.first().copied());
            }
        }
    }

    /// Makes each fsync of a machine take at least `ms` milliseconds.
    pub(crate) fn impair_disk(&mut self, of: usize, ms: u64) {
        self.note(format!("impair the disk of {of} by {ms}"));
        self.machines[of].fsync_ms = ms;
    }

    /// Removes the lasting defects of a machine's links and disk.
    pub(crate) fn remove_impairments(&mut self, of: usize) {
        self.note(format!("remove the impairments of {of}"));
        self.machines[of].fsync_ms = 0;
        for other in 0..self.len() {
            self.network.impair(of, other, None);
        }
    }

    /// Pauses a process for `ms` milliseconds, as with SIGSTOP.
    pub(crate) fn hang(&mut self, of: usize, ms: u64) {
        if let Some(process) = self.machines[of].process.as_mut().filter(|it| it.missed.is_none()) {
            process.missed = Some(Vec::new());
            self.note(format!("hang {of} for {ms}"));
            self.at(ms, Event::Wakes { of, generation: self.machines[of].generation });
        }
    }

    /// Delays the fsyncs that start within the next `ms` milliseconds until that time.
    pub(crate) fn slow_disk(&mut self, of: usize, ms: u64) {
        self.note(format!("slow disk {of} for {ms}"));
        self.machines[of].slow_until = self.now + ms;
    }

    /// Restarts a machine with an empty disk.
    pub(crate) fn wipe(&mut self, of: usize) {
        self.crash(of, 0);
        self.note(format!("wipe {of}"));
        let machine = &mut self.machines[of];
        machine.store = MemoryStore::new(machine.store.id());
        (machine.data_dir, machine.backup) = (DataDirId(machine.data_dir.0 + 100), None);
        self.start(of);
    }

    /// Restarts a machine whose store has a new id, as after `leveret repair`.
    pub(crate) fn restart_repaired(&mut self, of: usize) {
        self.crash(of, 0);
        self.note(format!("repair {of}"));
        let machine = &mut self.machines[of];
        (machine.data_dir, machine.backup) = (DataDirId(machine.data_dir.0 + 100), None);
        self.start(of);
    }

    /// Backs up a machine's disk, or restarts the machine from an earlier backup if Raft has
    /// recorded later progress and can thus detect the rollback.
    pub(crate) fn roll_back_disk(&mut self, of: usize) {
        let known = self.metadata().node(self.id(of)).map_or(0, |node| node.durable);
        let machine = &mut self.machines[of];
        machine.backup.get_or_insert_with(|| machine.store.crash(0));
        if let Some(backup) = machine.backup.take_if(|old| old.figures().durable.0 < known) {
            self.crash(of, 0);
            self.note(format!("set back {of}"));
            self.machines[of].store = backup;
            self.start(of);
        }
    }

    /// Returns a copy of a machine's disk, as a snapshot of its volume would have it.
    pub(crate) fn copy_disk(&mut self, of: usize) -> MemoryStore {
        self.machines[of].store.crash(0)
    }

    /// Puts a copy in the place of a stopped machine's disk. The Raft leader has restarted too, so
    /// it knows only the progress that its log has.
    pub(crate) fn restore_disk(&mut self, of: usize, copy: MemoryStore) {
        assert!(self.machines[of].process.is_none(), "machine {of} is running");
        self.note(format!("restore {of}"));
        (self.machines[of].store, self.controller) = (copy, Controller::new());
    }

    /// Commits a cluster command directly, and ignores a refusal.
    pub(crate) fn command(&mut self, command: ClusterCommand) {
        self.note(format!("{command:?}"));
        let _ = self.log.decide(command, self.time());
        self.broadcast_entries();
    }
}
