//! Detects and reports that this node has lost or regained the majority of its cluster, or its peer
//! connection to a running peer.
//!
//! Other cluster events derive from the Raft log, which records neither its own failure nor peer
//! connections. Each node therefore reports these events for itself.

use crate::clock::Clock;
use crate::monitor::majority_event::{MajorityChange, MajorityEvent};
use leveret_cluster::RaftConsensus;
use leveret_cluster::ids::NodeId;
use leveret_cluster::transport::Transport;
use leveret_engine::Timestamp;
use leveret_engine::timeline::{Audience, Note};
use leveret_node::Node;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::broadcast;
use tracing::{info, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a node is without a lease and without connections to a majority before it reports the
/// loss, in milliseconds. Connections that are reset return sooner.
const DISCONNECTED_FOR_MS: u64 = 1_000;

/// How long a node is without a lease before it reports the loss despite its connections, in
/// milliseconds. A Raft election ends sooner.
const LEASE_EXPIRED_FOR_MS: u64 = 10_000;

/// The most events that wait for the webhook. Beyond it, the oldest are dropped.
const WAITING_MAX: usize = 64;

/// This node's contact with its cluster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// The node has a lease, or is standalone.
    Leased,
    /// It has no lease, but is connected to a majority of the voters.
    Connected,
    /// It has neither.
    Minority,
}

/// Watches this node's contact with the majority.
pub(crate) struct MajorityWatch {
    node: Arc<Node>,
    consensus: Arc<RaftConsensus>,
    transport: Option<Arc<Transport>>,
    clock: Arc<Clock>,
    /// The number of events so far, by [`MajorityChange`].
    counts: [AtomicU64; 4],
    events: broadcast::Sender<MajorityEvent>,
}

impl MajorityWatch {
    pub(crate) fn new(
        node: &Arc<Node>,
        consensus: &Arc<RaftConsensus>,
        transport: Option<Arc<Transport>>,
        clock: &Arc<Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            consensus: Arc::clone(consensus),
            transport,
            clock: Arc::clone(clock),
            counts: Default::default(),
            events: broadcast::Sender::new(WAITING_MAX),
        })
    }

    /// Returns a receiver of the events from now on.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<MajorityEvent> {
        self.events.subscribe()
    }

    /// Returns how often each event has occurred, by name.
    pub(crate) fn counts(&self) -> [(&'static str, u64); 4] {
        use MajorityChange::{Lost, Partitioned, Reconnected, Restored};
        [Lost, Restored, Partitioned, Reconnected]
            .map(|change| (change.name(), self.counts[change as usize].load(Ordering::Relaxed)))
    }

    /// Returns whether this node has neither a lease nor connections to a majority of the voters.
    /// Its metadata then shows the cluster as it was when the majority was lost.
    pub(crate) fn is_in_minority(&self) -> bool {
        self.contact() == Contact::Minority
    }

    /// Returns the reason why this node has no lease, if it has none.
    pub(crate) fn isolation(&self) -> Option<String> {
        let contact = self.contact();
        if contact == Contact::Leased {
            return None;
        }
        let isolation = Isolation {
            is_in_minority: contact == Contact::Minority,
            knows_leader: self.consensus.status().leader.is_some(),
            unreachable: self.unreachable_voters().into_iter().map(|id| self.name_of(id)).collect(),
            partitioned: self.node.health().partitioned_peers(),
        };
        Some(isolation.reason())
    }

    /// Logs changes of the Raft leader, and reports changes of the majority and of partitions. Runs
    /// until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut detector = Detector::default();
        let mut logged_leader = None;
        let mut partitions = PartitionDetector::default();
        loop {
            let contact = self.contact();
            let now = self.clock.now();
            if let Some(change) = detector.observe(contact, now) {
                self.report(change, "", now);
            }
            let health = self.node.health();
            let linked = || health.linked_peers().into_iter().map(|id| self.name_of(id)).collect();
            for (change, peer) in partitions.observe(&health.partitioned_peers(), linked) {
                self.report(change, &peer, now);
            }
            if let Some(leader) = self.consensus.status().leader
                && logged_leader.replace(leader) != Some(leader)
            {
                let term = self.consensus.stats().term;
                info!(term, "node {} is the Raft leader", self.name_of(leader));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Logs, counts and posts an event. `peer` is the other node of a partition.
    fn report(&self, change: MajorityChange, peer: &str, at: Timestamp) {
        let Some(me) = self.node.membership() else { return };
        let node = self.name_of(me.node);
        let event = change.name();
        let detail = match change {
            MajorityChange::Lost => {
                let reason = self.isolation().unwrap_or_else(|| "its lease expired".to_owned());
                let detail = format!("node {node} serves no clients; {reason}");
                warn!(event, node = &*node, "{detail}");
                detail
            }
            MajorityChange::Restored => {
                let detail = format!("node {node} is part of a majority again");
                info!(event, node = &*node, "{detail}");
                detail
            }
            MajorityChange::Partitioned => {
                let detail = format!("node {node} cannot reach node {peer}, which is running");
                warn!(event, node = &*node, "{detail}");
                detail
            }
            MajorityChange::Reconnected => {
                let detail = format!("node {node} is no longer partitioned from node {peer}");
                info!(event, node = &*node, "{detail}");
                detail
            }
        };
        self.counts[change as usize].fetch_add(1, Ordering::Relaxed);
        let note = Note::new(event, Audience::Monitoring, at, &detail).on(Arc::clone(&node));
        let is_warning = matches!(change, MajorityChange::Lost | MajorityChange::Partitioned);
        self.node.views().timeline().note(Note { is_warning, ..note });
        // There is no receiver without a webhook.
        let _ = self.events.send(MajorityEvent { change, node, at, detail });
    }

    fn contact(&self) -> Contact {
        if self.node.membership().is_none() || self.clock.now() < self.consensus.lease_until() {
            return Contact::Leased;
        }
        let n_voters = self.consensus.status().voters.len();
        let n_connected = n_voters.saturating_sub(self.unreachable_voters().len());
        if n_connected > n_voters / 2 { Contact::Connected } else { Contact::Minority }
    }

    fn unreachable_voters(&self) -> Vec<NodeId> {
        let me = self.node.membership().map(|me| me.node);
        let connected = self.transport.as_ref().map(|it| it.connected()).unwrap_or_default();
        let mut voters = self.consensus.status().voters;
        voters.retain(|id| Some(*id) != me && !connected.contains(id));
        voters
    }

    fn name_of(&self, id: NodeId) -> Arc<str> {
        super::view::name_of(&self.node, id).unwrap_or_else(|| id.to_string().into())
    }
}

/// The circumstances of a node without a lease.
struct Isolation {
    is_in_minority: bool,
    knows_leader: bool,
    /// The voters without a connection.
    unreachable: Vec<Arc<str>>,
    /// The unreachable peers that are known to run.
    partitioned: Vec<Arc<str>>,
}

impl Isolation {
    fn reason(&self) -> String {
        let unreachable = self.unreachable.join(", ");
        if self.is_in_minority {
            format!(
                "no majority of the cluster's nodes is connected: this node cannot reach \
                 {unreachable}"
            )
        } else if !self.partitioned.is_empty() {
            let peers = self.partitioned.join(", ");
            format!("this node has no lease: a partial partition cuts it off from {peers}")
        } else if self.knows_leader {
            "this node's lease has expired: it cannot reach the Raft leader".to_owned()
        } else if self.unreachable.is_empty() {
            "the cluster has no Raft leader; an election is under way".to_owned()
        } else {
            format!(
                "this node cannot reach {unreachable}: it is cut off from the Raft leader, or an \
                 election is under way"
            )
        }
    }
}

/// Turns observations into changes, and ignores elections and connection resets.
#[derive(Default)]
struct Detector {
    is_lost: bool,
    no_lease_since: Option<Timestamp>,
    minority_since: Option<Timestamp>,
}

impl Detector {
    fn observe(&mut self, contact: Contact, now: Timestamp) -> Option<MajorityChange> {
        if contact == Contact::Leased {
            return std::mem::take(self).is_lost.then_some(MajorityChange::Restored);
        }
        self.minority_since =
            (contact == Contact::Minority).then(|| self.minority_since.unwrap_or(now));
        let is_due = now.since(*self.no_lease_since.get_or_insert(now)) >= LEASE_EXPIRED_FOR_MS
            || self.minority_since.is_some_and(|since| now.since(since) >= DISCONNECTED_FOR_MS);
        (is_due && !std::mem::replace(&mut self.is_lost, true)).then_some(MajorityChange::Lost)
    }
}

/// Turns the partitions that the Raft leader lists into changes.
///
/// A partition also leaves that list when its peer stops, or when a deposed leader no longer gets
/// the reports of other nodes. It therefore ends only once this node has its peer connection again.
#[derive(Default)]
struct PartitionDetector {
    /// The peers that were reported as partitioned, and not yet as reconnected.
    reported: Vec<Arc<str>>,
}

impl PartitionDetector {
    /// Returns the changes, each with its peer. `linked` lists the peers that have a peer
    /// connection.
    fn observe(
        &mut self,
        partitioned: &[Arc<str>],
        linked: impl FnOnce() -> Vec<Arc<str>>,
    ) -> Vec<(MajorityChange, Arc<str>)> {
        let linked = if self.reported.is_empty() { Vec::new() } else { linked() };
        let has_ended = |peer: &mut Arc<str>| !partitioned.contains(peer) && linked.contains(peer);
        let ended = self.reported.extract_if(.., has_ended);
        let mut changes: Vec<_> = ended.map(|peer| (MajorityChange::Reconnected, peer)).collect();
        for peer in partitioned {
            if !self.reported.contains(peer) {
                self.reported.push(Arc::clone(peer));
                changes.push((MajorityChange::Partitioned, Arc::clone(peer)));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::Contact::{Connected, Leased, Minority};
    use super::MajorityChange::{Lost, Partitioned, Reconnected, Restored};
    use super::*;

    /// Observes each contact for a number of milliseconds, and returns the changes with their time.
    fn changes(phases: &[(Contact, usize)]) -> Vec<(u64, MajorityChange)> {
        let mut detector = Detector::default();
        let contacts = phases.iter().flat_map(|(contact, ms)| std::iter::repeat_n(*contact, *ms));
        let change = |(ms, contact)| Some((ms, detector.observe(contact, Timestamp(ms))?));
        (0..).zip(contacts).filter_map(change).collect()
    }

    #[test]
    fn loss_and_return_are_reported_once_each() {
        let phases = [(Leased, 500), (Minority, 30_000), (Connected, 2_000), (Leased, 500)];
        assert_eq!(changes(&phases), [(1_500, Lost), (32_500, Restored)]);
    }

    #[test]
    fn election_with_a_connection_reset_is_not_reported() {
        let election = [(Minority, 900), (Connected, 4_000), (Minority, 900), (Leased, 1)];
        assert_eq!(changes(&election.repeat(3)), []);
    }

    #[test]
    fn only_a_node_that_reaches_all_voters_says_that_there_is_no_leader() {
        let reason = |unreachable: &[&str], partitioned: &[&str]| {
            let names = |all: &[&str]| all.iter().map(|name| Arc::from(*name)).collect();
            let (unreachable, partitioned) = (names(unreachable), names(partitioned));
            Isolation { is_in_minority: false, knows_leader: false, unreachable, partitioned }
                .reason()
        };
        assert!(reason(&[], &[]).starts_with("the cluster has no Raft leader"));
        assert!(reason(&["a"], &[]).starts_with("this node cannot reach a: it is cut off"));
        assert!(reason(&["a", "b"], &["a"]).ends_with("a partial partition cuts it off from a"));
    }

    #[test]
    fn partition_ends_only_when_the_connection_is_back() {
        let names = |all: &[&str]| Vec::from_iter(all.iter().map(|name| Arc::from(*name)));
        let mut detector = PartitionDetector::default();
        let mut observe = |partitioned: &[&str], linked: &[&str]| {
            detector.observe(&names(partitioned), || names(linked))
        };
        assert_eq!(observe(&["a"], &["b"]), [(Partitioned, "a".into())]);
        // The Raft leader changes, and the partition is missing from one response.
        assert_eq!(observe(&[], &["b"]), []);
        assert_eq!(observe(&["a"], &["b"]), []);
        assert_eq!(observe(&["a"], &["a", "b"]), []);
        assert_eq!(observe(&[], &["a", "b"]), [(Reconnected, "a".into())]);
        assert_eq!(observe(&[], &["a", "b"]), []);
        assert_eq!(observe(&["a"], &["b"]), [(Partitioned, "a".into())]);
    }

    #[test]
    fn long_time_without_a_lease_is_reported_despite_connections() {
        assert_eq!(changes(&[(Connected, 20_000)]), [(LEASE_EXPIRED_FOR_MS, Lost)]);
    }
}
