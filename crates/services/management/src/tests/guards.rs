//! Tests that the API respects exclusive queues, backing queues and an administrator's limits.

use super::{add_user, expect, permit};
use crate::testing::Fake;
use leveret_model::command::{BindingSpec, Destination, QueueDeclare};
use leveret_model::view::Table;
use leveret_model::{Command, ConnectionId, Timestamp};
use serde_json::json;
use std::sync::Arc;

/// Declares the exclusive queue `mine`, bound to `amq.direct` with the key `k`.
fn declare_exclusive(fake: &Arc<Fake>) {
    let declare = Command::DeclareQueue(QueueDeclare {
        vhost: "/".into(),
        name: "mine".into(),
        server_named: false,
        durable: false,
        exclusive_owner: Some(ConnectionId(7)),
        auto_delete: false,
        arguments: Table::new(),
        user: "guest".into(),
        id: None,
    });
    let bind = Command::Bind(BindingSpec {
        vhost: "/".into(),
        source: "amq.direct".into(),
        destination: Destination::Queue("mine".into()),
        key: b"k"[..].into(),
        arguments: Table::new(),
    });
    for command in [declare, bind] {
        fake.topology.lock().unwrap().apply(&command, Timestamp(0)).unwrap();
    }
}

fn import_of_binding_to(queue: &str) -> serde_json::Value {
    json!({"bindings": [
        {"vhost": "/", "source": "amq.fanout", "destination": queue, "destination_type": "queue"},
    ]})
}

#[tokio::test]
async fn exclusive_queue_is_locked_on_every_route() {
    let fake = Fake::new();
    declare_exclusive(&fake);
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    let before = fake.get("/api/bindings").await;
    for (method, path, body) in [
        ("POST", "/api/bindings/%2F/e/amq.fanout/q/mine", json!({})),
        ("DELETE", "/api/bindings/%2F/e/amq.direct/q/mine/k", json!({})),
        ("PUT", "/api/queues/%2F/mine", json!({})),
        ("DELETE", "/api/queues/%2F/mine", json!({})),
        ("DELETE", "/api/queues/%2F/mine/contents", json!({})),
        ("GET", "/api/leveret/queues/%2F/mine/messages", json!({})),
        ("GET", "/api/leveret/queues/%2F/mine/browse", json!({})),
        ("GET", "/api/leveret/queues/%2F/mine/summary", json!({})),
        ("GET", "/api/leveret/queues/%2F/mine/export", json!({})),
        ("GET", "/api/leveret/queues/%2F/mine/messages/1", json!({})),
        ("POST", "/api/leveret/queues/%2F/mine/messages/1/replay", json!({})),
        ("POST", "/api/leveret/queues/%2F/mine/messages", json!({"messages": []})),
        ("POST", "/api/leveret/redrives", json!({"vhost": "/", "queue": "mine", "to": "q"})),
        ("POST", "/api/leveret/redrives", json!({"vhost": "/", "queue": "q", "to": "mine"})),
    ] {
        let refusal = expect(&fake, method, path, Some(body), 400).await;
        let reason = refusal["reason"].as_str().unwrap();
        assert!(reason.starts_with("cannot obtain exclusive access"), "{path}: {reason}");
    }
    expect(&fake, "POST", "/api/definitions", Some(import_of_binding_to("mine")), 204).await;
    assert_eq!(fake.get("/api/bindings").await, before);
}

#[tokio::test]
async fn backing_queue_has_the_permissions_of_its_exchange() {
    let fake = Fake::new();
    let history = json!({"type": "x-recent-history", "durable": true});
    expect(&fake, "PUT", "/api/exchanges/%2F/h", Some(history), 201).await;
    expect(&fake, "PUT", "/api/queues/%2F/q", None, 201).await;
    for (user, write, read, peek, purge) in [
        ("outsider", "^amq", "^amq", 401, 401),
        ("reader", "", "^h$", 200, 401),
        ("owner", "^h$", "^h$", 200, 204),
    ] {
        add_user(&fake, user, "management").await;
        let patterns = json!({"configure": "", "write": write, "read": read});
        expect(&fake, "PUT", &format!("/api/permissions/%2F/{user}"), Some(patterns), 201).await;
        for (method, path, status) in [
            ("GET", "/api/leveret/queues/%2F/amq.history.h/messages", peek),
            ("DELETE", "/api/queues/%2F/amq.history.h/contents", purge),
        ] {
            let reply = fake.call_as(&format!("{user}:pw"), method, path, None).await;
            assert_eq!(reply.status.as_u16(), status, "{user} {path}");
        }
    }
    let before = fake.get("/api/bindings").await;
    for (path, body) in [
        ("/api/bindings/%2F/e/amq.fanout/q/amq.history.h", json!({})),
        ("/api/leveret/queues/%2F/amq.history.h/messages", json!({"messages": []})),
        ("/api/leveret/redrives", json!({"vhost": "/", "queue": "q", "to": "amq.history.h"})),
    ] {
        expect(&fake, "POST", path, Some(body), 401).await;
    }
    expect(&fake, "POST", "/api/definitions", Some(import_of_binding_to("amq.history.h")), 204)
        .await;
    assert_eq!(fake.get("/api/bindings").await, before);
}

#[tokio::test]
async fn policymaker_cannot_change_operator_policies_or_limits() {
    let fake = Fake::new();
    add_user(&fake, "tenant", "policymaker").await;
    permit(&fake, "tenant", ".*").await;
    let policy = |n| json!({"value": {"pattern": ".*", "definition": {"max-length": n}}});
    let limits = |n| json!({"value": {"max-queues": n}});
    for (path, strict, lax) in [
        ("/api/parameters/operator_policy/%2F/cap", policy(1), policy(9)),
        ("/api/parameters/vhost-limits/%2F/limits", limits(1), limits(9)),
    ] {
        expect(&fake, "PUT", path, Some(strict), 201).await;
        let before = fake.get("/api/parameters").await;
        for (method, path) in [
            ("PUT", path),
            ("DELETE", path),
            ("POST", "/api/definitions"),
            ("POST", "/api/definitions/%2F"),
            ("DELETE", "/api/user-limits/tenant/max-channels"),
        ] {
            let reply = fake.call_as("tenant:pw", method, path, Some(lax.clone())).await;
            assert_eq!(reply.status.as_u16(), 401, "{method} {path}");
        }
        assert_eq!(fake.get("/api/parameters").await, before);
    }
}
