//! Cluster metrics: `leveret_cluster_*`, which a standalone broker omits, and RabbitMQ's
//! cluster-wide `rabbitmq_cluster_*`.

use super::Wanted;
use super::page::{Kind, Page, labels};
use crate::State;
use crate::caller::read;
use leveret_engine::Exchange;
use leveret_engine::topology::Vhost;
use leveret_engine::view::LeaderView;

/// Computes a metric value for an exchange.
type Count = fn(&Vhost, &Exchange) -> usize;

/// Adds the selected cluster-wide vhost and exchange metrics.
pub(super) fn topology(state: &State, wanted: &Wanted, page: &mut Page) {
    if wanted.has_of_cluster("vhost_status") {
        let vhosts: Vec<_> = read(&*state.registry, |topology| {
            let seen = topology.vhosts().filter(|vhost| wanted.sees_vhost(vhost.name()));
            seen.map(|vhost| (labels(&[("vhost", vhost.name())]), 1)).collect()
        });
        let help = "Whether a given vhost is running";
        page.lines(Kind::Gauge, "rabbitmq_cluster_vhost_status", help, vhosts);
    }
    let (bindings, itself): (Count, Count) =
        (|vhost, exchange| vhost.bindings_from(&exchange.name).count(), |_, _| 1);
    for (family, name, help, count) in [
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
        if wanted.has_of_cluster(family) {
            page.lines(Kind::Gauge, name, help, exchanges(state, wanted, count));
        }
    }
}

fn exchanges(state: &State, wanted: &Wanted, count: Count) -> Vec<(String, usize)> {
    read(&*state.registry, |topology| {
        let seen = topology.vhosts().filter(|vhost| wanted.sees_vhost(vhost.name()));
        let lines = seen.flat_map(|vhost| {
            vhost.exchanges().map(move |exchange| {
                let (name, kind) = (&*exchange.name, exchange.kind.name());
                let labels = labels(&[("vhost", vhost.name()), ("exchange", name), ("type", kind)]);
                (labels, count(vhost, exchange))
            })
        });
        lines.collect()
    })
}

pub(super) fn put(state: &State, page: &mut Page) {
    let members = state.cluster.members();
    let count = |keep: fn(&leveret_engine::view::MemberView) -> bool| {
        members.iter().filter(|member| keep(member)).count() as u64
    };
    let cut = count(|member| !member.connected);
    let help = "Number of peers in the cluster the current node cannot reach.";
    page.gauge("unreachable_cluster_peers_count", help, cut);
    if members.is_empty() {
        return;
    }
    for (name, help, n) in [
        ("leveret_cluster_nodes", "Number of cluster members", members.len() as u64),
        (
            "leveret_cluster_nodes_up",
            "Members that are up or draining",
            count(|one| one.is_running()),
        ),
        ("leveret_cluster_voters", "Members that are Raft voters", count(|one| one.votes)),
        (
            "leveret_cluster_leads_agreement",
            "1 if this node is the Raft leader, otherwise 0",
            count(|one| one.here && one.leads_agreement),
        ),
        (
            "leveret_cluster_feature_level",
            "Cluster feature level that this node has applied",
            u64::from(state.cluster.feature_level()),
        ),
        (
            "leveret_cluster_in_service",
            "1 if this node is ready to serve clients, otherwise 0",
            u64::from(state.cluster.trouble().is_none()),
        ),
    ] {
        page.gauge(name, help, n);
    }
    queues(state, page);
    let help = "Cluster events that this node has observed";
    page.counters("leveret_cluster_notices_total", help, "event", &state.cluster.notices());
}

/// Adds the metrics of queue leadership, and of the followers of queues that this node leads.
fn queues(state: &State, page: &mut Page) {
    let mut ids = Vec::new();
    state.registry.with_topology(&mut |topology| {
        ids.extend(topology.vhosts().flat_map(|vhost| vhost.queues()).map(|queue| queue.id));
    });
    let (mut led, mut mirrors, mut in_sync, mut alone, mut leaderless) = (0, 0, 0, 0, 0);
    for id in ids {
        match state.cluster.leader(id) {
            LeaderView::Here => {}
            LeaderView::There(_) => continue,
            LeaderView::Nobody => {
                leaderless += 1;
                continue;
            }
        }
        led += 1;
        let Some(view) = state.cluster.copies(id) else { continue };
        let others = view.copies.iter().filter(|copy| Some(&copy.node) != view.leader.as_ref());
        let ready = others.clone().filter(|copy| copy.in_sync && copy.online).count() as u64;
        let all = others.count() as u64;
        mirrors += all;
        in_sync += ready;
        alone += u64::from(all > 0 && ready == 0);
    }
    for (name, help, n) in [
        ("leveret_cluster_queues_led", "Queues that this node leads", led),
        (
            "leveret_cluster_queues_leaderless",
            "Queues in the cluster that have no leader",
            leaderless,
        ),
        ("leveret_cluster_mirrors", "Followers of the queues that this node leads", mirrors),
        (
            "leveret_cluster_mirrors_in_sync",
            "Online, in-sync followers of the queues that this node leads",
            in_sync,
        ),
        (
            "leveret_cluster_queues_without_mirror_in_sync",
            "Replicated queues led by this node that have no online, in-sync follower",
            alone,
        ),
    ] {
        page.gauge(name, help, n);
    }
}
