//! The nodes that this one expects to hear from: all that are up, whether they are connected at this moment or not.
//!
//! Nodes connect some time after they are up, and connections break. A node that went on meanwhile would route past what the
//! others have that is [not durable](super::transient), and give its names away. Two nodes that are up may also never reach each
//! other, so nobody is expected for ever.

use std::collections::BTreeMap;

use leveret_cluster::replication::{Incarnation, LEASE_OVER_MS, NodeId};
use leveret_engine::Timestamp;

/// How long a node is expected that is up and not connected, in milliseconds: as long as a durable change waits for it.
pub(super) const EXPECTED_MS: u64 = LEASE_OVER_MS;

/// Whom this node expects.
#[derive(Default)]
pub(super) struct Expected {
    /// When each process that is up was last connected, or first known to be up.
    seen: BTreeMap<Incarnation, Timestamp>,
    /// The nodes for which that is not too long ago.
    pub(super) nodes: Vec<NodeId>,
}

impl Expected {
    /// Whom it expects next, now that these other nodes are up.
    pub(super) fn next(
        &self,
        up: Vec<(NodeId, Incarnation)>,
        is_linked: impl Fn(NodeId) -> bool,
        now: Timestamp,
    ) -> Self {
        let mut next = Self::default();
        for (node, incarnation) in up {
            let seen = *self.seen.get(&incarnation).filter(|_| !is_linked(node)).unwrap_or(&now);
            next.seen.insert(incarnation, seen);
            if now.since(seen) < EXPECTED_MS {
                next.nodes.push(node);
            }
        }
        next
    }
}
