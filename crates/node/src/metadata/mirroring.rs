//! Gives mirrors to the transient queues of this node, once a policy or the feature level allows.
//!
//! A queue that needs mirrors when it is declared goes through Raft at once. An existing one is
//! *converted*: its node proposes [`Command::Mirrored`] with the queue's id, and the queue stays in
//! use meanwhile. Its deletion then goes through Raft too, or the conversion would bring it back.
//! The same holds for a non-durable delayed exchange, which is converted with its backing queue.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::metadata::{ClusterCommand, FeatureLevel};
use leveret_engine::exchange::delay;
use leveret_engine::{Change, Command, QueueId, QueueMeta, Timestamp, Topology};
use parking_lot::Mutex;

use crate::proposals::{Deletions, MetadataProposer};
use crate::state::{NodeState, Peers, is_created_by};

/// The most conversions that a node proposes at a time. The others wait for a later lease renewal.
pub(super) const CONVERSIONS_MAX: usize = if cfg!(test) { 8 } else { 1024 };

/// Converts transient queues to mirrored ones, and reports those that cannot be converted.
pub(super) struct Mirroring {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    deletions: Arc<Deletions>,
    /// Whether there may be something to convert.
    is_due: AtomicBool,
    /// The callback of each pending conversion holds a clone.
    in_flight: Arc<()>,
    /// The queues whose conversion has been proposed. A failed proposal may still be committed, so
    /// a queue stays until it is committed or gone. Locked after the topology.
    converting: Mutex<BTreeSet<QueueId>>,
    has_warned_of_queue: AtomicBool,
    has_warned_of_exchange: AtomicBool,
}

impl Mirroring {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        deletions: &Arc<Deletions>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            deletions: Arc::clone(deletions),
            is_due: AtomicBool::default(),
            in_flight: Arc::default(),
            converting: Mutex::default(),
            has_warned_of_queue: AtomicBool::default(),
            has_warned_of_exchange: AtomicBool::default(),
        }
    }

    /// Notes a queue that is new or has new policies.
    pub(super) fn note_change(&self, change: &Change) {
        let (Change::QueueAdded(queue) | Change::QueueChanged(queue)) = change else { return };
        let Some(me) = self.peers.membership() else { return };
        if is_created_by(queue.id, me.incarnation) && queue.wants_mirrors() {
            self.request_scan();
        }
        if self.peers.feature_level() < FeatureLevel::V1 {
            self.warn_of_no_mirrors(queue);
        }
    }

    /// Notes a cluster command, which may have raised the feature level or removed the backing
    /// queue of a delayed exchange.
    pub(super) fn note_cluster_command(&self, command: &ClusterCommand) {
        use ClusterCommand::{Fence, RaiseFeatureLevel, Register};
        if matches!(command, RaiseFeatureLevel { .. } | Fence { .. } | Register { .. }) {
            self.request_scan();
        }
    }

    /// Has the next lease renewal look for queues to convert.
    pub(super) fn request_scan(&self) {
        self.is_due.store(true, Ordering::Relaxed);
    }

    /// Proposes the due conversions. Called on each lease renewal, so the policies are current.
    pub(super) fn convert_due(&self, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        if self.peers.feature_level() < FeatureLevel::V1
            || Arc::strong_count(&self.in_flight) > 1
            || !self.is_due.swap(false, Ordering::Relaxed)
        {
            return;
        }
        let own = |queue| is_created_by(queue, me.incarnation);
        let commands = {
            let topology = self.state.topology().read();
            self.converting
                .lock()
                .retain(|id| topology.queue_by_id(*id).is_some() && !topology.is_committed(*id));
            topology.conversions(own, CONVERSIONS_MAX)
        };
        for command in commands {
            // The next scan finds a conversion that has failed.
            self.request_scan();
            let token = Arc::clone(&self.in_flight);
            let _ = self.proposer.propose(command, now, Box::new(move |_| drop(token)));
        }
    }

    /// Notes a command that is about to be proposed, if it converts a queue. Returns `false` if
    /// that queue has been deleted since the scan.
    pub(super) fn admit(&self, command: &Command) -> bool {
        let Some(id) = command.mirrored().flatten() else { return true };
        let topology = self.state.topology().read();
        let exists = topology.queue_by_id(id).is_some();
        if exists {
            self.converting.lock().insert(id);
        }
        exists
    }

    /// Returns whether a command deletes something that may be in conversion, and so needs Raft.
    pub(super) fn deletes_converting(&self, command: &Command, topology: &Topology) -> bool {
        match command.inner() {
            Command::DeleteQueue { vhost, name, id } => {
                let Some(queue) = topology.queue(vhost, name) else { return false };
                id.is_none_or(|id| id == queue.id) && self.converting.lock().contains(&queue.id)
            }
            // Every transient delayed exchange is converted, possibly by another node.
            Command::DeleteExchange { vhost, name, if_unused } => {
                let Some(exchange) = topology.exchange(vhost, name) else { return false };
                // Raft would ignore the transient bindings, so the refusal has to be local.
                let is_refused = *if_unused
                    && topology
                        .vhost(vhost)
                        .is_some_and(|it| it.bindings_from(name).next().is_some());
                exchange.kind.delays()
                    && !is_refused
                    && !topology.is_committed_exchange(exchange)
                    && self.peers.is_cluster_at(FeatureLevel::V1)
            }
            _ => false,
        }
    }

    /// Deletes a queue again that was removed before its conversion was applied: it has lost its
    /// name to another node, or its deletion has overtaken the conversion on the way to Raft.
    /// `change` is an effect of the committed `command`.
    ///
    /// A delayed exchange stays: it is deleted by name, which could undo a client's new declare.
    pub(super) fn delete_if_revived(&self, command: &Command, change: &Change, now: Timestamp) {
        let (Change::QueueAdded(queue), Some(me)) = (change, self.peers.membership()) else {
            return;
        };
        if command.mirrored() == Some(Some(queue.id))
            && is_created_by(queue.id, me.incarnation)
            && !queue.is_backing_queue()
            && let Some(cell) = self.state.queues().get(queue.id)
        {
            let deletion = {
                let _queue = cell.queue.lock();
                self.deletions.decide_deletion(&cell)
            };
            if let Some(deletion) = deletion {
                self.deletions.propose_deletion(deletion, now);
            }
        }
    }

    /// Deletes the mirrored non-durable queues that a standalone broker finds in a data directory
    /// from a cluster.
    pub(super) fn delete_leftovers(&self, now: Timestamp) {
        if self.peers.membership().is_some() {
            return;
        }
        let removals: Vec<_> =
            self.state.topology().read().mirrored_queues().map(|queue| queue.removal()).collect();
        for command in removals {
            let _ = self.proposer.propose(command, now, Box::new(|_| {}));
        }
    }

    /// Warns once per process of each kind of queue that feature level 0 cannot replicate, because
    /// clients may declare one for each request.
    fn warn_of_no_mirrors(&self, queue: &QueueMeta) {
        if let Some(exchange) = queue.name.strip_prefix(delay::PREFIX) {
            if !self.has_warned_of_exchange.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    vhost = %queue.vhost, exchange,
                    "delayed exchanges depend on one node until the cluster is at feature level 1"
                );
            }
        } else if queue.wants_mirrors() && !self.has_warned_of_queue.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "{} is not durable, so its ha-mode policy has no effect until the cluster is at \
                 feature level 1, and it is lost with its node. `leveret ctl list_queues name \
                 durable policy` lists other such queues",
                queue.resource()
            );
        }
    }

    /// Returns whether the warnings about a queue and about a delayed exchange were logged.
    #[cfg(test)]
    pub(super) fn has_warned(&self) -> [bool; 2] {
        [&self.has_warned_of_queue, &self.has_warned_of_exchange]
            .map(|flag| flag.load(Ordering::Relaxed))
    }
}
