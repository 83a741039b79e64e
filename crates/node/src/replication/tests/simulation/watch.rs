//! Looks inside the nodes after each event. It checks the invariants that clients cannot observe,
//! and tells the other checkers about deletions, crashes and promotions.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ids::{Incarnation, NodeId, Position};
use leveret_cluster::limits::Limits;
use leveret_cluster::liveness::LEASE_MS;
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::drops::{DropSite, Dropped};
use leveret_engine::{BindingSpec, Destination, QueueId, QueueKind, Table, Timestamp};
use leveret_frontend::memory::{MemoryUse, UNCOUNTED_BYTES_MAX};

use super::coverage::Milestone;
use super::ledger::Target;
use super::plan::Kind;
use super::user::KEY;
use super::{Scene, trace};
use crate::node::Node;
use crate::state::{Leads, QueueCell};

/// The newest commit records, which the next groups retire or relocate. Records that wait for
/// an fsync come on top.
const RECENT_RECORDS: usize = 6;

/// The timers of a node that belong to no queue.
const NODE_TIMERS_MAX: usize = 7;

/// The time after which a node nacks the publishes to a queue that it cannot use, in milliseconds.
const REFUSED_AFTER_MS: u64 = 60_000;

/// All uses of the memory budget.
pub(super) const MEMORY_USES: [MemoryUse; 11] = [
    MemoryUse::Uploads,
    MemoryUse::Unreserved,
    MemoryUse::Messages,
    MemoryUse::Reads,
    MemoryUse::Queued,
    MemoryUse::Deliveries,
    MemoryUse::Output,
    MemoryUse::Unstored,
    MemoryUse::Logs,
    MemoryUse::HeldInput,
    MemoryUse::FanOuts,
];

#[derive(Default)]
pub(super) struct Watch {
    /// The number of Raft entries at the last look.
    n_entries: usize,
    committed: BTreeMap<QueueId, Committed>,
    /// For each queue of the plan, the last time when its leader was the only replica of a
    /// classic queue.
    single_until: BTreeMap<usize, u64>,
    /// The largest total size of the replication logs on each machine, since its window was last
    /// within its limit.
    log_bytes_max: BTreeMap<usize, u64>,
    /// The same for a window that is within its limit only by retirements that are not synced yet.
    log_bytes_unsynced: BTreeMap<usize, u64>,
    /// The most groups that have waited in a machine's earlier processes, until its window is
    /// within its limit again.
    n_waiting_at_crash: BTreeMap<usize, usize>,
    /// The largest total size that the logs on each machine ever had.
    log_bytes_ever: BTreeMap<usize, u64>,
    /// The last time when each machine had fsynced all its writes.
    synced_at: BTreeMap<usize, u64>,
    /// The end of each machine's lease at the last look for outages.
    leases: BTreeMap<usize, Timestamp>,
    /// The last lease renewal at which each machine could use each queue.
    usable_at: BTreeMap<(usize, QueueId), u64>,
    /// The last time at which each machine could reach each queue's leader, with its majority.
    served_at: BTreeMap<(usize, QueueId), u64>,
    /// A machine with an undetected older disk, and the time by which its replicas must have caught
    /// up or left the ISR. They must not lead before that with entries missing.
    restored: Option<(usize, u64)>,
    /// The live nodes at the last look.
    live: Vec<NodeId>,
    /// A limited excess is reported at the end of the run, so that it hides no larger one.
    has_exceeded_budget: bool,
}

/// The last entry that a leader has committed, and its history.
#[derive(Default)]
struct Committed {
    lineage: u32,
    upto: Position,
    n_complete: usize,
    /// Whether the leader has released electable replicas, and the ISR is no majority yet.
    has_released: bool,
    n_electable: usize,
    /// The processes of the in-sync replicas.
    in_sync: Vec<(NodeId, Incarnation)>,
}

impl Watch {
    /// Looks at the committed metadata, if it has changed.
    pub(super) fn look_at_raft(&mut self, scene: &mut Scene) {
        if std::mem::replace(&mut self.n_entries, scene.world.n_entries()) == self.n_entries {
            return;
        }
        for (id, record) in scene.world.metadata().queues() {
            scene.assigned.insert(id);
            let committed = self.committed.entry(id).or_default();
            let process = |node| Some((node, scene.world.metadata().node(node)?.incarnation));
            committed.in_sync = record.in_sync().filter_map(process).collect();
            let (n_electable, n_complete) = (record.electable().count(), record.complete().count());
            committed.has_released |=
                n_electable < committed.n_electable && n_complete < committed.n_complete;
            committed.has_released &= !record.has_quorum();
            (committed.n_electable, committed.n_complete) = (n_electable, n_complete);
            if record.lineage > committed.lineage {
                (committed.lineage, committed.upto) = (record.lineage, Position::default());
            }
        }
        // One event can commit both the promotion and the deletion of a queue.
        for id in scene.world.take_moved_queues() {
            match scene.index_of(id) {
                Some(queue) => scene.ledger.leader_moved(queue),
                None => scene.ledger.moves_interrupted(),
            }
        }
        for id in scene.world.unclean_queues() {
            scene.index_of(id).inspect(|queue| scene.ledger.promoted_unclean(*queue));
        }
        self.note_lost_mirrors(scene);
        // One event can fence a node and unfence another.
        let live = scene.world.metadata().nodes().filter(|(_, node)| node.is_live());
        let live = Vec::from_iter(live.map(|(id, _)| id));
        if self.live != live {
            self.live = live;
            self.after_crash(scene);
        }
        scene.look_for_deletions();
    }

    /// A mirrored non-durable queue may be deleted once no process of its last ISR is live.
    fn note_lost_mirrors(&self, scene: &mut Scene) {
        let metadata = scene.world.metadata();
        let is_live = |(node, process): &(NodeId, Incarnation)| {
            metadata.node(*node).is_some_and(|it| it.is_live() && it.incarnation == *process)
        };
        for queue in scene.plan.shared_queues().filter(|it| !scene.plan.queues[*it].is_durable()) {
            let committed = scene.routes.id(queue).and_then(|id| self.committed.get(&id));
            if committed.is_some_and(|committed| !committed.in_sync.iter().any(is_live)) {
                scene.routes.orphan(queue);
            }
        }
    }

    /// Checks that no machine has ever exceeded a member's peak (M1).
    pub(super) fn check_budget(&self) {
        assert!(!self.has_exceeded_budget, "M1: a machine has held over three times its budget");
    }

    /// Checks that the budget counts the large bodies in a machine's queues (M4).
    pub(super) fn check_bodies_count(machine: usize, node: &Node) {
        let mut bodies = BTreeMap::new();
        for cell in node.state().queues().all() {
            let queue = cell.queue.lock();
            bodies.extend(queue.log().shared_bodies().map(|body| (body.as_ptr(), body.len())));
        }
        let held: usize = bodies.into_values().filter(|len| *len > UNCOUNTED_BYTES_MAX).sum();
        let uses = [MemoryUse::Messages, MemoryUse::Reads, MemoryUse::Logs];
        let counted: usize = uses.map(|purpose| node.memory().used_for(purpose)).iter().sum();
        assert!(held <= counted, "M4: machine {machine} counts {counted} of {held} body bytes");
    }

    /// Checks that a memory check has counted all other bytes of those queues' blocks (M4).
    pub(super) fn check_blocks_count(machine: usize, node: &Node) {
        let small_bytes = |cell: &Arc<QueueCell>| {
            let queue = cell.queue.lock();
            let bodies = queue.log().shared_bodies().map(|body| body.len());
            queue.log().block_memory()
                - bodies.filter(|len| *len > UNCOUNTED_BYTES_MAX).sum::<usize>()
        };
        let held: usize = node.state().queues().all().iter().map(small_bytes).sum();
        let counted = node.memory().used_for(MemoryUse::Queued);
        assert!(held <= counted, "M4: machine {machine} counts {counted} of {held} block bytes");
    }

    /// Returns whether a quorum queue is known to lack a possible leader in some majority.
    pub(super) fn has_released(&self, queue: QueueId) -> bool {
        self.committed.get(&queue).is_some_and(|committed| committed.has_released)
    }

    /// Looks at the queues of a machine that has handled an event.
    pub(super) fn look_at(&mut self, machine: usize, scene: &mut Scene) {
        self.look_at_raft(scene);
        let Some(node) = scene.world.running(machine).cloned() else { return };
        if scene.world.survives_crash(machine, 0) {
            self.synced_at.insert(machine, scene.world.now);
        }
        note_drops(&node, scene);
        let (mut log_bytes, cells) = (0, node.state().queues().all());
        for cell in &cells {
            log_bytes += self.check_replica(machine, cell, scene);
        }
        let peak = self.log_bytes_max.entry(machine).or_default();
        if log_bytes > *peak {
            *peak = log_bytes;
            let ever = self.log_bytes_ever.entry(machine).or_default();
            *ever = log_bytes.max(*ever);
        }
        if let Some(limits) = scene.plan.resources.budget {
            // Other bounds apply to these, and a body that queues share counts once for each.
            let small = [MemoryUse::Queued, MemoryUse::Deliveries];
            let small_bytes: usize = small.map(|it| node.memory().used_for(it)).iter().sum();
            let held = node.memory().used() - small_bytes;
            let max = limits.total + limits.largest_without_turn();
            if held > limits.member_peak() && !self.has_exceeded_budget {
                self.has_exceeded_budget = true;
                trace!(scene, "{machine} exceeds its peak: {:?}", node.memory());
            }
            let is_member = node.membership().is_some();
            assert!(
                held <= if is_member { 3 * max } else { max },
                "M1: machine {machine} holds {held} bytes with a budget of {max}"
            );
        }
        let n_timers = node.state().timers().len();
        assert!(
            n_timers <= cells.len() + NODE_TIMERS_MAX,
            "L2: machine {machine} has {n_timers} timers"
        );

        for queue in 0..scene.plan.queues.len() {
            let Some(id) = scene.routes.id(queue) else { continue };
            let Some(cell) = cells.iter().find(|cell| cell.id == id) else {
                if id.is_transient() && !scene.exists(id) {
                    scene.routes.deleted(queue, &mut scene.ledger);
                }
                continue;
            };
            // Nothing is routed to a queue while its deletion is decided, even if that then fails.
            if cell.is_deleting() {
                scene.routes.doubt_queue(queue, &mut scene.ledger);
            }
            let is_quorum =
                node.state().queue_meta(id).is_some_and(|meta| meta.kind == QueueKind::Quorum);
            let was_single = self.single_until.contains_key(&queue);
            if is_quorum && was_single && scene.leader(id) == Some(machine) {
                scene.ledger.note_quorum(queue);
            } else if !is_quorum
                && scene.plan.clients.has_transient_messages
                && n_replicas(&node, id) <= 1
            {
                self.single_until.insert(queue, scene.world.now);
                scene.ledger.note_classic(queue);
            }
        }
    }

    /// Checks that an in-sync or electable replica has fsynced all committed entries (D1), and that
    /// no other node delivers if this one does (O3).
    /// Returns the size of the replica's log.
    fn check_replica(&mut self, machine: usize, cell: &QueueCell, scene: &Scene) -> u64 {
        let (queue, driver) = (cell.queue.lock(), cell.replica.lock());
        if let Some(Err(broken)) = driver.as_ref().map(|driver| driver.check(&queue)) {
            panic!(
                "the replica of {} on machine {machine} is inconsistent: {broken}",
                queue.name()
            );
        }
        let Some(replica) = driver.as_ref().and_then(|driver| driver.replica()) else { return 0 };
        let (world, log, name) = (&scene.world, replica.log(), queue.name());
        let (Some(record), Some(committed)) =
            (world.metadata().queue(cell.id), self.committed.get_mut(&cell.id))
        else {
            return log.byte_len() as u64;
        };
        if replica.lineage() == committed.lineage {
            let upto = &mut committed.upto;
            let has =
                log.base().index >= upto.index || log.has(*upto) && log.durable() >= upto.index;
            let node = world.id(machine);
            let is_in_sync = record.is_complete(node)
                && record.replica(node).is_some_and(|it| it.rid == replica.replica_id());
            let catches_up = replica.leader_epoch().is_none()
                && self.restored.is_some_and(|(at, until)| at == machine && world.now < until);
            assert!(
                has || !is_in_sync || catches_up,
                "D1: {name} is in sync on {machine} without {upto:?}"
            );
            let index = replica.commit();
            if let Some(epoch) = replica.leader_epoch()
                && index > upto.index
                && log.epoch_at(index) == Some(epoch)
            {
                *upto = Position { epoch, index };
            }
        }
        if queue.is_delivery_enabled() {
            let others = (0..world.len()).filter(|other| *other != machine);
            let mut cells =
                others.filter_map(|other| world.running(other)?.state().queues().get(cell.id));
            let delivers =
                |it: &QueueCell| it.replica.is_present() && it.queue.lock().is_delivery_enabled();
            assert!(!cells.any(|it| delivers(&it)), "O3: two nodes deliver from {name} at a time");
        }
        log.byte_len() as u64
    }

    /// Calls [`Self::note_outages`] if a machine's lease was renewed between two heartbeats.
    pub(super) fn note_late_renewal(&mut self, machine: usize, scene: &mut Scene) {
        let lease = scene.world.running(machine).map(|node| node.state().lease_until());
        if lease != self.leases.get(&machine).copied() {
            self.note_outages(machine, scene);
        }
    }

    /// Tells the ledger about the queues that a machine could not use for so long that it may nack.
    /// A node looks at them whenever it renews its lease.
    pub(super) fn note_outages(&mut self, machine: usize, scene: &mut Scene) {
        let Some(node) = scene.world.running(machine).cloned() else { return };
        let (peers, now) = (node.state().peers(), scene.world.now);
        self.leases.insert(machine, node.state().lease_until());
        let is_renewed = node.state().lease_until().0 == now + LEASE_MS;
        for cell in node.state().queues().all() {
            let is_reachable = match peers.leader_of(cell.id) {
                Leads::Here => true,
                Leads::There(leader) => peers.is_reachable(leader),
                Leads::Nobody => false,
            };
            let is_served = is_reachable && peers.has_majority(cell.id);
            let served_at = self.served_at.entry((machine, cell.id)).or_insert(now);
            if is_served {
                *served_at = now;
            }
            let usable_at = self.usable_at.entry((machine, cell.id)).or_insert(0);
            if *usable_at == 0 || is_renewed && is_served {
                *usable_at = now;
            } else if now - *usable_at >= REFUSED_AFTER_MS {
                // The outage has begun between two looks.
                let served_until = *served_at + LEASE_MS;
                // The id of a non-durable queue is unknown while its declare is in doubt.
                let by_name = || scene.plan.index_of(&node.state().queue_meta(cell.id)?.name);
                let queue = scene.index_of(cell.id).or_else(by_name);
                scene.ledger.unavailable_for_long(queue, served_until);
            }
        }
    }

    /// Tells the ledger if all nodes know of feature level 4. One that is down starts with it.
    pub(super) fn note_level(scene: &mut Scene) {
        let nodes = (0..scene.world.len()).filter_map(|machine| scene.world.node(machine));
        let lowest = nodes.map(|node| node.state().peers().feature_level()).min();
        if lowest >= Some(FeatureLevel::V4) {
            scene.ledger.level_4_reached();
        }
    }

    /// Checks that a stalled queue does not keep the commit records of others on disk (L2).
    pub(super) fn check_journal(&mut self, machine: usize, scene: &Scene) {
        let Some(node) = scene.world.running(machine) else { return };
        let sizes = node.commit().checkpoints().record_sizes();
        // A new process recovers the records that waited in the last one.
        let inherited = self.n_waiting_at_crash.get(&machine).copied().unwrap_or(0);
        let n_waiting = n_groups_waiting(machine, node, scene).max(inherited);
        // The node looks for logs to relocate after each step of growth, in any number of records.
        let step = node.commit().checkpoints().window_step();
        let mut growth = 0;
        let searched = sizes.iter().rev().skip_while(|bytes| {
            growth += **bytes;
            growth <= step
        });
        let bytes: u64 = searched.skip(RECENT_RECORDS + 2 * n_waiting).sum();
        let log_bytes = self.log_bytes_max.get(&machine).copied().unwrap_or(0);
        if sizes.iter().sum::<u64>() <= Limits::get().commit_window_bytes {
            self.log_bytes_max.remove(&machine);
            self.n_waiting_at_crash.remove(&machine);
            let unsynced = self.log_bytes_unsynced.entry(machine).or_default();
            *unsynced = log_bytes.max(*unsynced);
        }
        if scene.world.is_disk_idle(machine) {
            self.log_bytes_unsynced.remove(&machine);
        }
        let bound = 2 * Limits::get().commit_window_bytes + 3 * log_bytes;
        assert!(bytes <= bound, "L2: machine {machine} keeps {bytes} journal bytes, over {bound}");
    }

    /// Records that a machine has started from an earlier disk, with
    /// the commit records of earlier logs.
    pub(super) fn after_rollback(&mut self, machine: usize) {
        self.log_bytes_max.extend(self.log_bytes_ever.get(&machine).map(|bytes| (machine, *bytes)));
    }

    /// Records that a machine has got an older disk that Raft cannot detect.
    pub(super) fn after_restore(&mut self, machine: usize, until: u64) {
        self.after_rollback(machine);
        self.restored = Some((machine, until));
    }

    /// Checks that a node which serves clients has every certain binding of a durable queue (D6).
    pub(super) fn check_bindings(machine: usize, scene: &Scene) {
        let serves = |node: &&Arc<Node>| node.state().is_current(scene.world.time());
        let Some(node) = scene.world.running(machine).filter(serves) else { return };
        let topology = node.state().topology().read();
        for (queue, plan) in scene.plan.queues.iter().enumerate().filter(|(_, it)| it.is_durable())
        {
            for exchange in 0..scene.plan.exchanges.len() {
                assert!(
                    !scene.routes.is_certain(Target::Exchange(exchange), queue)
                        || topology.is_bound(&binding(exchange, queue, scene)),
                    "D6: machine {machine} serves clients without the binding of {} to x{exchange}",
                    plan.name
                );
            }
        }
    }

    /// Records what the crash of a machine is about to lose, if `kept` unsynced groups survive.
    pub(super) fn before_crash(&mut self, machine: usize, kept: usize, scene: &mut Scene) {
        self.look_at(machine, scene);
        // The crash may undo the retirement of records, which belong to the logs of that time.
        let unsynced = self.log_bytes_unsynced.remove(&machine);
        if let Some(bytes) = unsynced
            && !scene.world.is_disk_idle(machine)
        {
            let peak = self.log_bytes_max.entry(machine).or_default();
            *peak = bytes.max(*peak);
        }
        let node = Arc::clone(scene.world.node(machine).unwrap());
        note_drops(&node, scene);
        let inherited = self.n_waiting_at_crash.entry(machine).or_default();
        *inherited = n_groups_waiting(machine, &node, scene).max(*inherited);
        for cell in node.state().queues().all() {
            let Some(queue) = scene.index_of(cell.id) else { continue };
            if scene.home(cell.id) == Some(machine) {
                scene.routes.orphan(queue);
            }
            let record = scene.world.metadata().queue(cell.id);
            let is_assigned =
                record.is_some_and(|it| it.replica(scene.world.id(machine)).is_some());
            if !is_assigned && !cell.replica.is_present() && !node.state().peers().leads(cell.id) {
                continue;
            }
            scene.ledger.replica_crashed(queue);
            let driver = cell.replica.lock();
            let log = driver.as_ref().and_then(|driver| driver.replica()).map(|it| it.log());
            let is_synced = log.map_or_else(
                || scene.world.survives_crash(machine, kept),
                |log| log.durable() >= log.end().index,
            );
            if !is_synced {
                scene.ledger.writes_lost(queue, log.is_some());
            }
            if !is_synced && scene.plan.queues[queue].kind != Kind::Stream {
                let synced_at = self.synced_at.get(&machine).copied().unwrap_or(0);
                scene.ledger.releases_lost(queue, synced_at);
            }
            if let Some(until) = self.single_until.get(&queue) {
                scene.ledger.memory_lost(queue, *until);
            }
        }
        scene.ledger.crash_recorded();
    }

    /// Records what is lost now that a node has crashed or is fenced: its non-durable queues, and
    /// the transient bindings that no live node has.
    pub(super) fn after_crash(&mut self, scene: &mut Scene) {
        for queue in 0..scene.plan.queues.len() {
            let id = scene.routes.id(queue);
            let is_exclusive = scene.plan.queues[queue].kind == Kind::Exclusive;
            if !scene.plan.queues[queue].is_durable()
                && id.is_none_or(|id| !scene.is_in_service(id))
            {
                scene.routes.orphan(queue);
                // The owner of an exclusive queue must not miss a message and stay connected.
                if !is_exclusive || id.is_none() {
                    scene.routes.doubt_queue(queue, &mut scene.ledger);
                }
            }
            if is_exclusive {
                continue;
            }
            for exchange in 0..scene.plan.exchanges.len() {
                let is_durable = scene.plan.exchanges[exchange].is_durable
                    && scene.plan.queues[queue].is_durable();
                let is_certain = scene.routes.is_certain(Target::Exchange(exchange), queue);
                if !is_durable && (!is_certain || !is_on_a_live_node(exchange, queue, scene)) {
                    scene.routes.doubt_binding(exchange, queue, &mut scene.ledger);
                }
            }
        }
        scene.look_for_deletions();
    }
}

/// Tells the ledger about the drops that a node has counted since the last call.
fn note_drops(node: &Node, scene: &mut Scene) {
    for (dropped, _) in std::mem::take(&mut *node.stats().drops().history.lock()) {
        trace!(scene, "{dropped:?}");
        let Dropped { site, cause, n, .. } = dropped;
        let (queue, exchange) = match &site {
            // A delayed exchange counts in its backing queue.
            DropSite::Queue(name) => (scene.plan.index_of(name), name.strip_prefix("amq.delayed.")),
            DropSite::Exchange(name) => (None, Some(&**name)),
        };
        let planned = scene.plan.exchanges.iter().position(|it| Some(&*it.name) == exchange);
        if let Some(queue) = queue {
            scene.ledger.dropped(queue, cause, n);
        } else if planned.is_some() || exchange == Some("") {
            scene.ledger.dropped_at_exchange(planned, cause, n);
        } else {
            continue;
        }
        scene.reach(Milestone::Drop(cause));
    }
}

/// Returns the number of a queue's replicas according to one node.
fn n_replicas(node: &Node, queue: QueueId) -> usize {
    node.with_metadata(|metadata| metadata.queue(queue).map_or(1, |record| record.replicas.len()))
}

fn binding(exchange: usize, queue: usize, scene: &Scene) -> BindingSpec {
    BindingSpec {
        vhost: "/".into(),
        source: scene.plan.exchanges[exchange].name.as_str().into(),
        destination: Destination::Queue(scene.plan.queues[queue].name.as_str().into()),
        key: KEY.as_bytes().into(),
        arguments: Table::new(),
    }
}

fn is_on_a_live_node(exchange: usize, queue: usize, scene: &Scene) -> bool {
    let spec = binding(exchange, queue, scene);
    let world = &scene.world;
    let live = (0..world.len()).filter(|at| world.metadata().is_live(world.id(*at)));
    live.filter_map(|at| world.node(at)).any(|node| node.state().topology().read().is_bound(&spec))
}

/// Returns the most groups that have waited for the disk in a machine's process. A checkpoint
/// cannot be written before the full groups that have its queue's ops.
fn n_groups_waiting(machine: usize, node: &Node, scene: &Scene) -> usize {
    scene.world.most_groups_in_flight(machine) + node.state().journal().most_full_groups()
}
