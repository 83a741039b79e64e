//! Tracks the origin nodes whose requests this node could not serve yet. They resend when notified.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::QueueId;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::state::{IdMap, NodeState, Peers, node_of_id};

/// The origin nodes to notify once this node can serve a queue.
pub(crate) struct WaitingOrigins {
    peers: Arc<Peers>,
    nodes: Mutex<IdMap<QueueId, SmallVec<[NodeId; 2]>>>,
    /// The queues whose publishes wait for the end of a roll call.
    postponed: Mutex<BTreeSet<QueueId>>,
    /// The producers that were told of a gap, and have not begun to resend.
    gaps: Mutex<Vec<(QueueId, ProducerId)>>,
}

impl WaitingOrigins {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(state.peers()),
            nodes: Mutex::default(),
            postponed: Mutex::default(),
            gaps: Mutex::default(),
        })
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

    /// Records a gap in a producer's publishes, and returns whether it must be reported. A report
    /// makes the origin resend everything, so one for each frame would multiply the frames.
    pub(super) fn open_gap(&self, queue: QueueId, producer: ProducerId) -> bool {
        let mut gaps = self.gaps.lock();
        // The producers of the node's earlier processes never resend.
        let node = node_of_id(producer.channel);
        gaps.retain(|(_, it)| {
            node_of_id(it.channel) != node || it.incarnation == producer.incarnation
        });
        let is_new = !gaps.contains(&(queue, producer));
        gaps.extend(is_new.then_some((queue, producer)));
        is_new
    }

    /// Records that a producer has sent its oldest unconfirmed publish, or has ended.
    pub(super) fn close_gap(&self, queue: QueueId, producer: ProducerId) {
        self.gaps.lock().retain(|it| *it != (queue, producer));
    }

    /// Forgets the nodes that wait for a deleted queue.
    pub(crate) fn forget(&self, queue: QueueId) {
        self.nodes.lock().remove(&queue);
        self.postponed.lock().remove(&queue);
        self.gaps.lock().retain(|(of, _)| *of != queue);
    }
}
