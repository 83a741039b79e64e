//! The peers that wait until this node's memory budget has room for their large publishes.
//!
//! Each waits in the budget's line, like a local upload. Its frames are still read meanwhile,
//! because the acks among them are what frees the memory.
//!
//! *Invariant:* a grant never waits for a grant. Publishes that wait for one fill their own node's
//! budget, so two nodes that publish to each other would otherwise both wait for good.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::calls::ProxyCall;
use leveret_frontend::memory::{Admission, MemoryBudget, MemoryUse, Reservation};
use parking_lot::Mutex;

use super::peers::Peers;

/// The open requests, oldest first, each with its place in line.
#[derive(Default)]
pub(crate) struct MemoryGrants(Mutex<VecDeque<(NodeId, Reservation)>>);

impl MemoryGrants {
    pub(crate) fn request(&self, from: NodeId, memory: &Arc<MemoryBudget>) {
        let mut requests = self.0.lock();
        if requests.iter().all(|(node, _)| *node != from) {
            requests.push_back((from, memory.reservation(MemoryUse::Messages, None)));
        }
    }

    /// Answers the requests whose turn has come. A memory check calls it if paging keeps up.
    pub(crate) fn send_due(&self, peers: &Peers) {
        send_grants(peers, self.take_due());
    }

    /// Answers every request if this node waits for a grant itself. The caller has seen that the
    /// disk keeps up.
    pub(crate) fn send_all_if_waiting(&self, peers: &Peers) {
        if peers.send_queues().awaits_any_grant() {
            let requests = std::mem::take(&mut *self.0.lock());
            send_grants(peers, requests.into_iter().map(|(node, _)| node).collect());
        }
    }

    fn take_due(&self) -> Vec<NodeId> {
        let mut requests = self.0.lock();
        let mut due = Vec::new();
        // The publishes are counted when they arrive, so one byte holds the place.
        let is_due = |(_, place): &mut (NodeId, Reservation)| {
            place.grow_to(1, Waker::noop()) == Admission::Granted
        };
        while let Some((node, _)) = requests.pop_front_if(is_due) {
            due.push(node);
        }
        due
    }
}

fn send_grants(peers: &Peers, nodes: Vec<NodeId>) {
    for node in nodes {
        peers.send_frame(node, ProxyCall::GrantMemory);
    }
}

#[cfg(test)]
mod tests {
    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    #[test]
    fn peers_wait_until_the_budget_has_room() {
        let (memory, grants) = (Arc::<MemoryBudget>::default(), MemoryGrants::default());
        memory.set_limits(MemoryLimits::new(100, 50));
        let log = memory.charge(MemoryUse::Messages, 101);
        [2, 3, 2].into_iter().for_each(|node| grants.request(NodeId(node), &memory));
        assert_eq!(grants.take_due(), []);
        drop(log);
        assert_eq!(grants.take_due(), [2, 3].map(NodeId));
        assert!(!memory.is_exhausted());
    }
}
