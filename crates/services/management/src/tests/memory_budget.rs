//! Tests of the memory budget in the nodes, the connections and the metrics.

use super::*;
use crate::api::memory_budget::WAITING_NAMED_MAX;

const WORKER: &str = "/api/connections/127.0.0.1:5555%20-%3E%20127.0.0.1:5672";

#[tokio::test]
async fn connection_is_marked_and_named_only_while_it_waits() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_client(&fake);
    for waiting in [vec![ConnectionId(4)], Vec::new()] {
        let waits = !waiting.is_empty();
        *fake.memory_waiters.lock().unwrap() = waiting;
        let listed = &fake.get("/api/connections").await[0];
        assert_eq!(listed["leveret_waits_for_memory"], waits);
        assert_eq!(listed["state"], "running", "RabbitMQ's states stay");
        assert_eq!(fake.get(WORKER).await["leveret_waits_for_memory"], waits);
        let budget = &fake.get("/api/nodes").await[0]["leveret_memory_budget"];
        assert_eq!(budget["limit_bytes"], 900);
        assert_eq!(budget["first_waiting"][0]["user_provided_name"] == "worker", waits);
    }
}

#[tokio::test]
async fn node_names_the_first_open_connections_in_line_and_counts_all() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_client(&fake);
    let template = fake.connections.lock().unwrap().remove(0);
    let connection = |n: u64| ConnectionView {
        id: ConnectionId(n),
        peer: format!("10.0.0.1:{n}").into(),
        ..template.clone()
    };
    *fake.connections.lock().unwrap() = (1..150).map(connection).collect();
    // The first in line has just closed.
    *fake.memory_waiters.lock().unwrap() = (1..=150).rev().map(ConnectionId).collect();
    let budget = &fake.get("/api/nodes").await[0]["leveret_memory_budget"];
    assert_eq!(budget["waiting_connections"], 150);
    assert_eq!(budget["first_waiting"].as_array().unwrap().len(), WAITING_NAMED_MAX);
    assert_eq!(budget["first_waiting"][0]["peer_port"], 149);
}

#[tokio::test]
async fn metrics_show_the_use_by_kind_and_the_closes_by_reason() {
    let text = Fake::new().scrape("/metrics").await;
    for expected in [
        "leveret_memory_budget_limit_bytes 900",
        "leveret_memory_budget_largest_message_bytes 800",
        r#"leveret_memory_budget_used_bytes{kind="uploads"} 10"#,
        r#"leveret_memory_budget_used_bytes{kind="messages"} 20"#,
        r#"leveret_memory_budget_used_bytes{kind="output"} 30"#,
        "leveret_memory_budget_waiting_reservations 1",
        "leveret_memory_budget_waiting_connections 0",
        r#"leveret_memory_budget_closed_connections_total{reason="upload_stalled"} 3"#,
        "leveret_client_objects_bytes 40",
        "leveret_client_objects_limit_bytes 700",
    ] {
        assert!(text.lines().any(|line| line == expected), "{expected} is not in\n{text}");
    }
}
