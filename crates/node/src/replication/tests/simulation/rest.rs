//! The conditions that a healed cluster must reach and keep once its clients are idle or gone.

use std::fmt::Debug;

use leveret_cluster::limits::Limits;
use leveret_engine::names::MQTT_STORE;
use leveret_engine::{Command, ConnectionId, QueueKind};
use leveret_frontend::memory::MemoryUse;

use super::Scene;
use super::plan::Feature;
use super::watch::MEMORY_USES;
use crate::node::Node;
use crate::state::{QueueCell, attempt_of, connection_of, node_of_id, own_connection};

/// Returns an error with the formatted text unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)*) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($text)*));
        }
    };
}

/// Checks a cluster without clients: all nodes route alike, and keep nothing of former clients.
/// `workers` are the connections that the nodes keep for themselves.
pub(super) fn check(scene: &Scene, workers: &[ConnectionId]) -> Result<(), String> {
    let world = &scene.world;
    let mut transient = None;
    for at in scene.members() {
        let node = world.running(at).ok_or("L1: a machine does not run")?;
        ensure!(world.is_caught_up(at) && world.is_disk_idle(at), "L2: machine {at} stays busy");
        check_no_sessions(node, scene, workers)
            .map_err(|kept| format!("L2: machine {at} keeps {kept}"))?;
        // A stream keeps its messages, but need not do so in memory.
        node.limit_memory(0);
        for purpose in MEMORY_USES {
            let base = match purpose {
                MemoryUse::Logs => window_bytes(node),
                MemoryUse::Queued => block_bytes(node),
                _ => 0,
            };
            let bytes = node.memory().used_for(purpose).saturating_sub(base);
            ensure!(bytes == 0, "M3: machine {at} keeps {bytes} bytes for {purpose:?}");
        }
        let n_slots = world.n_slots(at);
        let has_slot = |cell: &&std::sync::Arc<QueueCell>| cell.journal.slot().is_some();
        let n_stored = node.state().queues().all().iter().filter(has_slot).count();
        ensure!(n_slots <= n_stored, "L2: machine {at} stores {n_slots} queues and has {n_stored}");
    }
    let lacking = world.committed_topology().missing_schedule_queues();
    ensure!(lacking.is_empty(), "L1: a topic lacks its schedule queue");
    for (queue, plan) in scene.plan.queues.iter().enumerate() {
        let is_gone = scene.routes.id(queue).is_none();
        ensure!(is_gone || !plan.has(Feature::ExpiresUnused), "L2: {} does not expire", plan.name);
    }
    let durable = world.committed_topology().snapshot();
    for at in scene.members() {
        let node = world.node(at).unwrap();
        ensure!(
            node.with_metadata(|it| it == world.metadata()),
            "T3: machine {at} has other metadata"
        );
        let topology = node.state().topology().read();
        let own = topology.transient_commands(|_| true);
        let is_exclusive =
            |it: &Command| matches!(it, Command::DeclareQueue(it) if it.exclusive_owner.is_some());
        ensure!(!own.iter().any(is_exclusive), "T2: machine {at} keeps an exclusive queue");
        let differs = difference(&topology.snapshot(), &durable)
            .or_else(|| difference(&own, transient.get_or_insert_with(|| own.clone())));
        ensure!(differs.is_none(), "T3: the routing table of machine {at} differs in {differs:?}");
    }
    check_replicas_are_equal(scene, false)
}

/// Requests paging, and checks that consumers that have read everything keep no chunk in memory.
pub(super) fn check_no_reads(scene: &Scene) -> Result<(), String> {
    for at in scene.members() {
        let node = scene.world.running(at).ok_or("L1: a machine does not run")?;
        node.limit_memory(0);
        let bytes = node.memory().used_for(MemoryUse::Reads);
        ensure!(bytes == 0, "M3: machine {at} keeps {bytes} bytes for idle consumers");
    }
    Ok(())
}

/// Describes a command that only one of two lists has.
fn difference<T: Debug + PartialEq>(a: &[T], b: &[T]) -> Option<String> {
    let lacking =
        |a: &[T], b: &[T]| a.iter().find(|it| !b.contains(it)).map(|it| format!("{it:?}"));
    lacking(a, b).or_else(|| lacking(b, a))
}

fn check_no_sessions(node: &Node, scene: &Scene, workers: &[ConnectionId]) -> Result<(), String> {
    let connections = node.state().connections().all();
    ensure!(connections.iter().all(|it| workers.contains(&it.id)), "a connection");
    let is_store = |queue| node.state().queue_meta(queue).is_some_and(|it| &*it.name == MQTT_STORE);
    for other in (0..scene.world.len()).map(|at| scene.world.id(at)) {
        let consumed = node.remote().consumers().queues_of(other);
        ensure!(consumed.into_iter().all(is_store), "a consumer of node {other}");
    }
    for cell in node.state().queues().all() {
        let n_readers_max = if is_store(cell.id) { workers.len() } else { 0 };
        let queue = cell.queue.lock();
        ensure!(
            queue.counts().consumers as usize <= n_readers_max,
            "a consumer of {}",
            queue.name()
        );
        let mut producers = node.remote().producers().flattened_producers(cell.id);
        if let Some(replica) = cell.replica.lock().as_ref().and_then(|driver| driver.replica()) {
            producers.extend(replica.open_producers().map(|producer| (producer, 0)));
        }
        // A node's own producers, which send dead letters, last as long as its process.
        let of_client = producers.iter().find(|(it, _)| {
            connection_of(*it) != own_connection(node_of_id(it.channel), attempt_of(*it))
                && !workers.contains(&connection_of(*it))
        });
        ensure!(of_client.is_none(), "a producer of {}: {of_client:?}", queue.name());
    }
    Ok(())
}

/// Returns whether a queue holds a dead letter or a delayed message for another.
pub(super) fn has_waiting_letters(scene: &Scene) -> bool {
    let nodes = scene.members().into_iter().filter_map(|at| scene.world.running(at));
    nodes.flat_map(|node| node.state().queues().all()).any(|cell| {
        let counts = cell.queue.lock().counts();
        counts.dead + counts.delayed > 0
    })
}

/// Checks that all in-sync replicas have their leader's messages. With `may_lag`, only those that
/// have applied the same ops are compared.
pub(super) fn check_replicas_are_equal(scene: &Scene, may_lag: bool) -> Result<(), String> {
    let world = &scene.world;
    for (queue, _) in world.metadata().queues() {
        let messages = |at| {
            let cell = world.running(at)?.state().queues().get(queue)?;
            Some(Vec::from_iter(cell.queue.lock().live_ranges().flat_map(|(_, ranges, _)| ranges)))
        };
        let last_op = |at| world.running(at)?.state().queues().get(queue)?.queue.lock().last_op();
        let of_leader = world.leader(queue).and_then(messages);
        ensure!(of_leader.is_some(), "L1: queue {queue} has no leader");
        for at in world.in_sync(queue) {
            let lags = last_op(at).is_some() && last_op(at) < world.leader(queue).and_then(last_op);
            ensure!(
                may_lag && lags || messages(at) == of_leader,
                "D1: queue {queue} is in sync on {at} with other messages"
            );
        }
    }
    Ok(())
}

/// Checks that only streams and the queues of MQTT have a message, in any state, and that no dead
/// letter is on its way.
pub(super) fn check_queues_are_empty(scene: &Scene) -> Result<(), String> {
    for at in scene.members() {
        let node = scene.world.running(at).ok_or("L1: a machine does not run")?;
        let (cells, deleted) = node.state().queues().all_and_deleted();
        ensure!(deleted.closing.is_empty(), "L2: a deleted queue keeps dead letters");
        let n_unstored = node.memory().used_for(MemoryUse::Unstored);
        ensure!(n_unstored == 0, "L2: machine {at} keeps publishes that can still arrive");
        for cell in cells {
            let Some(meta) = node.state().queue_meta(cell.id) else { continue };
            ensure!(scene.leader(cell.id).is_some(), "L1: {} has no leader", meta.name);
            let n_bytes = node.origin().publishes().own_backlog(cell.id);
            ensure!(n_bytes == 0, "L2: machine {at} keeps letters for {}", meta.name);
            let keeps_messages = meta.kind == QueueKind::Stream || meta.name.contains("mqtt");
            if scene.leader(cell.id) == Some(at) && !keeps_messages {
                let queue = cell.queue.lock();
                let is_settled = cell.replica.lock().as_ref().is_none_or(|driver| {
                    driver.replica().is_some_and(|it| it.commit() == it.log().end().index)
                });
                ensure!(queue.counts().dead == 0, "L2: {} keeps dead letters", meta.name);
                let is_empty = queue.is_leader() && is_settled && queue.n_messages() == 0;
                ensure!(is_empty, "L2: {} does not become empty: {:?}", meta.name, queue.counts());
            }
        }
    }
    Ok(())
}

/// Returns the size of a node's replication logs, as far as the budget has room for idle ones.
fn window_bytes(node: &Node) -> usize {
    let cells = node.state().queues().all();
    let log_bytes =
        |cell: &QueueCell| Some(cell.replica.lock().as_ref()?.replica()?.log().byte_len());
    let bytes: usize = cells.iter().filter_map(|cell| log_bytes(cell)).sum();
    bytes.min(Limits::get().commit_window_bytes as usize)
}

/// Returns the memory of the blocks in a node's queues. Paging spares those of short streams.
fn block_bytes(node: &Node) -> usize {
    let cells = node.state().queues().all();
    cells.iter().map(|cell| cell.queue.lock().log().block_memory()).sum()
}
