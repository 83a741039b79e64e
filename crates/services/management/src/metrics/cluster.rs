//! Cluster metrics: `leveret_cluster_*`, of which a standalone broker has only the feature level,
//! and RabbitMQ's cluster-wide `rabbitmq_cluster_*`.

use super::Selection;
use super::collector::{Labels, labels};
use super::definition::Kind;
use super::scrape::Scrape;
use crate::state::Management;
use leveret_model::Exchange;
use leveret_model::topology::Vhost;
use leveret_model::view::{LeaderView, MemberView, Redundancy};

/// Computes a metric value for an exchange.
type Count = fn(&Vhost, &Exchange) -> usize;

/// Adds the selected cluster-wide vhost and exchange metrics.
pub(super) fn topology(state: &Management, selection: &Selection, scrape: &mut Scrape<'_>) {
    if selection.has_cluster_group("vhost_status") {
        let vhosts: Vec<_> = state.read(|topology| {
            let seen = topology.vhosts().filter(|vhost| selection.includes_vhost(vhost.name()));
            seen.map(|vhost| (labels(&[("vhost", vhost.name())]), 1)).collect()
        });
        let help = "Whether a given vhost is running";
        scrape.series(Kind::Gauge, "rabbitmq_cluster_vhost_status", help, vhosts);
    }
    let bindings: Count = |vhost, exchange| vhost.bindings_from(&exchange.name).count();
    let itself: Count = |_, _| 1;
    for (group, name, help, count) in [
        (
            "exchange_bindings",
            "rabbitmq_cluster_exchange_bindings",
            "Number of bindings for an exchange. This value is cluster-wide.",
            bindings,
        ),
        (
            "exchange_names",
            "rabbitmq_cluster_exchange_name",
            "Enumerates exchanges without any additional info. This value is cluster-wide. \
             A cheaper alternative to `exchange_bindings`",
            itself,
        ),
    ] {
        if selection.has_cluster_group(group) {
            scrape.series(Kind::Gauge, name, help, exchanges(state, selection, count));
        }
    }
}

fn exchanges(state: &Management, selection: &Selection, count: Count) -> Vec<(Labels, u64)> {
    state.read(|topology| {
        let seen = topology.vhosts().filter(|vhost| selection.includes_vhost(vhost.name()));
        let series = seen.flat_map(|vhost| {
            vhost.exchanges().map(move |exchange| {
                let name = &*exchange.name;
                let kind = exchange.type_name();
                let labels = labels(&[("vhost", vhost.name()), ("exchange", name), ("type", kind)]);
                (labels, count(vhost, exchange) as u64)
            })
        });
        series.collect()
    })
}

pub(super) fn collect(state: &Management, scrape: &mut Scrape<'_>) {
    let members = state.admin.members();
    let count =
        |keep: fn(&MemberView) -> bool| members.iter().filter(|member| keep(member)).count() as u64;
    let unreachable = count(|member| !member.connected);
    let help = "Number of peers in the cluster the current node cannot reach.";
    scrape.gauge("unreachable_cluster_peers_count", help, unreachable);
    let help = "Feature level that this node has applied, in a cluster or standalone";
    scrape.gauge("leveret_cluster_feature_level", help, u64::from(state.admin.feature_level()));
    if members.is_empty() {
        return;
    }
    // `/api/nodes` reports the same nodes as running: this one, and those that it can ask.
    let backlogs = state.admin.backlogs();
    let is_up = |it: &&MemberView| {
        it.here || it.is_running() && it.connected && backlogs.of_link(it.number).is_some()
    };
    let raft_leader = count(|one| one.here && one.leads_agreement);
    for (name, help, n) in [
        ("leveret_cluster_nodes", "Number of cluster members", members.len() as u64),
        (
            "leveret_cluster_nodes_up",
            "Members that are up or draining, and that this node reaches",
            members.iter().filter(is_up).count() as u64,
        ),
        ("leveret_cluster_voters", "Members that are Raft voters", count(|one| one.votes)),
        (
            "leveret_cluster_raft_leader",
            "1 if this node is the Raft leader, otherwise 0",
            raft_leader,
        ),
        ("leveret_cluster_leads_agreement", "Alias of leveret_cluster_raft_leader", raft_leader),
        (
            "leveret_cluster_has_majority",
            "1 if this node is in contact with a majority of the cluster, otherwise 0",
            u64::from(state.admin.isolation().is_none()),
        ),
        (
            "leveret_cluster_in_service",
            "1 if this node is ready to serve clients, otherwise 0",
            u64::from(state.admin.trouble().is_none()),
        ),
    ] {
        scrape.gauge(name, help, n);
    }
    let help = "How far this machine's wall clock is ahead of the cluster time";
    let skew_seconds = state.admin.clock_skew_ms() as f64 / 1000.0;
    scrape.value(Kind::Gauge, "leveret_cluster_clock_skew_seconds", help, skew_seconds);
    queues(state, scrape);
    let events = state.admin.cluster_event_counts();
    for (name, help) in [
        ("leveret_cluster_events_total", "Cluster events that this node has observed"),
        ("leveret_cluster_notices_total", "Alias of leveret_cluster_events_total"),
    ] {
        scrape.counters(name, help, "event", &events);
    }
}

/// Adds the metrics of queue leadership, and of the followers of queues that this node leads.
fn queues(state: &Management, scrape: &mut Scrape<'_>) {
    let mut ids = Vec::new();
    state.admin.with_topology(&mut |topology| {
        ids.extend(topology.vhosts().flat_map(|vhost| vhost.queues()).map(|queue| queue.id));
    });
    let mut led = 0;
    let mut followers = 0;
    let mut in_sync = 0;
    let mut unprotected = 0;
    let mut leaderless = 0;
    let mut without_quorum = 0;
    let mut under_replicated = 0;
    for id in ids {
        match state.admin.leader(id) {
            LeaderView::Here => {}
            LeaderView::There(_) => continue,
            LeaderView::Nobody => {
                leaderless += 1;
                continue;
            }
        }
        led += 1;
        let Some(view) = state.admin.replicas(id) else { continue };
        let replicas =
            view.copies.iter().filter(|replica| Some(&replica.node) != view.leader.as_ref());
        let ready =
            replicas.clone().filter(|replica| replica.in_sync && replica.online).count() as u64;
        let all = replicas.count() as u64;
        without_quorum += u64::from(ready + 1 < u64::from(view.min_in_sync));
        under_replicated +=
            u64::from(state.admin.redundancy(id).is_some_and(Redundancy::is_below_target));
        followers += all;
        in_sync += ready;
        unprotected += u64::from(all > 0 && ready == 0);
    }
    for (name, help, n) in [
        ("leveret_cluster_queues_led", "Queues that this node leads", led),
        (
            "leveret_cluster_queues_leaderless",
            "Queues in the cluster that have no leader",
            leaderless,
        ),
        (
            "leveret_cluster_queues_without_quorum",
            "Quorum queues and streams led by this node that lack an in-sync majority",
            without_quorum,
        ),
        (
            "leveret_cluster_queues_under_replicated",
            "Queues led by this node that have fewer online, in-sync replicas than their target",
            under_replicated,
        ),
        ("leveret_cluster_mirrors", "Followers of the queues that this node leads", followers),
        (
            "leveret_cluster_mirrors_in_sync",
            "Online, in-sync followers of the queues that this node leads",
            in_sync,
        ),
        (
            "leveret_cluster_queues_without_mirror_in_sync",
            "Replicated queues led by this node that have no online, in-sync follower",
            unprotected,
        ),
    ] {
        scrape.gauge(name, help, n);
    }
}
