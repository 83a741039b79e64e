//! Tests of the cluster fields in `/api/nodes`, of merged statistics and of the cluster metrics.

use super::expect;
use crate::Client;
use crate::testing::{Fake, FakeCluster, send};
use axum::body::Body;
use axum::http::Request;
use leveret_model::QueueId;
use leveret_model::counter::COUNTERS;
use leveret_model::view::{
    BoxFuture, Drained, LinkTiming, MemberState, MemberView, PeerRequest, PeerRequestError,
    PeerResponse, Redundancy, ReplicaChange, ReplicaChangeError, ReplicaSetView, ReplicaView,
};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// A cluster in which this node is the Raft leader, and its only peer is a non-voter that is down.
struct TwoNodes;

impl FakeCluster for TwoNodes {
    fn members(&self) -> Vec<MemberView> {
        let member = |number, name: &str, here| MemberView {
            number,
            name: name.into(),
            address: "127.0.0.1:25672".into(),
            witness: false,
            state: if here { MemberState::Up } else { MemberState::Down },
            here,
            connected: here,
            votes: here,
            leads_agreement: here,
            leads: 1,
            copies: number + 2,
        };
        vec![member(1, "rabbit@test", true), member(2, "rabbit@unreachable", false)]
    }

    fn link_timing(&self, peer: u64) -> Option<LinkTiming> {
        let timing = LinkTiming {
            round_trip: Duration::from_millis(500),
            lateness: Duration::from_millis(20),
        };
        (peer == 2).then_some(timing)
    }

    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        vec![("node.down", 2)]
    }

    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        Box::pin(async { Ok(Drained { n_connections: 1 }) })
    }
}

/// Returns a fake broker that is a member of a cluster.
pub(super) fn clustered() -> Arc<Fake> {
    let fake = Fake::new();
    *fake.cluster.lock().unwrap() = Arc::new(TwoNodes);
    fake
}

#[tokio::test]
async fn node_fields_equal_their_aliases() {
    let fake = clustered();
    let listed = fake.get("/api/nodes").await;
    for (index, name, leads, replicas) in
        [(0, "rabbit@test", true, 3), (1, "rabbit@unreachable", false, 4)]
    {
        let single = fake.get(&format!("/api/nodes/{name}")).await;
        let fields = &single["leveret_cluster"];
        assert_eq!(fields, &listed[index]["leveret_cluster"]);
        for (field, alias, value) in [
            ("raft_leader", "leads_agreement", json!(leads)),
            ("voter", "votes", json!(leads)),
            ("replicas", "copies", json!(replicas)),
        ] {
            assert_eq!((&fields[field], &fields[alias]), (&value, &value), "{name} {field}");
        }
    }
}

#[tokio::test]
async fn node_counts_the_queues_that_the_cluster_metadata_lacks() {
    let fake = clustered();
    for name in ["a", "b", "c"] {
        expect(&fake, "PUT", &format!("/api/queues/%2F/{name}"), None, 201).await;
    }
    let own = &fake.get("/api/nodes").await[0]["leveret_cluster"];
    assert_eq!((&own["queues_led"], &own["replicas"]), (&json!(3), &json!(5)));
}

#[tokio::test]
async fn cluster_metrics_equal_their_aliases() {
    let text = clustered().scrape("/metrics").await;
    for line in [
        "leveret_cluster_raft_leader 1",
        "leveret_cluster_leads_agreement 1",
        "leveret_cluster_events_total{event=\"node.down\"} 2",
        "leveret_cluster_notices_total{event=\"node.down\"} 2",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

#[tokio::test]
async fn lag_is_summed_per_peer_and_listed_per_queue() {
    let fake = clustered();
    for (name, ready) in [("a", 3), ("b", 4)] {
        expect(&fake, "PUT", &format!("/api/queues/%2F/{name}"), None, 201).await;
        fake.fill(name, ready, ready);
    }
    let series = |name: &str, queue: &str, value: &str| {
        format!("leveret_{name}{{{queue}peer=\"rabbit@unreachable\"}} {value}\n")
    };
    let text = fake.scrape("/metrics").await;
    for (name, value) in [
        ("replication_followers", "2"),
        ("replication_followers_in_sync", "0"),
        ("replication_lag_messages", "7"),
        ("replication_lag_seconds", "2"),
        ("replication_sync_remaining_bytes", "70"),
        ("cluster_link_up", "0"),
    ] {
        assert!(text.contains(&series(name, "", value)), "{name}\n{text}");
    }
    let lag = |queue, value| {
        series("replication_lag_seconds", &format!("vhost=\"/\",queue=\"{queue}\","), value)
    };
    let each = fake.scrape("/metrics/per-object").await;
    assert!(each.contains(&lag("a", "1.5")) && each.contains(&lag("b", "2")), "{each}");
    let one = fake.scrape("/metrics/detailed?family=queue_replication_metrics&queue=a").await;
    assert!(one.contains(&lag("a", "1.5")) && !one.contains(&lag("b", "2")), "{one}");
}

#[tokio::test]
async fn drain_counts_every_remaining_leader_and_lists_the_first_hundred() {
    let fake = clustered();
    for n in 0..101 {
        expect(&fake, "PUT", &format!("/api/queues/%2F/q{n}"), None, 201).await;
    }
    let report = expect(&fake, "PUT", "/api/leveret/maintenance", None, 200).await;
    assert_eq!((&report["leaders_left"], &report["connections_left"]), (&json!(101), &json!(1)));
    assert_eq!(report["queues"].as_array().unwrap().len(), 100);
    let first = json!({"vhost": "/", "name": "q0", "reason": "it has no other replica"});
    assert_eq!(report["queues"][0], first);
}

/// A node whose only peer is up in the metadata, but out of reach.
struct CutOff;

impl FakeCluster for CutOff {
    fn members(&self) -> Vec<MemberView> {
        let up = |member| MemberView { state: MemberState::Up, ..member };
        TwoNodes.members().into_iter().map(up).collect()
    }

    fn isolation(&self) -> Option<String> {
        Some("no majority".to_owned())
    }
}

#[tokio::test]
async fn node_without_a_majority_says_so_everywhere() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    *fake.cluster.lock().unwrap() = Arc::new(CutOff);
    let failure = expect(&fake, "GET", "/api/aliveness-test/%2F", None, 503).await;
    assert_eq!(failure["reason"], "no majority");
    let running = fake.get("/api/nodes?columns=running").await;
    assert_eq!(running, json!([{"running": true}, {"running": false}]));
    let text = fake.scrape("/metrics").await;
    for line in ["leveret_cluster_nodes_up 1", "leveret_cluster_has_majority 0"] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
    let explanation = fake.get("/api/leveret/queues/%2F/q/explanation").await;
    assert_eq!(explanation["findings"][0]["cause"], "no_majority");
}

#[tokio::test]
async fn standalone_broker_has_no_cluster_metrics_except_the_feature_level() {
    let text = Fake::new().scrape("/metrics").await;
    let found: Vec<_> = text.lines().filter(|line| line.starts_with("leveret_cluster_")).collect();
    assert_eq!(found, ["leveret_cluster_feature_level 0"]);
}

/// A cluster whose peer is another fake broker, which is reached through its router.
pub(super) struct WithPeer(pub(super) Arc<Fake>);

impl FakeCluster for WithPeer {
    fn members(&self) -> Vec<MemberView> {
        let up = |member| MemberView { state: MemberState::Up, connected: true, ..member };
        TwoNodes.members().into_iter().map(up).collect()
    }

    fn link_timing(&self, peer: u64) -> Option<LinkTiming> {
        TwoNodes.link_timing(peer)
    }

    fn ask_peer<'a>(
        &'a self,
        _node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        let mut request = Request::builder()
            .method(&*question.method)
            .uri(&question.path)
            .extension(Client::Node(1));
        for (name, value) in question.headers {
            request = request.header(name, value);
        }
        let reply = send(self.0.state().router(), request.body(Body::empty()).unwrap());
        Box::pin(async {
            let reply = reply.await;
            Ok(PeerResponse { status: reply.status.as_u16(), body: reply.body.to_string().into() })
        })
    }
}

#[tokio::test]
async fn exchange_statistics_include_the_peers() {
    let fake = Fake::new();
    let alone = fake.get("/api/exchanges").await;
    *fake.cluster.lock().unwrap() = Arc::new(WithPeer(Fake::new()));
    assert_eq!(
        fake.get("/api/exchanges").await.as_array().map(Vec::len),
        alone.as_array().map(Vec::len)
    );
    let page = fake.get("/api/exchanges?page=1&name=topic").await;
    for exchange in [&page["items"][0], &fake.get("/api/exchanges/%2F/amq.topic").await] {
        assert_eq!(exchange["message_stats"]["publish_in"], 10, "{exchange}");
    }
}

#[tokio::test]
async fn node_and_metrics_show_the_timing_of_each_link() {
    let fake = Fake::new();
    *fake.cluster.lock().unwrap() = Arc::new(WithPeer(Fake::new()));
    let link = &fake.get("/api/nodes/rabbit@test").await["cluster_links"][0];
    assert_eq!(link["leveret_round_trip_ms"], 500);
    assert_eq!(link["leveret_lateness_ms"], 20);
    let text = fake.scrape("/metrics").await;
    for (name, value) in [("round_trip", "0.5"), ("lateness", "0.02")] {
        let line =
            format!("leveret_cluster_link_{name}_seconds{{peer=\"rabbit@unreachable\"}} {value}\n");
        assert!(text.contains(&line), "{line}{text}");
    }
}

/// Two running nodes, of which the other does not respond.
pub(super) struct SilentPeer;

impl FakeCluster for SilentPeer {
    fn members(&self) -> Vec<MemberView> {
        let up = |member| MemberView { state: MemberState::Up, ..member };
        TwoNodes.members().into_iter().map(up).collect()
    }
}

#[tokio::test]
async fn request_for_all_nodes_fails_if_a_running_one_does_not_respond() {
    for path in ["/api/connections/username/guest", "/api/reset"] {
        let fake = clustered();
        assert_eq!(fake.call("DELETE", path, None).await.status, 204, "{path}");
        *fake.cluster.lock().unwrap() = Arc::new(SilentPeer);
        let reply = fake.call("DELETE", path, None).await;
        assert_eq!(reply.status, 503, "{path}");
        let reason = "node rabbit@unreachable did not respond; repeat the request";
        assert_eq!(reply.body["reason"], reason);
    }
}

#[tokio::test]
async fn job_is_not_reported_as_gone_while_a_running_node_does_not_respond() {
    let fake = clustered();
    assert_eq!(fake.call("GET", "/api/leveret/redrives/7", None).await.status, 404);
    *fake.cluster.lock().unwrap() = Arc::new(SilentPeer);
    assert_eq!(fake.call("GET", "/api/leveret/redrives/7", None).await.status, 503);
}

/// Two running nodes, of which the other responds to everything with this status.
pub(super) struct FailingPeer(pub(super) u16);

impl FakeCluster for FailingPeer {
    fn members(&self) -> Vec<MemberView> {
        let connected = |member| MemberView { connected: true, ..member };
        SilentPeer.members().into_iter().map(connected).collect()
    }

    fn ask_peer<'a>(
        &'a self,
        _node: &'a str,
        _question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { Ok(PeerResponse { status: self.0, body: "{}".into() }) })
    }
}

#[tokio::test]
async fn request_for_all_nodes_fails_if_one_fails() {
    let fake = Fake::new();
    *fake.cluster.lock().unwrap() = Arc::new(FailingPeer(500));
    let reply = fake.call("DELETE", "/api/reset", None).await;
    assert_eq!(reply.status, 503);
    let reason = "node rabbit@unreachable failed with status 500; repeat the request";
    assert_eq!(reply.body["reason"], reason);
}

/// Five running nodes, in which each queue has four of its five replicas, none of them on the last.
#[derive(Default)]
struct OneReplicaShort {
    is_restoring: bool,
    is_witness: bool,
    /// Whether the Raft leader does not confirm this node's metadata.
    is_stale: bool,
}

const FIVE_NODES: [&str; 5] = ["rabbit@test", "rabbit@2", "rabbit@3", "rabbit@4", "rabbit@new"];

impl FakeCluster for OneReplicaShort {
    fn members(&self) -> Vec<MemberView> {
        let own = TwoNodes.members().remove(0);
        let member = |(number, name): (u64, &str)| {
            let (name, here) = (name.into(), number == 1);
            MemberView { number, name, here, witness: here && self.is_witness, ..own.clone() }
        };
        (1..).zip(FIVE_NODES).map(member).collect()
    }

    fn replicas(&self, _: QueueId) -> Option<ReplicaSetView> {
        let replica =
            |node: &&str| ReplicaView { node: (*node).into(), in_sync: true, online: true };
        let copies = FIVE_NODES[..4].iter().map(replica).collect();
        Some(ReplicaSetView {
            leader: Some(FIVE_NODES[0].into()),
            copies,
            min_in_sync: 3,
            lost: false,
        })
    }

    fn redundancy(&self, _: QueueId) -> Option<Redundancy> {
        Some(Redundancy { target: 5, n_in_sync: 4, is_restoring: self.is_restoring })
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { !self.is_stale })
    }

    fn awaits_first_replicas(&self) -> bool {
        self.is_restoring
    }

    fn change_replicas(&self, _: ReplicaChange) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(async { Ok(()) })
    }
}

/// Returns a member of `cluster` with one queue of each type, which is also its name.
async fn with_each_type(cluster: OneReplicaShort) -> Arc<Fake> {
    let fake = Fake::new();
    *fake.cluster.lock().unwrap() = Arc::new(cluster);
    for kind in ["classic", "quorum", "stream"] {
        let body = json!({"durable": true, "arguments": {"x-queue-type": kind}});
        expect(&fake, "PUT", &format!("/api/queues/%2F/{kind}"), Some(body), 201).await;
    }
    fake
}

fn sorted_names(queues: &serde_json::Value) -> Vec<&str> {
    let all = queues.as_array().unwrap().iter();
    let mut names: Vec<_> = all.map(|queue| queue["name"].as_str().unwrap()).collect();
    names.sort_unstable();
    names
}

#[tokio::test]
async fn under_replicated_queues_are_counted_and_grow_mends_streams_too() {
    let fake = with_each_type(OneReplicaShort::default()).await;
    let text = fake.scrape("/metrics").await;
    assert!(text.contains("leveret_cluster_queues_under_replicated 3\n"), "{text}");
    let replicas = &fake.get("/api/queues/%2F/stream").await["leveret_replicas"];
    assert_eq!(replicas, &json!({"target": 5, "in_sync": 4, "restoring": false}));
    let path = "/api/leveret/replicas/on/rabbit@new";
    let grown = expect(&fake, "POST", path, Some(json!({})), 200).await;
    assert_eq!(sorted_names(&grown), ["quorum", "stream"]);
}

#[tokio::test]
async fn checks_before_a_restart_fail_while_replicas_are_restored() {
    let waiting = with_each_type(OneReplicaShort::default()).await;
    let restoring =
        with_each_type(OneReplicaShort { is_restoring: true, ..Default::default() }).await;
    for (check, names) in [("quorum", &["quorum", "stream"][..]), ("mirror-sync", &["classic"])] {
        let path = format!("/api/health/checks/node-is-{check}-critical");
        expect(&waiting, "GET", &path, None, 200).await;
        let failed = expect(&restoring, "GET", &path, None, 503).await;
        assert_eq!(sorted_names(&failed["queues"]), names);
    }
}

#[tokio::test]
async fn checks_before_a_restart_fail_on_a_node_whose_metadata_may_be_stale() {
    let stale = with_each_type(OneReplicaShort { is_stale: true, ..Default::default() }).await;
    for check in ["quorum", "mirror-sync"] {
        let path = format!("/api/health/checks/node-is-{check}-critical");
        expect(&stale, "GET", &path, None, 503).await;
    }
}

#[tokio::test]
async fn readiness_waits_for_the_first_replicas_only_on_request() {
    let new = with_each_type(OneReplicaShort { is_restoring: true, ..Default::default() }).await;
    expect(&new, "GET", "/api/health/checks/is-in-service", None, 200).await;
    expect(&new, "GET", "/api/health/checks/is-in-service?restored=true", None, 503).await;
}

#[tokio::test]
async fn witness_is_not_in_service() {
    for (is_witness, status) in [(false, 200), (true, 503)] {
        let fake = with_each_type(OneReplicaShort { is_witness, ..Default::default() }).await;
        for check in ["is-in-service", "ready-to-serve-clients"] {
            expect(&fake, "GET", &format!("/api/health/checks/{check}"), None, status).await;
        }
    }
}

#[tokio::test]
async fn each_counter_of_the_table_is_a_metric_and_a_field_of_the_node() {
    let fake = Fake::new();
    for (n, row) in (1..).zip(COUNTERS) {
        fake.counters.add(row.counter, n);
        assert_eq!(fake.get("/api/nodes").await[0]["leveret_counters"][row.field], n);
        let text = fake.scrape("/metrics").await;
        assert!(text.contains(&format!("# HELP {} {}\n", row.metric, row.help)), "{text}");
        assert!(text.contains(&format!("\n{} {n}\n", row.metric)), "{text}");
    }
}
