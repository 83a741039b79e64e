//! Tests of redrive and message import requests, and of their validation.

use crate::testing::Fake;
use axum::http::StatusCode;
use leveret_model::Timestamp;
use serde_json::json;
use std::sync::Arc;

const PATH: &str = "/api/leveret/redrives";

async fn with_queues(names: &[&str]) -> Arc<Fake> {
    let fake = Fake::new();
    for name in names {
        fake.call("PUT", &format!("/api/queues/%2F/{name}"), Some(json!({"durable": true}))).await;
    }
    fake
}

#[tokio::test]
async fn redrive_is_started_listed_and_cancelled() {
    let fake = with_queues(&["dead", "jobs"]).await;
    let body = json!({
        "vhost": "/", "queue": "dead", "died_in": "jobs", "reason": "rejected",
        "older_than": 60, "rate": 10, "limit": 5, "dry_run": true,
    });
    let reply = fake.call("POST", PATH, Some(body)).await;
    assert_eq!((reply.status, &reply.body["state"]), (StatusCode::ACCEPTED, &json!("running")));
    let wanted = fake.redrives.lock().unwrap()[0].wanted.clone();
    assert_eq!((&*wanted.user.name, &*wanted.queue), ("guest", "dead"));
    assert_eq!(
        (wanted.died_in.as_deref(), wanted.reason.as_deref()),
        (Some("jobs"), Some("rejected"))
    );
    assert_eq!(wanted.before, Some(Timestamp(1_000_000_000 - 60_000)));
    assert_eq!((wanted.rate, wanted.limit, wanted.dry_run), (Some(10), Some(5), true));
    assert_eq!(fake.call("GET", PATH, None).await.body[0]["id"], 1);
    assert_eq!(fake.call("DELETE", "/api/leveret/redrives/1", None).await.status, 204);
    let one = fake.call("GET", "/api/leveret/redrives/1", None).await;
    assert_eq!(one.body["state"], "cancelled");
    assert_eq!(fake.call("GET", "/api/leveret/redrives/2", None).await.status, 404);
}

#[tokio::test]
async fn job_is_visible_to_its_starter_to_administrators_and_to_readers_of_its_queue() {
    let fake = with_queues(&["dead"]).await;
    let permit = async |user: &str, read: &str| {
        let patterns = json!({"configure": "", "write": ".*", "read": read});
        fake.call("PUT", &format!("/api/permissions/%2F/{user}"), Some(patterns)).await;
    };
    let users = [
        ("stranger", "policymaker", "^other$", false),
        ("starter", "policymaker", "^dead$", true),
        ("reader", "policymaker", "^dead$", true),
        ("admin", "administrator", "^other$", true),
    ];
    for (user, tags, read, _) in users {
        let body = json!({"password": "p", "tags": tags});
        fake.call("PUT", &format!("/api/users/{user}"), Some(body)).await;
        permit(user, read).await;
    }
    for _ in users {
        let body = json!({"vhost": "/", "queue": "dead"});
        assert_eq!(fake.call_as("starter:p", "POST", PATH, Some(body)).await.status, 202);
    }
    permit("starter", "^other$").await;
    for (id, (user, _, _, may)) in (1..).zip(users) {
        let (login, job) = (format!("{user}:p"), format!("{PATH}/{id}"));
        let listed = fake.call_as(&login, "GET", PATH, None).await.body.as_array().unwrap().len();
        let shown = fake.call_as(&login, "GET", &job, None).await.status.as_u16();
        let cancelled = fake.call_as(&login, "DELETE", &job, None).await.status.as_u16();
        let expected = if may { (users.len(), 200, 204) } else { (0, 404, 404) };
        assert_eq!((listed, shown, cancelled), expected, "{user}");
    }
    assert_eq!(fake.get(&format!("{PATH}/1")).await["state"], "running");
}

#[tokio::test]
async fn invalid_redrive_is_rejected() {
    let fake = with_queues(&["dead"]).await;
    for (body, status, reason) in [
        (json!({"queue": "dead"}), 400, "[{key_missing,vhost}]"),
        (json!({"vhost": "/", "queue": "none"}), 404, "queue_not_found"),
        (json!({"vhost": "/", "queue": "dead", "to": "none"}), 404, "queue_not_found"),
        (
            json!({"vhost": "/", "queue": "dead", "to": "dead"}),
            400,
            "the target queue must differ from the source queue",
        ),
        (json!({"vhost": "/", "queue": "dead", "rate": 0}), 400, "rate must be at least 1, got 0"),
    ] {
        let reply = fake.call("POST", PATH, Some(body.clone())).await;
        assert_eq!(
            (reply.status.as_u16(), &reply.body["reason"]),
            (status, &json!(reason)),
            "{body}"
        );
    }
    for (key, value, reason) in [
        ("reason", json!("rejectd"), "unknown reason rejectd"),
        ("action", json!("move"), "action must be"),
        ("action", json!("delete"), "a delete needs `ids`, or `counted`"),
        ("filter", json!({"bdy": "x"}), "invalid filter"),
        ("ids", json!(["7"]), "'7' is not a message id"),
        ("ids", json!([]), "ids must have between 1 and 1000"),
    ] {
        let body = json!({"vhost": "/", "queue": "dead", key: value});
        let reply = fake.call("POST", PATH, Some(body)).await;
        assert!(reply.body["reason"].as_str().unwrap().starts_with(reason), "{}", reply.body);
    }
    let reply = fake.call("POST", PATH, Some(json!({"vhost": "/", "que": "dead"}))).await;
    assert!(reply.body["reason"].as_str().unwrap().starts_with("unknown field que"));
    assert!(fake.redrives.lock().unwrap().is_empty());
}

#[tokio::test]
async fn imported_messages_keep_exchange_and_routing_key() {
    let fake = with_queues(&["q"]).await;
    let path = "/api/leveret/queues/%2F/q/messages";
    let message =
        json!({"exchange": "x", "routing_key": "k", "properties": "AAA=", "payload": "aGk="});
    let reply = fake.call("POST", path, Some(json!({"messages": [message]}))).await;
    assert_eq!((reply.status, reply.body), (StatusCode::OK, json!({"put": 1})));
    let put = fake.put.lock().unwrap().pop().unwrap();
    assert_eq!((&*put.exchange, &*put.routing_key), (&b"x"[..], &b"k"[..]));
    assert_eq!((&*put.properties, &*put.body), (&[0, 0][..], &b"hi"[..]));
    for messages in [json!(7), json!([{"exchange": "x"}])] {
        let reply = fake.call("POST", path, Some(json!({"messages": messages}))).await;
        assert_eq!(reply.status, 400);
    }
    let none = fake.call("POST", "/api/leveret/queues/%2F/none/messages", Some(json!({}))).await;
    assert_eq!(none.status, 404);
}
