//! Metrics of replication and peer connections: follower lag and sync progress, per peer or per
//! queue and peer. A queue's followers are reported by its leader.

use super::Selection;
use super::collector::{Labels, labels};
use super::definition::{Kind, Metric};
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::queue_meta::QueueMeta;
use leveret_model::view::{FollowerState, FollowerView, Lag, LinkTiming, MemberView};
use std::sync::Arc;

/// The group of these metrics on the detailed endpoint.
const GROUP: &str = "queue_replication_metrics";

/// One follower, or the sum of the followers on a peer.
#[derive(Clone, Copy, Default)]
struct Followers {
    n: u64,
    n_in_sync: u64,
    lag: Lag,
    sync_bytes: u64,
    sync_remaining_bytes: u64,
}

impl Followers {
    fn add(&mut self, follower: &FollowerView) {
        self.n += 1;
        self.n_in_sync += u64::from(follower.state == FollowerState::InSync);
        self.lag.messages += follower.lag.messages;
        self.lag.bytes += follower.lag.bytes;
        self.lag.age_ms = self.lag.age_ms.max(follower.lag.age_ms);
        if let FollowerState::Syncing { total_bytes, remaining_bytes } = follower.state {
            self.sync_bytes += total_bytes;
            self.sync_remaining_bytes += remaining_bytes;
        }
    }
}

const FOLLOWERS: [Metric<Followers>; 7] = [
    Metric::gauge(
        "leveret_replication_followers",
        "Followers on the peer, of the queues that this node leads",
        |f| f.n,
    ),
    Metric::gauge(
        "leveret_replication_followers_in_sync",
        "In-sync followers on the peer, of the queues that this node leads",
        |f| f.n_in_sync,
    ),
    Metric::gauge(
        "leveret_replication_lag_messages",
        "Messages that the followers on the peer have not stored",
        |f| f.lag.messages,
    ),
    Metric::gauge(
        "leveret_replication_lag_bytes",
        "Bytes that the followers on the peer have not stored",
        |f| f.lag.bytes,
    ),
    Metric::float(
        Kind::Gauge,
        "leveret_replication_lag_seconds",
        "Age of the oldest data that a follower on the peer has not stored",
        |f| f.lag.age_ms as f64 / 1000.0,
    ),
    Metric::gauge(
        "leveret_replication_sync_bytes",
        "Size of the snapshots that are being sent to the peer",
        |f| f.sync_bytes,
    ),
    Metric::gauge(
        "leveret_replication_sync_remaining_bytes",
        "Bytes of those snapshots that the peer has not acknowledged",
        |f| f.sync_remaining_bytes,
    ),
];

/// Adds the selected replication metrics. A standalone broker has none.
pub(super) fn collect(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    let mut peers = state.admin.members();
    if peers.is_empty() || !selection.has(GROUP) {
        return;
    }
    peers.retain(|member| !member.here);
    let mut series = Vec::new();
    let mut followers = Vec::new();
    let mut log_bytes = 0;
    if !selection.is_per_object() {
        series = peers.iter().map(peer_label).collect();
        followers = vec![Followers::default(); peers.len()];
    }
    let now = state.admin.now();
    for queue in queues(state, selection) {
        let Some(log) = state.admin.replica_log(queue.id, now) else { continue };
        log_bytes += log.bytes;
        for follower in &log.followers {
            let Some(mut at) = peers.iter().position(|it| it.number == follower.node) else {
                continue;
            };
            if selection.is_per_object() {
                let vhost = &*queue.vhost;
                let peer = &*peers[at].name;
                at = followers.len();
                series.push(labels(&[("vhost", vhost), ("queue", &queue.name), ("peer", peer)]));
                followers.push(Followers::default());
            }
            followers[at].add(follower);
        }
    }
    scrape.objects(&FOLLOWERS, &followers, Some(&series));
    if selection.groups.is_none() {
        let help = "Size of the replication logs in memory, of all replicas on this node";
        scrape.gauge("leveret_replication_log_bytes", help, log_bytes);
        peer_connections(state, &peers, scrape);
    }
}

const LINKS: [Metric<LinkTiming>; 2] = [
    Metric::float(
        Kind::Gauge,
        "leveret_cluster_link_round_trip_seconds",
        "Shortest round trip to the peer in the last ten seconds",
        |it| it.round_trip.as_secs_f64(),
    ),
    Metric::float(
        Kind::Gauge,
        "leveret_cluster_link_lateness_seconds",
        "How much longer than the round trip queue traffic to the peer takes now",
        |it| it.lateness.as_secs_f64(),
    ),
];

fn queues(state: &Management, selection: &Selection) -> Vec<Arc<QueueMeta>> {
    let mut queues: Vec<Arc<QueueMeta>> = state.read(|topology| {
        let vhosts = topology.vhosts().filter(|vhost| selection.includes_vhost(vhost.name()));
        vhosts.flat_map(|vhost| vhost.queues()).cloned().collect()
    });
    // Matching can be slow, so it runs without the topology lock.
    queues.retain(|queue| selection.includes_queue(&queue.name));
    queues
}

fn peer_connections(state: &Management, peers: &[MemberView], scrape: &mut Scrape<'_>) {
    let backlogs = state.admin.backlogs();
    let connections = || peers.iter().map(|peer| (peer_label(peer), backlogs.of_link(peer.number)));
    scrape.series(
        Kind::Gauge,
        "leveret_cluster_link_up",
        "1 if queue traffic flows to and from the peer, otherwise 0",
        connections().map(|(peer, bytes)| (peer, u64::from(bytes.is_some()))),
    );
    scrape.series(
        Kind::Gauge,
        "leveret_cluster_link_backlog_bytes",
        "Bytes that wait for room on the connection to the peer",
        connections().map(|(peer, bytes)| (peer, bytes.unwrap_or(0))),
    );
    let timed = |peer: &MemberView| Some((peer_label(peer), state.admin.link_timing(peer.number)?));
    let (labels, timings): (Vec<_>, Vec<_>) = peers.iter().filter_map(timed).unzip();
    scrape.objects(&LINKS, &timings, Some(&labels));
}

fn peer_label(peer: &MemberView) -> Labels {
    labels(&[("peer", &peer.name)])
}
