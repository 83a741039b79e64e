//! Tests of the cluster fields in `/api/nodes` and of the cluster metrics.

use crate::fake::Fake;
use leveret_engine::view::{Cluster, MemberState, MemberView};
use serde_json::json;
use std::sync::Arc;

/// A cluster in which this node is the Raft leader, and its only peer is a non-voter that is down.
struct TwoNodes;

impl Cluster for TwoNodes {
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

    fn notices(&self) -> Vec<(&'static str, u64)> {
        vec![("node.down", 2)]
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
async fn standalone_broker_has_no_cluster_metrics() {
    assert!(!Fake::new().scrape("/metrics").await.contains("leveret_cluster_"));
}
