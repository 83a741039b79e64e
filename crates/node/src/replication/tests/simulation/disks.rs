//! Disks of different sizes. During the faults, replicas that fall out of sync
//! may not fit. Afterwards a node is replaced by one with a small disk while the clients rest, so
//! that only copies fill it. No alarm is raised: a disk that exceeds its size stands for one.

use leveret_cluster::metadata::{ReplicaRole, SyncMode};
use leveret_engine::Overflow;
use rand::seq::IndexedRandom;

use super::{Run, trace};
use crate::node::Node;

/// The size of a disk that no run fills, in bytes.
pub(super) const AMPLE_BYTES: u64 = 1 << 40;

/// The sizes of the other disks, in bytes. A message has 6,000.
pub(super) const SMALL_BYTES: [u64; 4] = [60_000, 150_000, 400_000, 1_000_000];

/// The space that the empty replicas of a run may take without room, in bytes.
const EMPTY_REPLICAS_BYTES: u64 = 40_000;

/// How long the small disk is watched, in milliseconds.
const WATCHED_MS: u64 = 20_000;

impl Run {
    pub(super) fn replace_with_a_small_disk(&mut self) {
        self.enlarge_disks();
        self.heal_all();
        self.wait_for_responses();
        self.sync_replicas(true);
        self.await_waits();
        self.has_lost_members = true;
        self.scene.disturb();
        let mut machines = self.scene.serving();
        machines.retain(|at| self.scene.members().contains(at));
        let old = *machines.choose(&mut self.scene.world.random).unwrap();
        let name = self.name_of(old);
        self.remove(old);
        self.wait_for_responses();
        self.await_dead_letters();
        self.scene.disturb();
        let size = *SMALL_BYTES.choose(&mut self.scene.world.random).unwrap();
        trace!(self.scene, "machine {old} is replaced by one with {size} bytes");
        self.scene.plan.resources.disk_sizes.push(size);
        let new = self.join();
        self.rename(new, name);
        self.watch_copies(new, size);
        self.check_shortages_are_reported(new);
        self.enlarge_disks();
        self.await_waits();
    }

    /// Lets the dead letters arrive that can, because they would fill the disk like publishes.
    /// A new leader applies its length limit only once it may deliver.
    fn await_dead_letters(&mut self) {
        for _ in 0..WATCHED_MS / 100 {
            let world = &self.scene.world;
            let mut nodes = (0..world.len()).filter_map(|at| world.node(at));
            if !nodes.any(|node| expects_dead_letters(node)) {
                return;
            }
            self.pass(100);
        }
    }

    fn enlarge_disks(&mut self) {
        trace!(self.scene, "all disks are enlarged");
        self.scene.plan.resources.disk_sizes = vec![AMPLE_BYTES; self.scene.world.len()];
        self.serve_all();
    }

    /// Checks that the copies to a new machine neither exceed its disk nor repeat (L2).
    fn watch_copies(&mut self, at: usize, size: u64) {
        let limit = size + EMPTY_REPLICAS_BYTES;
        for _ in 0..WATCHED_MS / 20 {
            self.pass(20);
            let used = self.scene.world.used_bytes(at);
            assert!(used <= limit, "L2: copies fill {used} bytes of {size} on machine {at}");
        }
        let written = self.scene.world.written_bytes(at);
        assert!(written <= 4 * limit, "L2: machine {at} has written {written} bytes for copies");
    }

    /// Checks that each copy to a machine has ended, or is reported and holds the waits (L1).
    fn check_shortages_are_reported(&mut self, at: usize) {
        let metadata = self.scene.world.metadata();
        let node = self.scene.world.id(at);
        let mut has_shortage = false;
        for (queue, assignment) in metadata.queues() {
            let replica = assignment.replica(node);
            let copy = replica.filter(|own| own.role == ReplicaRole::Learner(SyncMode::Copy));
            assert!(
                copy.is_none_or(|own| metadata.needed_room(own).is_some()),
                "L1: the copy of queue {queue} to machine {at} neither ends nor is reported"
            );
            has_shortage |= copy.is_some();
        }
        if has_shortage {
            trace!(self.scene, "a copy does not fit");
            for asked in self.scene.members() {
                assert!(!self.do_waits_pass(asked), "D1: the waits pass without a replica");
            }
        }
    }
}

fn expects_dead_letters(node: &Node) -> bool {
    node.state().queues().all().iter().any(|cell| {
        let queue = cell.queue.lock();
        let counts = queue.counts();
        let is_too_long = queue.settings().max_length.is_some_and(|max| counts.ready > max);
        counts.dead > 0
            || is_too_long && queue.is_leader() && queue.settings().overflow == Overflow::DropHead
    })
}
