//! An operator who replaces every node in turn, as `docs/guide/lost-node.md`
//! says. The operator knows nothing about the replicas, and goes on as soon as the two waits pass
//! on any one node.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::liveness::REPLACE_AFTER_MS;
use leveret_cluster::metadata::{ClusterCommand, Metadata, NodeRole};
use leveret_engine::QueueId;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::recovery::RECOVERY_MS;
use super::{Run, trace};

/// The longest that the new disk stalls, in milliseconds. It draws the copies out.
const SLOW_DISK_MS_MAX: u64 = 4_000;

/// The most client actions between a replacement and the waits.
const ACTIONS_MAX: usize = 20;

/// A way to replace a node or its disk.
#[derive(Clone, Copy, Debug)]
enum Method {
    /// The node returns with an empty message store.
    Wipe,
    /// The node returns with a repaired message store.
    Repair,
    /// The node is forgotten, and a new one takes its name.
    ForgetThenJoin,
    /// A new node joins, and takes the name of the old one once that is forgotten.
    JoinThenForget,
}

impl Run {
    pub(super) fn replace_every_node(&mut self) {
        self.heal_all();
        self.wait_for_responses();
        self.sync_replicas(true);
        let mut machines = self.scene.serving();
        machines.retain(|at| self.scene.members().contains(at));
        machines.shuffle(&mut self.scene.world.random);
        self.has_lost_members = true;
        self.await_waits();
        for old in machines {
            self.check_is_spare(old);
            let new = self.replace(old);
            let stall_ms = self.scene.world.random.random_range(0..SLOW_DISK_MS_MAX);
            self.scene.world.slow_disk(new, stall_ms);
            self.serve_all();
            self.let_clients_act();
            self.await_waits();
        }
    }

    fn let_clients_act(&mut self) {
        for _ in 0..self.scene.world.random.random_range(0..ACTIONS_MAX) {
            self.act();
            let pause_ms = self.scene.world.random.random_range(0..40);
            self.pass(pause_ms);
        }
    }

    /// Asks random nodes until the waits pass on one.
    pub(super) fn await_waits(&mut self) {
        self.wait_until(2 * RECOVERY_MS, |run| {
            let at = *run.scene.members().choose(&mut run.scene.world.random).unwrap();
            match run.do_waits_pass(at) {
                true => Ok(()),
                false => Err("L1: the waits of the runbook pass on no node".to_owned()),
            }
        });
    }

    /// Runs the health checks on a machine. Like them, it first waits for a new lease, so that the
    /// node's metadata is current.
    pub(super) fn do_waits_pass(&mut self, at: usize) -> bool {
        let Some(node) = self.scene.world.running(at).cloned() else { return false };
        let lease = node.state().lease_until();
        for _ in 0..100 {
            if node.state().lease_until() > lease {
                let id = self.scene.world.id(at);
                let connected = node.state().peers().connected_nodes();
                return node.with_metadata(|metadata| {
                    is_safe_to_stop(metadata, id) && !has_returning_node(metadata, &connected)
                });
            }
            self.pass(10);
        }
        false
    }

    /// Checks that the disk that is about to go is not the last with all messages of a queue (D1).
    fn check_is_spare(&self, at: usize) {
        let Some(node) = self.scene.world.node(at) else { return };
        if let Some(cell) = self.last_replicas(at).find_map(|id| node.state().queues().get(id)) {
            let queue = cell.queue.lock();
            panic!(
                "D1: the waits have passed, and replacing machine {at} loses the last complete \
                 replica of {}, with {} messages",
                queue.name(),
                queue.n_messages()
            );
        }
    }

    /// Returns the queues whose only complete replica is on a machine.
    fn last_replicas(&self, at: usize) -> impl Iterator<Item = QueueId> {
        let (metadata, node) = (self.scene.world.metadata(), self.scene.world.id(at));
        metadata.queues().filter(move |(_, it)| it.complete().eq([node])).map(|(queue, _)| queue)
    }

    /// Replaces a machine or its disk, and returns the machine that has taken its place.
    fn replace(&mut self, old: usize) -> usize {
        use Method::{ForgetThenJoin, JoinThenForget, Repair, Wipe};
        let methods = [Wipe, Repair, ForgetThenJoin, JoinThenForget];
        let method = *methods.choose(&mut self.scene.world.random).unwrap();
        trace!(self.scene, "machine {old} is replaced: {method:?}");
        self.scene.disturb();
        let name = self.name_of(old);
        let new = match method {
            Wipe => {
                self.crash(old);
                self.scene.world.wipe(old);
                old
            }
            Repair => {
                self.crash(old);
                self.scene.world.restart_repaired(old);
                old
            }
            ForgetThenJoin => {
                self.remove(old);
                self.join()
            }
            JoinThenForget => {
                let new = self.join();
                self.let_clients_act();
                self.await_waits();
                self.remove(old);
                new
            }
        };
        self.watch.after_rollback(new);
        self.rename(new, name);
        new
    }

    pub(super) fn rename(&mut self, at: usize, name: Arc<str>) {
        let node = self.scene.world.id(at);
        self.scene.world.command(ClusterCommand::SetIdentity { node, name, address: "".into() });
    }

    pub(super) fn name_of(&self, at: usize) -> Arc<str> {
        let world = &self.scene.world;
        Arc::clone(&world.metadata().node(world.id(at)).unwrap().name)
    }

    pub(super) fn join(&mut self) -> usize {
        let new = self.scene.world.add_machine(NodeRole::Data);
        self.scene.world.start(new);
        self.serve_all();
        new
    }

    /// Stops a machine and forgets it. In a long run, the cluster first replaces it by itself.
    pub(super) fn remove(&mut self, at: usize) {
        self.stop(at);
        // Health reports lag, so a partition that has just healed can fence a node after the waits.
        // The cluster then refuses to forget this one, so the operator starts it again.
        if self.last_replicas(at).next().is_some() {
            self.heal_all();
            self.wait_for_responses();
            self.sync_replicas(true);
            self.await_waits();
            self.stop(at);
        }
        if self.scene.plan.faults.are_long && self.scene.world.random.random() {
            self.pass(REPLACE_AFTER_MS);
        }
        self.scene.world.forget(at);
        self.serve_all();
    }

    /// Stops a machine on which the waits have passed, and waits until it is fenced.
    fn stop(&mut self, at: usize) {
        self.check_is_spare(at);
        self.crash(at);
        self.wait_until(RECOVERY_MS, |run| {
            match run.scene.world.metadata().is_live(run.scene.world.id(at)) {
                true => Err(format!("L1: machine {at} is not fenced")),
                false => Ok(()),
            }
        });
    }
}

/// Returns whether a data node runs but is not in service, which fails both health checks.
fn has_returning_node(metadata: &Metadata, connected: &[NodeId]) -> bool {
    let mut nodes = connected.iter().filter_map(|id| metadata.node(*id));
    nodes.any(|node| node.role == NodeRole::Data && !node.is_live())
}

/// Returns whether the queues let `node-is-quorum-critical` and `node-is-mirror-sync-critical` pass
/// on a node.
fn is_safe_to_stop(metadata: &Metadata, node: NodeId) -> bool {
    let Some(own) = metadata.node(node) else { return false };
    metadata.queues().all(|(queue, assignment)| {
        let replicas = metadata.replica_set(queue).unwrap();
        let is_critical = match assignment.placement.quorum {
            true => replicas.needs_for_majority(&own.name),
            false => replicas.needs_as_leader(&own.name),
        };
        !is_critical && !metadata.redundancy(queue).is_some_and(|found| found.is_restoring)
    })
}
