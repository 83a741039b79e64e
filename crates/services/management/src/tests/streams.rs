//! Tests of the limits and permissions of the routes for streams, and of their metrics.

use super::{add_user, expect, permit};
use crate::testing::Fake;
use leveret_model::queue::tracking::{OffsetLag, StreamStats, Tracking};
use serde_json::{Value, json};
use std::sync::Arc;

const STREAM: &str = "/api/leveret/streams/%2F/s";

/// Returns a broker whose stream `s` has 1,000 messages, and groups that are 1 to `n` behind.
async fn broker_with_groups(n: u64) -> Arc<Fake> {
    let fake = Fake::new();
    let stream = json!({"durable": true, "arguments": {"x-queue-type": "stream"}});
    expect(&fake, "PUT", "/api/queues/%2F/s", Some(stream), 201).await;
    let offsets = (1..=n).map(|lag| OffsetLag {
        reference: format!("g{lag}").into(),
        offset: Some(999 - lag),
        lag,
        lag_ms: lag * 1000,
    });
    let stats = StreamStats { end: 1000, ..StreamStats::default() };
    let tracking = Tracking { stats, offsets: offsets.collect(), ..Tracking::default() };
    fake.trackings.lock().unwrap().insert(fake.queue_id("s"), tracking);
    fake
}

#[tokio::test]
async fn aggregated_metrics_keep_the_groups_that_are_furthest_behind() {
    let fake = broker_with_groups(101).await;
    let series = async |path: &str| {
        let text = fake.scrape(path).await;
        let lines = text.lines().filter(|line| line.starts_with("leveret_stream_lag_seconds{"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let aggregated = series("/metrics").await;
    assert_eq!(aggregated.len(), 100);
    let furthest = r#"leveret_stream_lag_seconds{vhost="/",queue="s",group="g101"} 101"#;
    assert!(aggregated.iter().any(|line| line == furthest), "{aggregated:?}");
    assert!(!aggregated.iter().any(|line| line.contains(r#""g1""#)));
    assert_eq!(series("/metrics/per-object").await.len(), 101);
    assert_eq!(series("/metrics/detailed?family=stream_consumer_metrics").await.len(), 101);
    assert!(series("/metrics/detailed?family=stream_consumer_metrics&queue=x").await.is_empty());
}

#[tokio::test]
async fn metrics_count_how_far_an_offset_is_outside_its_stream() {
    let fake = broker_with_groups(0).await;
    let offsets = [("overtaken", 2), ("ahead", 507)].map(|(name, offset)| OffsetLag {
        reference: name.into(),
        offset: Some(offset),
        lag: 0,
        lag_ms: 0,
    });
    let stats = StreamStats { first: 500, end: 500, ..StreamStats::default() };
    let tracking = Tracking { stats, offsets: offsets.into(), ..Tracking::default() };
    fake.trackings.lock().unwrap().insert(fake.queue_id("s"), tracking);
    let text = fake.scrape("/metrics").await;
    for series in [
        r#"leveret_stream_group_missed_messages{vhost="/",queue="s",group="overtaken"} 497"#,
        r#"leveret_stream_group_ahead_messages{vhost="/",queue="s",group="ahead"} 7"#,
    ] {
        assert!(text.lines().any(|line| line == series), "{series}");
    }
}

#[tokio::test]
async fn truncation_needs_one_position_within_the_stream() {
    let fake = broker_with_groups(0).await;
    for before in [
        Value::Null,
        json!({}),
        json!({"offset": -1}),
        json!({"offset": 1001}),
        json!({"timestamp": u64::MAX}),
        json!({"position": "last"}),
        json!({"position": "next", "offset": 1}),
    ] {
        let body = json!({"before": before});
        expect(&fake, "POST", &format!("{STREAM}/truncate"), Some(body), 400).await;
    }
    let misspelt = json!({"before": {"offset": 1}, "dryrun": true});
    expect(&fake, "POST", &format!("{STREAM}/truncate"), Some(misspelt), 400).await;
}

#[tokio::test]
async fn changes_need_their_permissions_and_groups_are_hidden_outside_the_vhost() {
    let fake = broker_with_groups(1).await;
    add_user(&fake, "anna", "management").await;
    let groups = async || fake.call_as("anna:pw", "GET", "/api/leveret/stream-groups", None).await;
    assert_eq!(groups().await.body, json!([]));
    assert_eq!(fake.call_as("anna:pw", "GET", STREAM, None).await.status, 404);

    permit(&fake, "anna", "^$").await;
    assert_eq!(groups().await.body[0]["lag"], 1);
    let end = json!({"position": "next"});
    let status = async |method: &str, path: &str, body: Value| {
        fake.call_as("anna:pw", method, path, Some(body)).await.status
    };
    let reset = format!("{STREAM}/offsets/g1");
    assert_eq!(status("PUT", &reset, end.clone()).await, 503, "the leader does not answer");
    assert_eq!(status("POST", &format!("{STREAM}/truncate"), json!({"before": end})).await, 401);
    assert_eq!(status("DELETE", &format!("{STREAM}/writers/w"), Value::Null).await, 401);
    assert_eq!(
        status("PUT", "/api/stream/super-streams/%2F/x", json!({"partitions": 1})).await,
        401
    );

    let no_reading = json!({"configure": ".*", "write": ".*", "read": "^$"});
    expect(&fake, "PUT", "/api/permissions/%2F/anna", Some(no_reading), 204).await;
    assert_eq!(status("PUT", &reset, end).await, 401);
    assert_eq!(status("DELETE", &reset, Value::Null).await, 401);
}

#[tokio::test]
async fn super_stream_is_created_once_within_the_limit_and_deleted_with_its_partitions() {
    const PATH: &str = "/api/stream/super-streams/%2F/sales";
    let fake = Fake::new();
    for invalid in [
        json!({}),
        json!({"partitions": 0}),
        json!({"partitions": i64::MAX}),
        json!({"partitions": 1, "binding-keys": "a"}),
        json!({"partitions": 1, "arguments": {"max-age": true}}),
    ] {
        expect(&fake, "PUT", PATH, Some(invalid), 400).await;
    }
    let body = json!({"binding-keys": "us, eu", "arguments": {"max-length-bytes": 1000}});
    expect(&fake, "PUT", PATH, Some(body.clone()), 204).await;
    expect(&fake, "PUT", PATH, Some(body), 400).await;
    let partition = fake.get("/api/queues/%2F/sales-eu").await;
    assert_eq!(partition["arguments"]["x-max-length-bytes"], 1000);

    let own = "/api/leveret/super-streams/%2F/sales";
    assert_eq!(fake.get(own).await, json!({"partitions": ["sales-us", "sales-eu"]}));
    expect(&fake, "DELETE", own, None, 204).await;
    expect(&fake, "DELETE", own, None, 404).await;
    assert_eq!(fake.get("/api/queues").await, json!([]));
}
