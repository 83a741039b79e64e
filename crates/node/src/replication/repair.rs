//! A chunk that cannot be read costs no message while another copy is in sync: that one leads, and the copy here is made
//! anew. Only a queue's last copy drops what it cannot read.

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

    /// The checksum of a chunk is wrong. Gives the chunk back if no other copy can stand in: then its messages are lost, which
    /// `ChunkLoader::loaded` is to be told.
    pub(crate) fn repair_replica(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        let Some(command) = self.repair_command(load.queue()) else { return Some(load) };
        let journal = Arc::clone(self.state.journal());
        let done: ClusterCallback = Box::new(move |decided| {
            if decided.is_err() {
                journal.loads().postpone(load);
            }
        });
        self.proposer.propose_cluster_command(command, now, done);
        None
    }

    /// What is to be agreed on if the copy of a queue here is damaged; `None` if it is the last one.
    pub(super) fn repair_command(&self, queue: QueueId) -> Option<ClusterCommand> {
        let node = self.peers.membership()?.node;
        let rid = self.peers.with_metadata(|metadata| {
            let mine = metadata.queue(queue)?.replica(node)?;
            metadata.can_spare(queue, node).then_some(mine.rid)
        })?;
        Some(ClusterCommand::Damaged { queue, node, rid })
    }
}
