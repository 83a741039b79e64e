//! Repairs a replica with a corrupt chunk. If another replica is in sync, that one leads and the
//! local replica is rebuilt, so no message is lost. Only a queue's last in-sync replica drops the
//! unreadable messages.

use std::sync::Arc;

use leveret_cluster::ClusterCallback;
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::{QueueId, Timestamp};

use crate::proposals::MetadataProposer;
use crate::state::{ChunkLoad, NodeState, Peers};

/// Reports corrupt replicas to Raft, so that an in-sync replica takes over.
pub(crate) struct ReplicaRepair {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
}

impl ReplicaRepair {
    pub(super) fn new(state: &Arc<NodeState>, proposer: &Arc<MetadataProposer>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
        })
    }

    /// Reports a chunk with a wrong checksum to Raft; the load is postponed if the proposal fails.
    /// Returns the load if no other replica can take over: its messages are lost, and the caller
    /// must report that to `ChunkLoader::loaded`.
    pub(crate) fn repair_replica(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        let Some(command) = self.repair_command(load.queue()) else { return Some(load) };
        let journal = Arc::clone(self.state.journal());
        let done: ClusterCallback = Box::new(move |result| {
            if result.is_err() {
                journal.loads().postpone(load);
            }
        });
        self.proposer.propose_cluster_command(command, now, done);
        None
    }

    /// Proposes to copy the local replica again. Returns false if no other replica is in sync.
    pub(super) fn discard_damaged(&self, queue: QueueId, now: Timestamp) -> bool {
        // After a refusal the next pass of the scrub finds the damage again.
        let propose = |command| self.proposer.propose_cluster_command(command, now, Box::new(drop));
        self.repair_command(queue).map(propose).is_some()
    }

    /// Returns the command that marks the local replica as corrupt; `None` if no other replica can
    /// take over.
    pub(super) fn repair_command(&self, queue: QueueId) -> Option<ClusterCommand> {
        let node = self.peers.membership()?.node;
        let rid = self.peers.with_metadata(|metadata| {
            let local = metadata.queue(queue)?.replica(node)?;
            metadata.can_spare(queue, node).then_some(local.rid)
        })?;
        Some(ClusterCommand::Damaged { queue, node, rid })
    }
}
