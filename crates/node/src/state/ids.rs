//! Identifiers that are unique in the cluster.
//!
//! The upper bits of a connection or consumer id hold the id of its node, so a queue treats the
//! consumers of other nodes like local ones.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_cluster::ids::{Incarnation, NodeId, ProducerId};
use leveret_engine::{ChannelKey, ConnectionId, ConsumerId, QueueId};

use super::peers::Membership;

/// Where the number of a node begins in the ids of its connections and consumers.
const NODE_SHIFT: u32 = 48;

/// Numbers that are never used twice, on any node.
#[derive(Default)]
pub(crate) struct Ids {
    /// What the numbers of this node begin behind.
    base: u64,
    connections: AtomicU64,
    consumers: AtomicU64,
}

impl Ids {
    pub(crate) fn new(membership: Option<Membership>) -> Self {
        let base = membership.map_or(0, |me| first_id(me.node));
        Self { base, ..Self::default() }
    }

    pub(crate) fn connection(&self) -> ConnectionId {
        ConnectionId(self.base + self.connections.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn connections_made(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn consumer(&self) -> ConsumerId {
        ConsumerId(self.base + self.consumers.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The first of a node's ids; those of a node that is alone begin with 0.
pub(crate) fn first_id(node: NodeId) -> u64 {
    node.0 << NODE_SHIFT
}

/// The node that an id belongs to.
pub(crate) fn node_of_id(id: u64) -> NodeId {
    NodeId(id >> NODE_SHIFT)
}

/// How a queue names the publisher of a session when it answers. No channel of a client has the number 0.
pub(crate) fn producer_channel(producer: ProducerId) -> ChannelKey {
    ChannelKey {
        connection: ConnectionId(producer.channel),
        number: 0,
        incarnation: producer.incarnation.0 as u32,
    }
}

/// The session that a queue has named, if it is one.
pub(crate) fn producer_of(channel: ChannelKey) -> Option<ProducerId> {
    (channel.number == 0 && channel.incarnation > 0).then(|| ProducerId {
        incarnation: Incarnation(u64::from(channel.incarnation)),
        channel: channel.connection.0,
    })
}

/// Whether a non-durable queue was created by this process. Its id has the lower 20 bits of the incarnation.
pub(crate) fn is_created_by(queue: QueueId, incarnation: Incarnation) -> bool {
    queue.is_transient() && queue.boot() == incarnation.0 as u32 & 0xf_ffff
}
