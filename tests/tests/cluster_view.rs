//! Tests that every node's management API covers the whole cluster, including remote queues and
//! connections.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::{Arc, Mutex};

use leveret_tests::node::{Node, cluster, cluster_with};
use leveret_tests::{
    Client, FieldTable, Outgoing, ReceivedRequest, TIMEOUT, eventually, queue, web_server,
};
use serde_json::Value;

const ALL: &str = r#"{"pattern":"^ha","definition":{"ha-mode":"all","ha-sync-mode":"automatic"}}"#;

fn put(node: &Node, path: &str, body: &str) {
    let (status, answer) = node.http().request("PUT", path, body);
    assert!([201, 204].contains(&status), "{path}: {status} {answer}");
}

/// Polls `path` on `node` until the response satisfies `predicate`, and returns it.
#[track_caller]
fn wait_for_response(
    what: &str,
    node: &Node,
    path: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    let mut last = Value::Null;
    eventually(what, TIMEOUT, || {
        last = node.http().request("GET", path, "").1;
        predicate(&last).then_some(())
    });
    last
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
}

#[test]
fn every_node_reports_cluster_wide_queues_connections_and_totals() {
    let Some(nodes) = cluster() else { return };
    for (n, node) in nodes.iter().enumerate() {
        node.declare(&format!("of-{n}"));
    }
    nodes.iter().for_each(|node| node.wait_for_queue("of-2"));
    let mut client = Client::connect(nodes[1].broker());
    client.confirms(1);
    for n in 0..3_u64 {
        client.publish_confirmed(1, &Outgoing::number("of-0", n));
    }
    client.consume(1, "of-2", "far", false);
    for node in &nodes {
        let counted = |one: &Value| one["messages"] == 3 && one["node"] == "rabbit@n1";
        wait_for_response(
            "a queue led elsewhere has its messages",
            node,
            "/api/queues/%2f/of-0",
            counted,
        );
        let list = wait_for_response("all queues are listed once", node, "/api/queues", |list| {
            list.as_array().is_some_and(|all| all.len() == 4)
        });
        assert_eq!(names(&list), ["before", "of-0", "of-1", "of-2"]);
        let page = node.http().get(
            "/api/queues?page=2&page_size=1&sort=messages&sort_reverse=true&name=of-&columns=name",
        );
        assert_eq!(
            (&page["filtered_count"], &page["total_count"]),
            (&3.into(), &4.into()),
            "{page}"
        );
        wait_for_response("the overview has cluster-wide totals", node, "/api/overview", |whole| {
            whole["queue_totals"]["messages"] == 3
                && whole["object_totals"]["queues"] == 4
                && whole["object_totals"]["connections"] == 1
                && whole["object_totals"]["consumers"] == 1
                && whole["message_stats"]["confirm"] == 3
        });
        let connections = node.http().get("/api/connections");
        assert_eq!(connections[0]["node"], "rabbit@n2", "{connections}");
        let consumers = node.http().get("/api/consumers");
        let details = &consumers[0]["channel_details"];
        assert_eq!(details["connection_name"], connections[0]["name"], "{consumers}");
        let name = details["name"].as_str().unwrap().replace(' ', "%20").replace('>', "%3E");
        let path = format!("/api/channels/{name}");
        wait_for_response("a channel lists its remote consumer", node, &path, |channel| {
            channel["consumer_details"] == consumers
        });
        let all = node.http().get("/api/nodes");
        assert_eq!(names(&all), ["rabbit@n1", "rabbit@n2", "rabbit@n3"]);
        let other = node.http().get("/api/nodes/rabbit@n3");
        assert_eq!((&other["running"], &other["name"]), (&true.into(), &"rabbit@n3".into()));
        assert!(other["cluster_links"].as_array().unwrap().len() == 2, "{other}");
    }
    // Peek, get, purge, delete and close work through any node.
    for _ in 0..2 {
        let seen = nodes[2].http().get("/api/leveret/queues/%2f/of-0/messages?count=2");
        assert_eq!(seen.as_array().unwrap().len(), 2, "{seen}");
        assert_eq!(
            (&seen[1]["redelivered"], &seen[1]["message_count"]),
            (&false.into(), &1.into())
        );
    }
    let body = r#"{"count":1,"ackmode":"ack_requeue_true","encoding":"auto"}"#;
    let (status, got) = nodes[2].http().request("POST", "/api/queues/%2f/of-0/get", body);
    assert_eq!((status, got.as_array().unwrap().len()), (200, 1), "{got}");
    let (status, _) = nodes[2].http().request("DELETE", "/api/queues/%2f/of-0/contents", "");
    assert_eq!(status, 204);
    wait_for_response("the queue is empty", &nodes[1], "/api/queues/%2f/of-0", |one| {
        one["messages"] == 0
    });
    let (status, refused) =
        nodes[0].http().request("DELETE", "/api/queues/%2f/of-2?if-unused=true", "");
    assert_eq!(status, 400, "{refused}");
    let name = nodes[0].http().get("/api/connections")[0]["name"].as_str().unwrap().to_owned();
    let path = format!("/api/connections/{}", name.replace(' ', "%20").replace('>', "%3E"));
    assert_eq!(nodes[2].http().get(&path)["name"], *name);
    assert_eq!(nodes[2].http().request("DELETE", &path, "").0, 204);
    client.expect_close(0, 320, "CONNECTION_FORCED - Closed via management plugin");
    assert_eq!(nodes[1].http().request("DELETE", "/api/queues/%2f/of-0", "").0, 204);
    assert_eq!(nodes[2].http().request("GET", "/api/queues/%2f/nowhere", "").0, 404);
    let add = "/api/queues/quorum/%2f/of-1/replicas/add";
    let (status, refused) = nodes[0].http().request("POST", add, r#"{"node":"rabbit@n1"}"#);
    assert_eq!((status, &refused["reason"]), (503, &"classic_queue_not_supported".into()));
}

#[test]
fn a_queue_is_declared_on_the_node_that_the_request_names() {
    let Some(nodes) = cluster() else { return };
    eventually("the node is in service", TIMEOUT, || {
        (nodes[0].http().request("GET", "/api/health/checks/is-in-service", "").0 == 200)
            .then_some(())
    });
    for durable in [true, false] {
        let path = format!("/api/queues/%2f/{durable}");
        put(&nodes[0], &path, &format!(r#"{{"durable":{durable},"node":"rabbit@n2"}}"#));
        wait_for_response("the queue is on the requested node", &nodes[2], &path, |queue| {
            queue["node"] == "rabbit@n2"
        });
    }
}

#[test]
fn api_reports_a_dead_node_as_down_and_serves_the_rest() {
    let Some(mut nodes) = cluster() else { return };
    put(&nodes[0], "/api/policies/%2f/ha", ALL);
    nodes[0].declare("ha-1");
    nodes[2].declare("single");
    wait_for_response("two mirrors are in sync", &nodes[1], "/api/queues/%2f/ha-1", |one| {
        one["synchronised_slave_nodes"].as_array().is_some_and(|all| all.len() == 2)
    });
    nodes[2].kill();
    let all = wait_for_response("the dead node is shown", &nodes[0], "/api/nodes", |all| {
        all[2]["leveret_cluster"]["state"] == "down"
    });
    assert_eq!((&all[2]["name"], &all[2]["running"]), (&"rabbit@n3".into(), &false.into()));
    assert_eq!(all[1]["running"], true);
    let dead = nodes[1].http().get("/api/nodes/rabbit@n3");
    assert_eq!(dead["running"], false, "{dead}");
    let list = nodes[1].http().get("/api/queues");
    assert_eq!(names(&list), ["before", "ha-1", "single"]);
    let single = &list[2];
    assert_eq!((&single["state"], &single["node"]), (&"down".into(), &"rabbit@n3".into()));
    wait_for_response("one mirror is left", &nodes[1], "/api/queues/%2f/ha-1", |one| {
        one["slave_nodes"].as_array().is_some_and(|all| all.len() == 1)
            && one["node"] == "rabbit@n1"
    });
    let (status, refused) =
        nodes[0].http().request("DELETE", "/api/queues/%2f/single/contents", "");
    assert_eq!(status, 503, "{refused}");
    assert!(refused["reason"].as_str().unwrap().contains("start node 'rabbit@n3'"), "{refused}");
}

/// Starts a webhook receiver that stores the posted bodies. It refuses the first request.
fn listener() -> (String, Arc<Mutex<Vec<Value>>>) {
    let received: Arc<Mutex<Vec<Value>>> = Arc::default();
    let posted = Arc::clone(&received);
    let mut refused = false;
    let address = web_server(move |ReceivedRequest { head, body, .. }| {
        assert!(head.starts_with("post /told http/1.1"), "{head}");
        assert!(head.contains("authorization: bearer known"), "{head}");
        if !std::mem::replace(&mut refused, true) {
            return (503, String::new());
        }
        posted.lock().unwrap().push(body.clone());
        (204, String::new())
    });
    (format!("http://{address}/told"), received)
}

#[test]
fn node_failure_and_promotion_emit_events() {
    let (url, received) = listener();
    let settings = [
        ("LEVERET_NOTICES_WEBHOOK_URL", url),
        ("LEVERET_NOTICES_WEBHOOK_SECRET", "known".to_owned()),
    ];
    let Some(mut nodes) = cluster_with(&settings) else { return };
    put(&nodes[0], "/api/policies/%2f/ha", ALL);
    nodes[2].declare("ha-1");
    wait_for_response("two mirrors are in sync", &nodes[1], "/api/queues/%2f/ha-1", |one| {
        one["synchronised_slave_nodes"].as_array().is_some_and(|all| all.len() == 2)
    });
    let mut client = Client::connect(nodes[0].broker());
    let events = client.declare_exclusive(1);
    let bind = queue::Bind {
        queue: events.as_str().into(),
        exchange: "amq.rabbitmq.event".into(),
        routing_key: "#".into(),
        nowait: false,
        arguments: FieldTable::default(),
    };
    client.call(1, bind);
    nodes[2].kill();
    let has = |event: &str, queue: Option<&str>| {
        eventually(event, TIMEOUT, || {
            let received = received.lock().unwrap();
            let its = |one: &&Value| one["event"] == event && one["queue"].as_str() == queue;
            received.iter().find(its).cloned()
        })
    };
    let down = has("node.down", None);
    assert_eq!((&down["node"], &down["vhost"]), (&"rabbit@n3".into(), &Value::Null));
    assert!(down["timestamp"].as_u64().unwrap() > 1_700_000_000_000, "{down}");
    let promoted = has("queue.promoted", Some("ha-1"));
    assert!(promoted["detail"].as_str().unwrap().contains("after rabbit@n3"), "{promoted}");
    assert_eq!(promoted["vhost"], "/");
    has("queue.lost_sync", Some("ha-1"));
    // The event is sent once, although every node detects the failure.
    let n = received.lock().unwrap().iter().filter(|one| one["event"] == "node.down").count();
    assert_eq!(n, 1);
    let mut keys = Vec::new();
    eventually("a promotion is an event", TIMEOUT, || {
        while let Some(event) = client.get(1, &events, true) {
            keys.push(event.routing_key.clone());
        }
        keys.contains(&"queue.promoted".to_owned()).then_some(())
    });
    assert!(keys.contains(&"node.down".to_owned()), "{keys:?}");
    let metrics = leveret_tests::series::metrics(nodes[1].broker(), "/metrics");
    assert!(metrics.contains("leveret_cluster_notices_total{event=\"node.down\"} 1"), "{metrics}");
    // The health checks used by load balancers and before stopping a node.
    let check = |node: &Node, name: &str| {
        node.http().request("GET", &format!("/api/health/checks/{name}"), "").0
    };
    assert_eq!(check(&nodes[0], "is-in-service"), 200);
    assert_eq!(check(&nodes[0], "node-is-quorum-critical"), 503);
    nodes[1].kill();
    eventually("a node without a majority is not in service", TIMEOUT, || {
        (check(&nodes[0], "is-in-service") == 503).then_some(())
    });
    assert_eq!(check(&nodes[0], "ready-to-serve-clients"), 503);
}
