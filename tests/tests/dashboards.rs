//! Tests that every series queried by RabbitMQ's dashboards is exported from startup, along with
//! most of RabbitMQ's other series.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::series::{exported, metrics};
use leveret_tests::{Broker, Client, Management, Outgoing, TIMEOUT, eventually};
use serde_json::json;
use std::collections::BTreeSet;

const SERIES: &str = include_str!("../dashboards/series.txt");

/// RabbitMQ 4.3's series for each endpoint, except those about Erlang.
const RABBITMQ: &str = include_str!("../dashboards/rabbitmq-4.3.txt");

/// The series that leveret omits on some endpoint, with reasons.
const LEFT_OUT: &str = include_str!("../dashboards/left-out.txt");

#[test]
fn series_queried_by_rabbitmq_dashboards_are_exported() {
    let broker = Broker::start();
    let shown = exported(&metrics(&broker, "/metrics"));
    let mut missing = Vec::new();
    let mut dashboard = "";
    for line in SERIES.lines().filter(|line| !line.is_empty()) {
        match line.strip_prefix("# ") {
            Some(name) => dashboard = name,
            None if !shown.contains(line) => missing.push(format!("{dashboard}: {line}")),
            None => {}
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn omitted_rabbitmq_series_match_the_documented_list() {
    let broker = Broker::start();
    let (mut page, mut missing) = (String::new(), BTreeSet::new());
    for line in RABBITMQ.lines() {
        if line.starts_with('/') {
            page = metrics(&broker, line);
        } else if let Some((kind, name)) = line.trim().split_once(' ')
            && !page.contains(&format!("# TYPE {name} {kind}\n"))
        {
            missing.insert(name.trim_start_matches("rabbitmq_").trim_start_matches("detailed_"));
        }
    }
    let left_out = LEFT_OUT.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    assert_eq!(missing, left_out.collect());
}

#[test]
fn delivery_and_dead_letter_counters_survive_queue_deletion() {
    let Some(broker) = Broker::own(&Default::default()) else { return };
    let api = Management(broker.management());
    let short = r#"{"arguments": {"x-max-length": 2}}"#;
    assert_eq!(api.request("PUT", "/api/queues/%2F/q", short).0, 201);
    for routing_key in ["q", "q", "q", "nowhere"] {
        let body = json!({
            "properties": {}, "routing_key": routing_key, "payload": "x", "payload_encoding": "string",
        });
        let path = "/api/exchanges/%2F/amq.default/publish";
        assert_eq!(api.request("POST", path, &body.to_string()).0, 200);
    }
    let get = r#"{"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}"#;
    assert_eq!(api.request("POST", "/api/queues/%2F/q/get", get).0, 200);
    let each = metrics(
        &broker,
        "/metrics/detailed?family=exchange_metrics&family=queue_metrics&queue=%5Eq",
    );
    for line in [
        "rabbitmq_detailed_exchange_messages_published_total{vhost=\"/\",exchange=\"\"} 4",
        "rabbitmq_detailed_queue_messages_ram{vhost=\"/\",queue=\"q\"} 1",
    ] {
        assert!(each.lines().any(|shown| shown == line), "{line}\n{each}");
    }
    assert_eq!(api.request("DELETE", "/api/queues/%2F/q", "").0, 204);
    let all = metrics(&broker, "/metrics");
    for line in [
        "rabbitmq_global_messages_delivered_total{protocol=\"amqp091\",queue_type=\"rabbit_classic_queue\"} 1",
        "rabbitmq_global_messages_dead_lettered_maxlen_total{queue_type=\"rabbit_classic_queue\",dead_letter_strategy=\"disabled\"} 1",
        "rabbitmq_queue_messages_published_total 3",
        "rabbitmq_queue_messages_ram 0",
    ] {
        assert!(all.lines().any(|shown| shown == line), "{line}\n{all}");
    }
}

#[test]
fn message_size_histogram_uses_the_dashboard_buckets() {
    let Some(broker) = Broker::own(&Default::default()) else { return };
    let api = Management(broker.management());
    let (status, _) = api.request("PUT", "/api/queues/%2F/q", "{}");
    assert_eq!(status, 201);
    for bytes in [1, 100, 101, 5_000] {
        let body = json!({
            "properties": {}, "routing_key": "q", "payload": "x".repeat(bytes), "payload_encoding": "string",
        });
        let path = "/api/exchanges/%2F/amq.default/publish";
        assert_eq!(api.request("POST", path, &body.to_string()).0, 200);
    }
    let text = metrics(&broker, "/metrics");
    for line in [
        "rabbitmq_message_size_bytes_bucket{protocol=\"amqp091\",le=\"100.0\"} 2",
        "rabbitmq_message_size_bytes_bucket{protocol=\"amqp091\",le=\"1000.0\"} 3",
        "rabbitmq_message_size_bytes_bucket{protocol=\"amqp091\",le=\"1e+06\"} 4",
        "rabbitmq_message_size_bytes_bucket{protocol=\"amqp091\",le=\"+Inf\"} 4",
        "rabbitmq_message_size_bytes_sum{protocol=\"amqp091\"} 5202",
    ] {
        assert!(text.lines().any(|shown| shown == line), "{line}\n{text}");
    }
}

#[test]
fn per_object_and_detailed_endpoints_export_individual_queues() {
    let Some(broker) = Broker::own(&Default::default()) else { return };
    let api = Management(broker.management());
    for vhost in ["%2F", "shop"] {
        let (_, _) = api.request("PUT", &format!("/api/vhosts/{vhost}"), "{}");
        let (status, _) = api.request("PUT", &format!("/api/queues/{vhost}/a%22b"), "{}");
        assert_eq!(status, 201);
    }
    let each = metrics(&broker, "/metrics/per-object");
    let line = "rabbitmq_queue_messages_ready{vhost=\"/\",queue=\"a\\\"b\"} 0";
    assert!(each.lines().any(|shown| shown == line), "{each}");
    assert!(each.contains("rabbitmq_endpoint=\"per-object\""));
    let line = "leveret_queue_oldest_message_age_seconds{vhost=\"shop\",queue=\"a\\\"b\"} 0";
    assert!(each.lines().any(|shown| shown == line), "{each}");
    let path = "/metrics/detailed?family=queue_coarse_metrics&family=vhost_status&vhost=shop";
    let some = metrics(&broker, path);
    assert!(
        some.contains("rabbitmq_detailed_queue_messages{vhost=\"shop\",queue=\"a\\\"b\"} 0\n"),
        "{some}"
    );
    assert!(some.contains("rabbitmq_cluster_vhost_status{vhost=\"shop\"} 1\n"), "{some}");
    assert!(!some.contains("queue_consumers") && !some.contains("vhost=\"/\""), "{some}");
    assert!(!metrics(&broker, "/metrics/detailed").contains("queue_messages"));
    let none = metrics(&broker, "/metrics/detailed?family=queue_coarse_metrics&queue=%5Eb");
    assert!(!none.contains("vhost="), "{none}");
}

#[test]
fn detailed_metrics_cover_channels_and_exchange_queue_pairs() {
    let Some(broker) = Broker::own(&Default::default()) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare(1, "q");
    for number in 0..3 {
        client.publish_confirmed(1, &Outgoing::number("q", number));
    }
    let tag = client.get(1, "q", false).unwrap().delivery_tag;
    client.ack(1, tag, false);
    client.get(1, "q", true).unwrap();
    let families = "family=channel_exchange_metrics&family=channel_queue_metrics&\
                    family=channel_queue_exchange_metrics&family=queue_exchange_metrics";
    let scrape = || metrics(&broker, &format!("/metrics/detailed?{families}&vhost=/&queue=%5Eq"));
    let expect = |lines: &[&str]| {
        eventually("all series are exported", TIMEOUT, || {
            let page = scrape();
            lines.iter().all(|line| page.lines().any(|shown| shown.ends_with(line))).then_some(())
        });
    };
    expect(&[
        ".1\",vhost=\"/\",exchange=\"\"} 3",
        ".1\",vhost=\"/\",queue=\"q\"} 1",
        ".1\",queue_vhost=\"/\",queue=\"q\",exchange_vhost=\"/\",exchange=\"\"} 3",
        "published_total{vhost=\"/\",exchange=\"\",queue=\"q\"} 3",
    ]);
    let page = scrape();
    let n = |name: &str, value: &str| {
        let lines = page.lines().filter(|line| line.contains(&format!("_{name}{{channel=\"")));
        lines.filter(|line| line.ends_with(value)).count()
    };
    assert_eq!(n("channel_messages_confirmed_total", "} 3"), 1, "{page}");
    assert_eq!(n("channel_get_ack_total", "} 1"), 1, "{page}");
    assert_eq!(n("channel_get_total", "} 1"), 1, "{page}");
    assert_eq!(n("channel_messages_acked_total", "} 1"), 1, "{page}");
    client.close();
    // Channel counters disappear with the channel; queue counters remain.
    expect(&["published_total{vhost=\"/\",exchange=\"\",queue=\"q\"} 3"]);
    eventually("the channel is gone", TIMEOUT, || (!scrape().contains("channel=")).then_some(()));
}
