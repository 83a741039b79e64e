//! Identifiers that are unique in the cluster.
//!
//! The upper bits of a connection or consumer id hold the id of its node, so a queue treats the
//! consumers of other nodes like local ones.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_cluster::ids::{Incarnation, NodeId, ProducerId};
use leveret_engine::queue::Attempt;
use leveret_engine::{ChannelKey, ConnectionId, ConsumerId, Holder, QueueId};

use super::peers::Membership;

/// The bit position of the node id within connection and consumer ids.
const NODE_SHIFT: u32 = Holder::NODE_SHIFT;

/// The bit of a producer's id that says that it retries refused messages. No connection id has it.
/// Older releases compare the id as a whole, and treat every attempt as final.
const RETRIED: u64 = 1 << (NODE_SHIFT - 1);

/// Allocates connection and consumer ids that differ from those of every other node.
#[derive(Default)]
pub(crate) struct Ids {
    /// This node's [`first_id`], which is added to both counters.
    base: u64,
    connections: AtomicU64,
    /// The connection ids that were given up for another protocol on the same socket.
    withdrawn: AtomicU64,
    /// The highest count of opened connections that has been reported, so that none is lower.
    reported: AtomicU64,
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

    pub(crate) fn withdraw_connection(&self) {
        self.withdrawn.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn n_connections_opened(&self) -> u64 {
        let n_ids = self.connections.load(Ordering::Relaxed);
        let n = n_ids.saturating_sub(self.withdrawn.load(Ordering::Relaxed));
        self.reported.fetch_max(n, Ordering::Relaxed).max(n)
    }

    pub(crate) fn consumer(&self) -> ConsumerId {
        ConsumerId(self.base + self.consumers.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// Returns the start of a node's id range. A standalone node starts at 0.
pub(crate) fn first_id(node: NodeId) -> u64 {
    node.0 << NODE_SHIFT
}

/// Returns the connection id under which a node itself publishes. It has one producer for each kind
/// of attempt, at the two ends of its id range, where no client's id lies.
pub(crate) fn own_connection(node: NodeId, attempt: Attempt) -> ConnectionId {
    ConnectionId(match attempt {
        Attempt::Final => first_id(node),
        Attempt::Retried => first_id(node) | (RETRIED - 1),
    })
}

/// Returns the id under which a connection publishes through a proxy.
pub(crate) fn producer_id(
    me: Membership,
    connection: ConnectionId,
    attempt: Attempt,
) -> ProducerId {
    let mark = if attempt == Attempt::Retried { RETRIED } else { 0 };
    ProducerId { incarnation: me.incarnation, channel: connection.0 | mark }
}

/// Returns the connection that a producer publishes for.
pub(crate) fn connection_of(producer: ProducerId) -> ConnectionId {
    ConnectionId(producer.channel & !RETRIED)
}

/// Returns the kind of attempt that the publishes of a producer are.
pub(crate) fn attempt_of(producer: ProducerId) -> Attempt {
    if producer.channel & RETRIED == 0 { Attempt::Final } else { Attempt::Retried }
}

/// Returns the node that allocated an id.
pub(crate) fn node_of_id(id: u64) -> NodeId {
    NodeId(id >> NODE_SHIFT)
}

/// Returns the channel key that a producer's confirms are addressed to. It uses channel number 0,
/// which clients cannot publish on.
pub(crate) fn producer_channel(producer: ProducerId) -> ChannelKey {
    ChannelKey {
        connection: ConnectionId(producer.channel),
        number: 0,
        incarnation: producer.incarnation.0 as u32,
    }
}

/// Returns the producer that a channel key stands for; the inverse of [`producer_channel`].
pub(crate) fn producer_of(channel: ChannelKey) -> Option<ProducerId> {
    (channel.number == 0 && channel.incarnation > 0).then(|| ProducerId {
        incarnation: Incarnation(u64::from(channel.incarnation)),
        channel: channel.connection.0,
    })
}

/// Returns whether `incarnation` created this transient queue. The queue id contains the lower 20
/// bits of the incarnation.
pub(crate) fn is_created_by(queue: QueueId, incarnation: Incarnation) -> bool {
    queue.is_from_boot(incarnation.0)
}

/// Returns [`QueueId::boot`] of the transient queues that `incarnation` creates.
pub(crate) fn boot_of(incarnation: Incarnation) -> u32 {
    incarnation.0 as u32 & 0xf_ffff
}

/// A hash map for ids that the node allocates itself.
///
/// Clients cannot choose the keys, so the hash needs no random seed. The fixed seed makes iteration
/// order deterministic, which lets the simulator reproduce a run exactly.
pub(crate) type IdMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;
