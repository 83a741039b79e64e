//! Tracks the origin nodes whose requests this node could not serve yet. They resend when notified.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::QueueId;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::state::{IdMap, NodeState, Peers};

/// The origin nodes to notify once this node can serve a queue.
pub(crate) struct WaitingOrigins {
    peers: Arc<Peers>,
    nodes: Mutex<IdMap<QueueId, SmallVec<[NodeId; 2]>>>,
    /// The queues whose publishes wait for the end of a roll call.
    postponed: Mutex<BTreeSet<QueueId>>,
}

impl WaitingOrigins {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        let (nodes, postponed) = Default::default();
        Arc::new(Self { peers: Arc::clone(state.peers()), nodes, postponed })
    }

    /// Notifies the waiting origins of a queue, if this node leads it.
    pub(crate) fn notify(&self, queue: QueueId) {
        if self.peers.leads(queue) {
            let nodes = self.nodes.lock().remove(&queue).unwrap_or_default();
            for node in nodes {
                self.peers.send_event(node, ProxyEvent::Leads { queue });
            }
        }
    }

    /// Records that this node could not serve a request of `node` for a queue.
    pub(crate) fn add(&self, queue: QueueId, node: NodeId) {
        let mut waiting = self.nodes.lock();
        let nodes = waiting.entry(queue).or_default();
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    /// Records that publishes to a queue wait for the end of its roll call.
    pub(super) fn postpone_publishes(&self, queue: QueueId) {
        self.postponed.lock().insert(queue);
    }

    /// Returns whether publishes to a queue were postponed since the last call.
    pub(crate) fn take_postponed(&self, queue: QueueId) -> bool {
        self.postponed.lock().remove(&queue)
    }

    /// Forgets the nodes that wait for a deleted queue.
    pub(crate) fn forget(&self, queue: QueueId) {
        self.nodes.lock().remove(&queue);
        self.postponed.lock().remove(&queue);
    }
}
