//! Has a replica from a repaired store discarded once its leader proves to be running. Until then
//! it may be the best copy left, but it must not follow, because its log may have holes.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::replication::ReplicaMessage;
use leveret_engine::Timestamp;

use crate::proposals::MetadataProposer;
use crate::state::Peers;

/// Keeps replication messages from this node's suspect replicas.
pub(super) struct SuspectReplicas {
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
}

impl SuspectReplicas {
    pub(super) fn new(peers: &Arc<Peers>, proposer: &Arc<MetadataProposer>) -> Self {
        Self { peers: Arc::clone(peers), proposer: Arc::clone(proposer) }
    }

    /// Removes the messages for suspect replicas, and proposes to discard those that `from` leads.
    /// The leader repeats its messages, and so a proposal that has failed.
    pub(super) fn intercept(
        &self,
        from: NodeId,
        messages: &mut Vec<ReplicaMessage>,
        now: Timestamp,
    ) {
        let Some(me) = self.peers.membership() else { return };
        let mut discards = Vec::new();
        self.peers.with_metadata(|metadata| {
            if !metadata.has_suspects() {
                return;
            }
            messages.retain(|message| {
                let queue = message.queue();
                let Some(rid) = metadata.suspect_on(queue, me.node) else { return true };
                if metadata.queue(queue).is_some_and(|assignment| assignment.is_led_by(from)) {
                    discards.push(ClusterCommand::Damaged { queue, node: me.node, rid });
                }
                false
            });
        });
        discards.dedup();
        for discard in discards {
            self.proposer.propose_cluster_command(discard, now, Box::new(drop));
        }
    }
}
