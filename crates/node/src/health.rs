//! Reports this node's peer connections and disk to the Raft leader, and holds the partial
//! partitions that the leader finds in the reports of all nodes.

mod downtime;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leveret_cluster::RaftStatus;
use leveret_cluster::ids::NodeId;
use leveret_cluster::liveness::{HealthReport, Partitions};
use leveret_cluster::metadata::NodeState as Liveness;
use leveret_engine::Timestamp;
use parking_lot::Mutex;
use tracing::warn;

use self::downtime::Downtime;
use crate::state::{NodeState, Peers};

/// How long one group commit may wait for the disk before that counts as stalled, in milliseconds.
const DISK_STALLED_AFTER_MS: u64 = 6_000;

/// How long beyond the node timeout a partition may last without a pause of either node, in
/// milliseconds. Both nodes then report themselves as out of service.
const UNRESOLVED_AFTER_MS: u64 = 4_000;

/// The round trip from which a link can be the cause of late leases.
pub(crate) const SLOW_ROUND_TRIP: Duration = Duration::from_secs(1);

const LATE_LEASES: &str = "late lease renewals pause this node's deliveries most of the time";

/// The state of a node's peer connections, lease and disk.
pub struct Health {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    /// The oldest group that waits for the disk, and when that was first seen.
    pending_group: Mutex<Option<(u64, Timestamp)>>,
    /// The running peers that this node cannot reach, and when it learned of that.
    partitioned: Mutex<BTreeMap<NodeId, Timestamp>>,
    /// The pauses of deliveries for late lease renewals.
    deliveries: Mutex<Downtime>,
    /// The outages of the connections with each member.
    links: Mutex<BTreeMap<NodeId, Downtime>>,
    /// The peers whose links count as cut, because they are too slow for this node to deliver.
    slow_links: Mutex<BTreeSet<NodeId>>,
}

impl Health {
    pub(crate) fn new(state: &Arc<NodeState>) -> Self {
        Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            pending_group: Mutex::default(),
            partitioned: Mutex::default(),
            deliveries: Mutex::default(),
            links: Mutex::default(),
            slow_links: Mutex::default(),
        }
    }

    /// Takes the time that frames need to each peer and back. A node that cannot deliver reports
    /// its slow links as cut until they are fast again, so that its queues fail over.
    ///
    /// A node whose leases take no slow link reports none. It may have been fenced for another
    /// reason, and would stay so for as long as any peer is distant.
    #[doc(hidden)]
    pub fn note_round_trips(
        &self,
        raft: &RaftStatus,
        round_trip: impl Fn(NodeId) -> Option<Duration>,
    ) {
        let me = self.peers.membership().map(|me| me.node);
        let is_near =
            |node| Some(node) == me || round_trip(node).is_some_and(|it| it < SLOW_ROUND_TRIP);
        // A follower's leases come from the Raft leader, and the leader's from a majority.
        let has_fast_leases = if raft.leader == me {
            let n_near_voters = raft.voters.iter().filter(|voter| is_near(**voter)).count();
            2 * n_near_voters > raft.voters.len()
        } else {
            raft.leader.is_some_and(is_near)
        };
        if has_fast_leases {
            return self.slow_links.lock().clear();
        }
        let deliveries = *self.deliveries.lock();
        let cannot_deliver = deliveries.has_long_outage() || deliveries.is_unreliable();
        for peer in self.linked_peers() {
            let Some(round_trip) = round_trip(peer) else { continue };
            if round_trip < SLOW_ROUND_TRIP {
                self.slow_links.lock().remove(&peer);
            } else if cannot_deliver && self.slow_links.lock().insert(peer) {
                let round_trip_ms = round_trip.as_millis() as u64;
                warn!(%peer, round_trip_ms, "the link to a peer is too slow, and counts as cut");
            }
        }
    }

    /// Returns the report for the Raft leader. Call it at least once per heartbeat.
    pub fn report(&self, now: Timestamp) -> HealthReport {
        {
            let mut pending = self.pending_group.lock();
            let before = *pending;
            let oldest = self.state.disk().oldest_pending();
            *pending =
                oldest.map(|group| before.filter(|it| it.0 == group).unwrap_or((group, now)));
        }
        self.deliveries.lock().observe(now < self.state.lease().delivers_until(), now);
        HealthReport { linked: self.observe_links(now), is_disk_stalled: self.is_disk_stalled(now) }
    }

    /// Returns the linked peers, except the slow ones and those whose connections are down most of
    /// the time. Each of their outages alone would be too short to count as a partition.
    fn observe_links(&self, now: Timestamp) -> Vec<NodeId> {
        let mut linked = self.linked_peers();
        let members: Vec<_> = self.peers.metadata().nodes().map(|(id, _)| id).collect();
        let mut links = self.links.lock();
        links.retain(|id, _| members.contains(id));
        for id in members {
            links.entry(id).or_default().observe(linked.contains(&id), now);
        }
        linked.retain(|id| !links.get(id).is_some_and(|link| link.is_unreliable()));
        linked.retain(|id| !self.slow_links.lock().contains(id));
        linked
    }

    /// Returns whether late lease renewals pause this node's deliveries most of the time.
    #[doc(hidden)]
    pub fn has_late_leases(&self) -> bool {
        self.deliveries.lock().is_unreliable()
    }

    /// Returns the peers with which this node exchanges frames in both directions.
    pub fn linked_peers(&self) -> Vec<NodeId> {
        self.peers.reachable_nodes()
    }

    fn is_disk_stalled(&self, now: Timestamp) -> bool {
        self.pending_group.lock().is_some_and(|(_, at)| now.since(at) >= DISK_STALLED_AFTER_MS)
    }

    /// Records the partitions that the Raft leader has found.
    pub fn set_partitions(&self, partitions: &Partitions, now: Timestamp) {
        let Some(me) = self.peers.membership().map(|me| me.node) else { return };
        let own = partitions.pairs.iter().filter(|(a, b)| *a == me || *b == me);
        let peers = own.map(|&(a, b)| if a == me { b } else { a });
        let mut known = self.partitioned.lock();
        *known = peers.map(|peer| (peer, known.get(&peer).copied().unwrap_or(now))).collect();
    }

    /// Returns the names of the running nodes that this node cannot reach.
    pub fn partitioned_peers(&self) -> Vec<Arc<str>> {
        self.peers_across(|_, _| true)
    }

    /// Returns the names of the partitioned peers that `matters` selects, by whether the peer is
    /// live and since when the partition is known.
    fn peers_across(&self, matters: impl Fn(bool, Timestamp) -> bool) -> Vec<Arc<str>> {
        let known = self.partitioned.lock().clone();
        let metadata = self.peers.metadata();
        let name = |(id, since)| {
            let peer = metadata.node(id)?;
            matters(peer.is_live(), since).then(|| Arc::clone(&peer.name))
        };
        known.into_iter().filter_map(name).collect()
    }

    /// Returns the reason if this node is fenced, and stays so because of a partial partition or
    /// its disk.
    pub fn pause_reason(&self, now: Timestamp) -> Option<String> {
        let me = self.peers.membership()?;
        let state = self.peers.metadata().node(me.node)?.state;
        if state != Liveness::Fenced {
            return None;
        }
        if self.is_disk_stalled(now) {
            return Some("this node is paused because its disk is stalled".to_owned());
        }
        let peers = self.peers_across(|is_live, _| is_live);
        (!peers.is_empty())
            .then(|| format!("this node is paused because it cannot reach {}", peers.join(", ")))
    }

    /// Returns why clients should use another node, if a partial partition, the disk or late leases
    /// are the reason.
    pub fn trouble(&self, node_timeout_ms: u64, now: Timestamp) -> Option<String> {
        self.pause_reason(now).or_else(|| {
            let limit_ms = node_timeout_ms.saturating_add(UNRESOLVED_AFTER_MS);
            let peers = self.peers_across(|is_live, since| is_live && now.since(since) >= limit_ms);
            if !peers.is_empty() {
                return Some(format!("this node cannot reach {}", peers.join(", ")));
            }
            self.has_late_leases().then(|| LATE_LEASES.to_owned())
        })
    }
}
