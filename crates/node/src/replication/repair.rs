//! A chunk that cannot be read costs no message while another copy is in sync: that one leads, and the copy here is made
//! anew. Only a queue's last copy drops what it cannot read.

use std::sync::Arc;

use leveret_cluster::ClusterCallback;
use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::{QueueId, Timestamp};

use crate::node::Node;
use crate::state::ChunkLoad;

impl Node {
    /// The checksum of a chunk is wrong. Gives the chunk back if no other copy can stand in: then its messages are lost, which
    /// [`Node::loaded`] is to be told.
    pub fn repair_replica(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        let Some(command) = self.repair_command(load.queue()) else { return Some(load) };
        let journal = Arc::clone(&self.journal);
        let done: ClusterCallback = Box::new(move |decided| {
            if decided.is_err() {
                journal.loads.postpone(load);
            }
        });
        self.propose_cluster_command(command, now, done);
        None
    }

    /// What is to be agreed on if the copy of a queue here is damaged; `None` if it is the last one.
    pub(super) fn repair_command(&self, queue: QueueId) -> Option<ClusterCommand> {
        let node = self.membership()?.node;
        let rid = self.with_metadata(|metadata| {
            let mine = metadata.queue(queue)?.replica(node)?;
            metadata.can_spare(queue, node).then_some(mine.rid)
        })?;
        Some(ClusterCommand::Damaged { queue, node, rid })
    }
}
