//! Tests of the timeline's and the history's permissions and filters, and of the backlog metric.

use super::{add_user, expect, permit};
use crate::admin::Admin as _;
use crate::testing::Fake;
use leveret_model::Timestamp;
use leveret_model::timeline::{Audience, Note, VHOST_DELETED};
use serde_json::{Value, json};
use std::sync::Arc;

async fn get_as(fake: &Arc<Fake>, user: &str, path: &str) -> (u16, Value) {
    let login = if user == "guest" { "guest:guest".into() } else { format!("{user}:pw") };
    let reply = fake.call_as(&login, "GET", &format!("/api/leveret/{path}"), None).await;
    (reply.status.as_u16(), reply.body)
}

async fn events(fake: &Arc<Fake>, user: &str, query: &str) -> Vec<String> {
    let (_, body) = get_as(fake, user, &format!("timeline?{query}")).await;
    let entries = body["entries"].as_array().unwrap().iter().rev();
    entries.map(|entry| entry["event"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn timeline_shows_each_user_only_their_part() {
    let fake = Fake::new();
    for (at, (event, audience, vhost)) in (1..).zip([
        ("former.tenant", Audience::Management, Some("/")),
        (VHOST_DELETED, Audience::Administrator, Some("/")),
        ("queue.deleted", Audience::Management, Some("/")),
        ("other.tenant", Audience::Management, Some("other")),
        ("policy.set", Audience::Policymaker, Some("/")),
        ("node.down", Audience::Monitoring, None),
    ]) {
        let note = Note::new(event, audience, Timestamp(at), "");
        fake.inbox.note(note.about(vhost.map(Arc::from).as_ref(), &format!("Name{at}").into()));
    }
    for (tag, expected) in [
        ("management", &["queue.deleted"][..]),
        ("policymaker", &["queue.deleted", "policy.set"]),
        ("monitoring", &["queue.deleted", "node.down"]),
    ] {
        add_user(&fake, tag, tag).await;
        permit(&fake, tag, ".*").await;
        assert_eq!(events(&fake, tag, "").await, expected, "{tag}");
    }
    for (query, expected) in [
        ("vhost=other", &["other.tenant", "node.down"][..]),
        ("event=queue,node", &["queue.deleted", "node.down"]),
        ("since=4&until=5", &["other.tenant", "policy.set"]),
        ("search=name5", &["policy.set"]),
        ("limit=1", &["node.down"]),
        ("warnings=true", &[]),
    ] {
        assert_eq!(events(&fake, "guest", query).await, expected, "{query}");
    }
    for query in ["since=2&until=1", "since=1&age=1", "limit=x"] {
        assert_eq!(get_as(&fake, "guest", &format!("timeline?{query}")).await.0, 400, "{query}");
    }
}

#[tokio::test]
async fn history_has_peaks_and_rates_within_the_callers_vhosts() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    for (ago, ready, published) in [(15_000, 0, 0), (10_000, 500, 500), (5000, 1, 500)] {
        fake.fill("q", ready, published);
        fake.samples.measure(&*fake, Timestamp(fake.now().0 - ago));
    }
    for name in ["insider", "outsider"] {
        add_user(&fake, name, "management").await;
    }
    permit(&fake, "insider", ".*").await;
    let (_, queue) = get_as(&fake, "insider", "history?age=60&vhost=%2F&queue=q").await;
    let point = &queue["points"][0];
    assert_eq!((&point["messages_ready"], &point["publish"]), (&json!(500), &json!(100.0)));
    for (user, ready, n_busiest) in [("guest", 500, 1), ("insider", 500, 1), ("outsider", 0, 0)] {
        let (_, all) = get_as(&fake, user, "history").await;
        assert_eq!(all["points"][0]["messages_ready"], ready, "{user}");
        assert_eq!(all["points"][0]["mem_used"].is_u64(), user == "guest");
        assert_eq!(all["busiest"].as_array().unwrap().len(), n_busiest, "{user}");
    }
    for query in ["vhost=%2F", "vhost=%2F&queue=q", "node=rabbit@test", "queue=q"] {
        assert!(get_as(&fake, "outsider", &format!("history?{query}")).await.0 >= 400, "{query}");
    }
    let extreme = format!("history?until={0}&step={0}&age={0}", u64::MAX);
    assert_eq!(get_as(&fake, "guest", &extreme).await.0, 200);
}

#[tokio::test]
async fn history_of_a_deleted_vhost_is_hidden_from_the_users_of_its_successor() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    fake.fill("q", 500, 500);
    let measured = fake.now().0 - 10_000;
    fake.samples.measure(&*fake, Timestamp(measured));
    let deletion = Note::new(VHOST_DELETED, Audience::Administrator, Timestamp(measured + 1), "");
    fake.inbox.note(deletion.about(Some(&"/".into()), &"/".into()));
    add_user(&fake, "successor", "management").await;
    permit(&fake, "successor", ".*").await;
    for subject in ["", "&vhost=%2F", "&vhost=%2F&queue=q"] {
        let path = format!("history?until={measured}{subject}");
        assert_eq!(get_as(&fake, "guest", &path).await.1["points"][0]["messages_ready"], 500);
        assert_eq!(get_as(&fake, "successor", &path).await.1["points"], json!([]), "{subject}");
    }
}

#[tokio::test]
async fn backlog_metric_names_queues_but_not_streams_delays_or_parked_dead_letters() {
    let fake = Fake::new();
    let dead = json!({"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": "dead"});
    let back = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work",
                      "x-message-ttl": 600_000});
    let stream = json!({"x-queue-type": "stream"});
    let queues =
        [("work", dead), ("wait", back), ("log", stream), ("dead", json!({})), ("jobs", json!({}))];
    let age = |name: &str| {
        fake.fill(name, 1, 1);
        let id = fake.queue_id(name);
        fake.metrics.lock().unwrap().get_mut(&id).unwrap().oldest_ready = Some(Timestamp(0));
    };
    for (name, arguments) in queues {
        let body = json!({"durable": true, "arguments": arguments});
        expect(&fake, "PUT", &format!("/api/queues/%2F/{name}"), Some(body), 201).await;
        let path = format!("/api/bindings/%2F/e/amq.direct/q/{name}");
        expect(&fake, "POST", &path, Some(json!({"routing_key": name})), 201).await;
        age(name);
    }
    let named = async || {
        let text = fake.scrape("/metrics").await;
        let series = text.lines().filter(|it| it.starts_with("leveret_queue_backlog_age_seconds{"));
        let mut names: Vec<_> = series.map(|it| it.split('"').nth(3).unwrap().to_owned()).collect();
        names.sort();
        names
    };
    assert_eq!(named().await, ["jobs", "work"]);
    let devices = Vec::from_iter((0..12).map(|n| format!("mqtt-subscription-{n}qos1")));
    for name in &devices {
        expect(&fake, "PUT", &format!("/api/queues/%2F/{name}"), None, 201).await;
        age(name);
        let id = fake.queue_id(name);
        fake.metrics.lock().unwrap().get_mut(&id).unwrap().counts.consumers = 0;
    }
    assert_eq!(named().await, ["jobs", "work"], "offline devices");
    for id in devices.iter().map(|name| fake.queue_id(name)) {
        fake.metrics.lock().unwrap().get_mut(&id).unwrap().counts.consumers = 1;
    }
    let with_stuck_devices = named().await;
    assert_eq!([&with_stuck_devices[0], &with_stuck_devices[9]], ["jobs", "work"]);
    for name in (0..20).map(|n| format!("more{n}")) {
        expect(&fake, "PUT", &format!("/api/queues/%2F/{name}"), None, 201).await;
        age(&name);
    }
    assert_eq!(named().await.len(), 10);
}
