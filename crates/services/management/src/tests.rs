//! Tests of the HTTP API through the router, against a real topology.

mod alarms;
mod bounds;
mod cluster;
mod docs;
mod guards;
mod link_owners;
mod links;
mod memory_budget;
mod messages;
mod redrives;
mod routes;
mod sign_on;
mod streams;
mod timeline;

use crate::Client;
use crate::testing::{Fake, send};
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use leveret_model::view::{Alarm, ChannelView, ConnectionView, ConsumerView, MessageStats};
use leveret_model::{ChannelKey, ConnectionId, ConsumerId, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;

/// Sends a request as `guest`, asserts the status and returns the body.
async fn expect(
    fake: &Arc<Fake>,
    method: &str,
    path: &str,
    body: Option<Value>,
    status: u16,
) -> Value {
    let reply = fake.call(method, path, body).await;
    assert_eq!(reply.status.as_u16(), status, "{method} {path}: {}", reply.body);
    reply.body
}

async fn add_user(fake: &Arc<Fake>, name: &str, tags: &str) {
    let body = json!({"password": "pw", "tags": tags});
    expect(fake, "PUT", &format!("/api/users/{name}"), Some(body), 201).await;
}

async fn permit(fake: &Arc<Fake>, user: &str, configure: &str) {
    let body = json!({"configure": configure, "write": ".*", "read": ".*"});
    let path = format!("/api/permissions/%2F/{user}");
    expect(fake, "PUT", &path, Some(body), 201).await;
}

#[tokio::test]
async fn trailing_slash_is_ignored() {
    let fake = Fake::new();
    let shown = expect(&fake, "GET", "/api/exchanges?columns=name", None, 200).await;
    for path in ["/api/exchanges/?columns=name", "/api/exchanges/%2F/?columns=name"] {
        assert_eq!(expect(&fake, "GET", path, None, 200).await, shown, "{path}");
    }
    expect(&fake, "GET", "/api/exchanges//?columns=name", None, 404).await;
}

#[tokio::test]
async fn responses_forbid_caching_and_sniffing() {
    let reply = Fake::new().call("GET", "/api/definitions", None).await;
    assert_eq!(reply.headers[header::X_CONTENT_TYPE_OPTIONS], "nosniff");
    assert_eq!(reply.headers[header::CACHE_CONTROL], "no-cache, no-store");
}

// ---- authentication and authorisation -----------------------------------------------------------

#[tokio::test]
async fn missing_or_wrong_credentials_get_401() {
    let fake = Fake::new();
    let request = Request::get("/api/overview").body(Body::empty()).unwrap();
    let reply = send(fake.state().router(), request).await;
    assert_eq!(reply.status, StatusCode::UNAUTHORIZED);
    assert_eq!(reply.headers[header::WWW_AUTHENTICATE], "Basic realm=\"RabbitMQ Management\"");
    assert_eq!(reply.body, json!({"error": "not_authorized", "reason": "Not_Authorized"}));
    for login in ["guest:wrong", "nobody:guest", "guest"] {
        let reply = fake.call_as(login, "GET", "/api/whoami", None).await;
        assert_eq!(reply.status, StatusCode::UNAUTHORIZED, "{login}");
    }
}

#[tokio::test]
async fn guest_logs_in_only_from_localhost() {
    let fake = Fake::new();
    for (address, status) in [("10.0.0.9:1", 401), ("[::1]:1", 200), ("[::ffff:127.0.0.1]:1", 200)]
    {
        let request = Request::get("/api/whoami")
            .header(header::AUTHORIZATION, "Basic Z3Vlc3Q6Z3Vlc3Q=")
            .extension(Client::Network(address.parse().unwrap()))
            .body(Body::empty())
            .unwrap();
        let reply = send(fake.state().router(), request).await;
        assert_eq!(reply.status.as_u16(), status, "{address}");
        if status == 401 {
            assert_eq!(reply.body["reason"], "User can only log in via localhost");
        }
    }
}

#[tokio::test]
async fn tags_control_access() {
    let fake = Fake::new();
    for (name, tags) in
        [("plain", ""), ("man", "management"), ("pol", "policymaker"), ("mon", "monitoring")]
    {
        add_user(&fake, name, tags).await;
        permit(&fake, name, ".*").await;
    }
    let policy = json!({"pattern": "^q", "definition": {"max-length": 5}});
    for (user, method, path, body, status, reason) in [
        ("plain", "GET", "/api/whoami", None, 401, "Not management user"),
        ("man", "GET", "/api/nodes", None, 401, "Not monitor user"),
        ("man", "GET", "/api/users", None, 401, "Not administrator user"),
        (
            "man",
            "PUT",
            "/api/policies/%2F/p",
            Some(policy.clone()),
            401,
            "User not authorised to access object",
        ),
        ("pol", "PUT", "/api/policies/%2F/p", Some(policy), 201, ""),
        ("mon", "GET", "/api/nodes", None, 200, ""),
        ("mon", "PUT", "/api/vhosts/x", None, 401, "Not administrator user"),
        ("man", "GET", "/api/queues/%2F", None, 200, ""),
    ] {
        let reply = fake.call_as(&format!("{user}:pw"), method, path, body).await;
        assert_eq!(reply.status.as_u16(), status, "{user} {path} {}", reply.body);
        if status == 401 {
            assert_eq!(reply.body, json!({"error": "not_authorised", "reason": reason}));
        }
    }
}

#[tokio::test]
async fn vhost_list_is_limited_by_permissions() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/vhosts/other", None, 201).await;
    add_user(&fake, "man", "management").await;
    permit(&fake, "man", ".*").await;
    let reply = fake.call_as("man:pw", "GET", "/api/vhosts?columns=name", None).await;
    assert_eq!(reply.body, json!([{"name": "/"}]));
    let reply = fake.call_as("man:pw", "GET", "/api/queues/other", None).await;
    // rabbitmq: an inaccessible vhost is reported as not found
    assert_eq!(reply.body, json!({"error": "not_found", "reason": "Not Found"}));
}

#[tokio::test]
async fn overview_counts_only_visible_objects() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    fake.fill("q", 4, 4);
    add_user(&fake, "man", "management").await;
    let before = fake.call_as("man:pw", "GET", "/api/overview", None).await.body;
    assert_eq!(before["queue_totals"]["messages"], 0);
    assert_eq!(before["object_totals"]["queues"], 0);
    permit(&fake, "man", ".*").await;
    let after = fake.call_as("man:pw", "GET", "/api/overview", None).await.body;
    assert_eq!(after["queue_totals"]["messages_ready"], 4);
    assert_eq!(after["object_totals"]["queues"], 1);
    assert_eq!(after["object_totals"].get("consumers"), None);
}

#[tokio::test]
async fn monitoring_tag_lists_vhosts_but_not_their_objects() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_user(&fake, "mon", "monitoring").await;
    for (path, seen) in [("vhosts", 1), ("queues", 0), ("exchanges", 0), ("bindings", 0)] {
        let reply = fake.call_as("mon:pw", "GET", &format!("/api/{path}"), None).await;
        assert_eq!(reply.body.as_array().unwrap().len(), seen, "{path}");
    }
}

#[tokio::test]
async fn administrator_reads_vhosts_without_permissions() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_user(&fake, "admin", "administrator").await;
    let get = json!({"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"});
    for (method, path, body, status) in [
        ("GET", "/api/queues/%2F", None, 200),
        ("GET", "/api/queues/%2F/q", None, 200),
        ("GET", "/api/vhosts/%2F/permissions", None, 200),
        ("PUT", "/api/vhost-limits/%2F/max-queues", Some(json!({"value": 5})), 204),
        ("PUT", "/api/queues/%2F/q2", Some(json!({})), 401),
        ("DELETE", "/api/queues/%2F/q", None, 401),
        ("POST", "/api/queues/%2F/q/get", Some(get), 401),
        ("GET", "/api/aliveness-test/%2F", None, 401),
    ] {
        let reply = fake.call_as("admin:pw", method, path, body).await;
        assert_eq!(reply.status.as_u16(), status, "{method} {path} {}", reply.body);
        if status == 401 {
            assert_eq!(reply.body, json!({"error": "not_authorised", "reason": "Access refused."}));
        }
    }
}

#[tokio::test]
async fn vhost_created_by_token_user_grants_nothing_to_internal_namesake() {
    let fake = Fake::new();
    add_user(&fake, "anna", "").await;
    let request = Request::put("/api/vhosts/new")
        .header("leveret-user", "anna")
        .header("leveret-scopes", "tag%3Aadministrator")
        .extension(Client::Node(2))
        .body(Body::empty())
        .unwrap();
    let reply = send(fake.state().router(), request).await;
    assert_eq!(reply.status, StatusCode::CREATED, "{}", reply.body);
    let permissions = fake.get("/api/permissions").await;
    assert!(permissions.as_array().unwrap().iter().all(|p| p["vhost"] != "new"), "{permissions}");
}

// ---- setup and cleanup by test suites -----------------------------------------------------------

#[tokio::test]
async fn differential_test_setup_sequence_succeeds() {
    let fake = Fake::new();
    let body = Some(json!({}));
    expect(&fake, "PUT", "/api/vhosts/dx-1", body.clone(), 201).await;
    expect(&fake, "PUT", "/api/vhosts/dx-1", body, 204).await;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    expect(&fake, "PUT", "/api/permissions/dx-1/guest", Some(all.clone()), 204).await;
    add_user(&fake, "dx-u", "").await;
    expect(&fake, "PUT", "/api/users/dx-u", Some(json!({"password": "new", "tags": ""})), 204)
        .await;
    expect(&fake, "PUT", "/api/permissions/dx-1/dx-u", Some(all), 201).await;
    let topic = json!({"exchange": "t", "write": "^a", "read": "^b"});
    expect(&fake, "PUT", "/api/topic-permissions/dx-1/dx-u", Some(topic), 201).await;
    let policy = json!({"pattern": "^q", "definition": {"message-ttl": 100}, "priority": 0, "apply-to": "all"});
    expect(&fake, "PUT", "/api/policies/dx-1/p", Some(policy.clone()), 201).await;
    expect(&fake, "PUT", "/api/policies/dx-1/p", Some(policy.clone()), 204).await;
    expect(&fake, "PUT", "/api/operator-policies/dx-1/p", Some(policy), 201).await;
    expect(&fake, "PUT", "/api/vhost-limits/dx-1/max-queues", Some(json!({"value": 2})), 204).await;
    expect(&fake, "PUT", "/api/user-limits/dx-u/max-connections", Some(json!({"value": 1})), 204)
        .await;
    assert_eq!(
        fake.get("/api/vhost-limits/dx-1").await,
        json!([{"vhost": "dx-1", "value": {"max-queues": 2}}])
    );
    assert_eq!(
        fake.get("/api/user-limits/dx-u").await,
        json!([{"user": "dx-u", "value": {"max-connections": 1}}])
    );
    for path in ["policies/dx-1/p", "operator-policies/dx-1/p", "vhosts/dx-1", "users/dx-u"] {
        expect(&fake, "DELETE", &format!("/api/{path}"), None, 204).await;
        expect(&fake, "DELETE", &format!("/api/{path}"), None, 404).await;
    }
}

#[tokio::test]
async fn test_suite_cleanup_sequence_succeeds() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/a%20b%2Fc", Some(json!({"durable": true})), 201).await;
    expect(&fake, "PUT", "/api/exchanges/%2F/e", Some(json!({"type": "topic"})), 201).await;
    assert_eq!(fake.get("/api/queues/%2F?columns=name").await, json!([{"name": "a b/c"}]));
    expect(&fake, "DELETE", "/api/queues/%2F/a%20b%2Fc", None, 204).await;
    for exchange in fake.get("/api/exchanges/%2F").await.as_array().unwrap() {
        let name = exchange["name"].as_str().unwrap();
        if !name.is_empty() && !name.starts_with("amq.") {
            expect(&fake, "DELETE", &format!("/api/exchanges/%2F/{name}"), None, 204).await;
        }
    }
    assert_eq!(fake.get("/api/queues/%2F").await, json!([]));
    assert!(fake.get("/api/exchanges/%2F?columns=name").await.as_array().unwrap().len() >= 7);
}

// ---- queues, exchanges, bindings ----------------------------------------------------------------

#[tokio::test]
async fn queue_reports_properties_and_counts() {
    let fake = Fake::new();
    let body = json!({"durable": "true", "arguments": {"x-max-priority": 5}});
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(body), 201).await;
    let policy = json!({"pattern": "^q", "definition": {"max-length": 9}});
    expect(&fake, "PUT", "/api/policies/%2F/short", Some(policy), 201).await;
    let queue = fake.get("/api/queues/%2F/q").await;
    assert!(queue.get("message_stats").is_none(), "an unused queue has no statistics");
    fake.fill("q", 3, 8);
    let queue = fake.get("/api/queues/%2F/q").await;
    for (key, value) in [
        ("name", json!("q")),
        ("vhost", json!("/")),
        ("type", json!("classic")),
        ("durable", json!(true)),
        ("auto_delete", json!(false)),
        ("exclusive", json!(false)),
        ("arguments", json!({"x-max-priority": 5})),
        ("policy", json!("short")),
        ("effective_policy_definition", json!({"max-length": 9})),
        ("node", json!("rabbit@test")),
        ("state", json!("running")),
        ("messages", json!(3)),
        ("messages_ready", json!(3)),
        ("messages_unacknowledged", json!(0)),
        ("message_stats", json!({"publish": 8, "publish_details": {"rate": 0.0}})),
        ("consumer_details", json!([])),
    ] {
        assert_eq!(queue[key], value, "{key}");
    }
}

#[tokio::test]
async fn queue_declare_errors_use_amqp_texts() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({"durable": true})), 201).await;
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({"durable": true})), 204).await;
    let refused = expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 400).await;
    assert_eq!(
        refused,
        json!({
            "error": "bad_request",
            "reason": "inequivalent arg 'durable' for queue 'q' in vhost '/': received 'false' but current is 'true'",
        })
    );
    let missing = expect(&fake, "GET", "/api/queues/%2F/none", None, 404).await;
    assert_eq!(missing, json!({"error": "Object Not Found", "reason": "Not Found"}));
    expect(&fake, "GET", "/api/queues/none/q", None, 404).await;
    let wrong = json!({"arguments": 7});
    expect(&fake, "PUT", "/api/queues/%2F/w", Some(wrong), 400).await;
    expect(&fake, "PUT", "/api/queues/%2F/%0A", Some(json!({})), 400).await;
}

#[tokio::test]
async fn declare_requires_configure_permission() {
    let fake = Fake::new();
    add_user(&fake, "man", "management").await;
    permit(&fake, "man", "^mine").await;
    let put = async |path: &str| fake.call_as("man:pw", "PUT", path, Some(json!({}))).await;
    assert_eq!(put("/api/queues/%2F/mine").await.status, StatusCode::CREATED);
    let refused = put("/api/queues/%2F/yours").await;
    assert_eq!(refused.status, StatusCode::UNAUTHORIZED);
    assert_eq!(refused.body["reason"], "Access refused.");
    assert_eq!(put("/api/exchanges/%2F/yours").await.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn conditional_delete_succeeds_after_purge() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    fake.fill("q", 3, 3);
    let refused = expect(&fake, "DELETE", "/api/queues/%2F/q?if-empty=true", None, 400).await;
    assert_eq!(refused["reason"], "queue 'q' in vhost '/' not empty");
    expect(&fake, "DELETE", "/api/queues/%2F/q/contents", None, 204).await;
    expect(&fake, "DELETE", "/api/queues/%2F/q?if-empty=true", None, 204).await;
    expect(&fake, "DELETE", "/api/queues/%2F/q", None, 404).await;
}

#[tokio::test]
async fn location_of_a_new_binding_is_relative() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/a%2Fb%3Ac", Some(json!({})), 201).await;
    for (kind, destination, key, expected) in [
        ("q", "a%2Fb%3Ac", "a.# b", "a%2Fb%3Ac/a.%2523%2Bb"),
        ("e", "amq.fanout", "", "amq.fanout/~"),
    ] {
        let base = format!("/api/bindings/%2F/e/amq.topic/{kind}");
        let body = json!({"routing_key": key});
        let reply = fake.call("POST", &format!("{base}/{destination}"), Some(body)).await;
        assert_eq!(reply.headers[header::LOCATION], expected);
        assert_eq!(fake.get(&format!("{base}/{expected}")).await["routing_key"], key);
    }
}

#[tokio::test]
async fn bindings_are_created_listed_and_deleted() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    expect(&fake, "PUT", "/api/exchanges/%2F/x", Some(json!({"type": "headers"})), 201).await;
    let path = "/api/bindings/%2F/e/x/q/q";
    let body = json!({"routing_key": "a b", "arguments": {"x-match": "any", "n": 1}});
    let reply = fake.call("POST", path, Some(body)).await;
    assert_eq!(reply.status, StatusCode::CREATED);
    let location = reply.headers[header::LOCATION].to_str().unwrap();
    let location = format!("/api/bindings/%2F/e/x/q/{location}");
    let found = fake.get(&location).await;
    assert_eq!(found["routing_key"], "a b");
    assert_eq!(found["arguments"], json!({"x-match": "any", "n": 1}));
    assert_eq!(found["destination_type"], "queue");
    assert_eq!(fake.get(path).await.as_array().unwrap().len(), 1);
    expect(&fake, "POST", path, Some(json!({})), 201).await;
    let keys = fake.get("/api/queues/%2F/q/bindings?columns=source,properties_key").await;
    assert_eq!(keys[0], json!({"source": "", "properties_key": "q"}));
    assert_eq!(keys.as_array().unwrap().len(), 3);
    expect(&fake, "DELETE", &location, None, 204).await;
    expect(&fake, "DELETE", &location, None, 404).await;
    expect(&fake, "DELETE", &format!("{path}/~"), None, 204).await;
    expect(&fake, "POST", "/api/bindings/%2F/e/none/q/q", Some(json!({})), 404).await;
    let implicit = fake.get("/api/exchanges/%2F/amq.default/bindings/source").await;
    assert_eq!(implicit.as_array().unwrap().len(), 1);
}

// ---- users, policies, parameters ----------------------------------------------------------------

#[tokio::test]
async fn users_expose_hashes_but_never_passwords() {
    let fake = Fake::new();
    add_user(&fake, "u", "monitoring, policymaker").await;
    let user = fake.get("/api/users/u").await;
    assert_eq!(user["tags"], json!(["monitoring", "policymaker"]));
    assert_eq!(user["hashing_algorithm"], "rabbit_password_hashing_sha256");
    let hash = user["password_hash"].as_str().unwrap();
    let copy = json!({"password_hash": hash, "tags": ["management"]});
    expect(&fake, "PUT", "/api/users/copy", Some(copy), 201).await;
    let reply = fake.call_as("copy:pw", "GET", "/api/whoami", None).await;
    assert_eq!(
        reply.body,
        json!({"name": "copy", "tags": ["management"], "is_internal_user": true})
    );
    for (body, reason) in [
        (json!({"password": "x"}), json!("tags_not_present")),
        (
            json!({"password": "x", "password_hash": "y", "tags": ""}),
            json!("both_password_and_password_hash_are_provided"),
        ),
        (json!({"password_hash": "!", "tags": ""}), json!(["not_base64", "!"])),
    ] {
        let refused = expect(&fake, "PUT", "/api/users/bad", Some(body), 400).await;
        assert_eq!(refused["reason"], reason);
    }
    let gone = json!({"users": ["u", "copy"]});
    expect(&fake, "POST", "/api/users/bulk-delete", Some(gone), 204).await;
    assert_eq!(fake.get("/api/users?columns=name").await, json!([{"name": "guest"}]));
}

#[tokio::test]
async fn policies_are_validated_and_listed() {
    let fake = Fake::new();
    for (body, fragment) in [
        (json!({"pattern": "^q"}), "[{key_missing,definition}]"),
        (json!({"pattern": "^q", "definition": {"foo": 1}}), "are not recognised policy settings"),
        (json!({"pattern": "(", "definition": {"max-length": 1}}), "missing closing parenthesis"),
        (json!({"pattern": "", "definition": {"max-length": 1}, "apply-to": "cars"}), "cars"),
        (json!({"pattern": "", "definition": 7}), "definition"),
    ] {
        let refused = expect(&fake, "PUT", "/api/policies/%2F/p", Some(body), 400).await;
        assert!(refused["reason"].as_str().unwrap().contains(fragment), "{refused}");
    }
    let body = json!({"pattern": "^q", "definition": {"ha-mode": "exactly", "ha-params": 2}, "priority": "3", "apply-to": "queues"});
    expect(&fake, "PUT", "/api/policies/%2F/p", Some(body), 201).await;
    assert_eq!(
        fake.get("/api/policies/%2F").await,
        json!([{
            "vhost": "/", "name": "p", "pattern": "^q", "apply-to": "queues",
            "definition": {"ha-mode": "exactly", "ha-params": 2}, "priority": 3,
        }])
    );
}

#[tokio::test]
async fn policy_with_unknown_nodes_is_accepted_with_warning() {
    let fake = Fake::new();
    let own = fake.get("/api/overview").await["node"].clone();
    let definition = |nodes: Value| json!({"ha-mode": "nodes", "ha-params": nodes});
    let body = json!({"pattern": "^q", "definition": definition(json!([own, "rabbit@gone"]))});
    let reply = fake.call("PUT", "/api/policies/%2F/p", Some(body)).await;
    assert_eq!(reply.status, StatusCode::CREATED);
    let warning = reply.headers["leveret-warning"].to_str().unwrap();
    assert!(warning.ends_with("not in the cluster and get no replicas: rabbit@gone"), "{warning}");
    let body = json!({"pattern": "^q", "definition": definition(json!([own]))});
    let reply = fake.call("PUT", "/api/policies/%2F/p", Some(body)).await;
    assert!(!reply.headers.contains_key("leveret-warning"));
}

#[tokio::test]
async fn standalone_quorum_queue_has_one_member() {
    let fake = Fake::new();
    let quorum = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}});
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(quorum), 201).await;
    let queue = fake.get("/api/queues/%2F/q").await;
    assert_eq!((&queue["leader"], &queue["delivery_limit"]), (&json!("rabbit@test"), &json!(20)));
    assert_eq!(
        (&queue["members"], &queue["online"]),
        (&json!(["rabbit@test"]), &json!(["rabbit@test"]))
    );
}

#[tokio::test]
async fn replica_routes_work_on_standalone_broker() {
    let fake = Fake::new();
    let quorum = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}});
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(quorum), 201).await;
    let status = fake.get("/api/queues/quorum/%2F/q/status").await;
    assert_eq!(status[0]["Node Name"], "rabbit@test");
    assert_eq!((&status[0]["Term"], &status[0]["Last Log Index"]), (&json!(3), &json!(9)));
    assert_eq!((&status[0]["Raft State"], status.as_array().unwrap().len()), (&json!("leader"), 1));
    let here = || Some(json!({"node": "rabbit@test"}));
    expect(&fake, "POST", "/api/queues/quorum/%2F/q/replicas/add", here(), 204).await;
    let there = Some(json!({"node": "rabbit@gone"}));
    expect(&fake, "POST", "/api/queues/quorum/%2F/q/replicas/add", there, 400).await;
    let grow = "/api/queues/quorum/replicas/on/rabbit@test/grow";
    expect(&fake, "POST", grow, None, 204).await;
    let results = expect(&fake, "POST", "/api/leveret/replicas/on/rabbit@test", None, 200).await;
    assert_eq!(results, json!([]), "the node already has every replica");
}

#[tokio::test]
async fn disable_stats_omits_queue_statistics() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    fake.fill("q", 4, 4);
    let of = async |query: &str| fake.get(&format!("/api/queues?disable_stats=true{query}")).await;
    let shown = of("").await;
    assert_eq!((&shown[0]["name"], &shown[0]["state"]), (&json!("q"), &json!("running")));
    for key in ["messages", "memory", "consumers", "reductions"] {
        assert!(shown[0].get(key).is_none(), "{key}");
    }
    let with_totals = of("&enable_queue_totals=true").await;
    assert_eq!((&with_totals[0]["messages"], with_totals[0].get("memory")), (&json!(4), None));
}

#[tokio::test]
async fn shovel_is_validated_and_stored() {
    let fake = Fake::new();
    let value = json!({"value": {"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://"}});
    let reply = fake.call("PUT", "/api/parameters/shovel/%2F/move", Some(value)).await;
    assert_eq!(reply.status, StatusCode::CREATED);
    let value = Some(json!({"value": {}}));
    let refused = expect(&fake, "PUT", "/api/parameters/shovel/%2F/no", value, 400).await;
    let reason = refused["reason"].as_str().unwrap();
    assert!(reason.contains("Key \"src-uri\" not found in no"), "{reason}");
    let shovels = fake.get("/api/shovels").await;
    assert_eq!(shovels[0]["name"], "move");
    // An invalid shovel in a definitions file is skipped, and the rest is imported.
    let to_web = json!({"src-uri": "amqp://", "src-queue": "q", "dest-uri": "http://there"});
    let to_web = json!({"component": "shovel", "vhost": "/", "name": "web", "value": to_web});
    let file = json!({"parameters": [to_web], "queues": [{"name": "q", "vhost": "/"}]});
    expect(&fake, "POST", "/api/definitions", Some(file), 204).await;
    assert_eq!(fake.get("/api/queues/%2F/q").await["name"], "q");
    assert_eq!(fake.get("/api/shovels").await, shovels);
}

#[tokio::test]
async fn parameters_and_cluster_name_are_stored() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/cluster-name", Some(json!({"name": "hares"})), 204).await;
    assert_eq!(fake.get("/api/cluster-name").await, json!({"name": "hares"}));
    let value = json!({"value": {"a": [1, 2.5, null]}});
    expect(&fake, "PUT", "/api/global-parameters/g", Some(value), 201).await;
    let global = fake.get("/api/global-parameters/g").await;
    assert_eq!(global, json!({"name": "g", "value": {"a": [1, 2.5, null]}}));
    expect(&fake, "DELETE", "/api/global-parameters/g", None, 204).await;
    expect(&fake, "GET", "/api/global-parameters/g", None, 404).await;
    expect(&fake, "PUT", "/api/vhost-limits/%2F/max-connections", Some(json!({"value": 4})), 204)
        .await;
    let limits = fake.get("/api/parameters/vhost-limits/%2F").await;
    assert_eq!(limits[0]["value"], json!({"max-connections": 4}));
    expect(&fake, "PUT", "/api/vhost-limits/%2F/max-connections", Some(json!({"value": -1})), 204)
        .await;
    assert_eq!(fake.get("/api/vhost-limits").await, json!([]));
    expect(&fake, "PUT", "/api/vhost-limits/%2F/max-cars", Some(json!({"value": 1})), 400).await;
}

#[tokio::test]
async fn only_an_administrator_changes_the_bounds_of_vhosts() {
    let (fake, path) = (Fake::new(), "/api/global-parameters/vhost_bounds");
    add_user(&fake, "pol", "policymaker").await;
    permit(&fake, "pol", ".*").await;
    let bounds = json!({"value": {"definition-bytes": 1}});
    expect(&fake, "PUT", path, Some(bounds.clone()), 201).await;
    let policy = json!({"pattern": "^q", "definition": {"max-length": 5}});
    for (method, path, body, status) in [
        ("PUT", path, Some(bounds), 401),
        ("DELETE", path, None, 401),
        ("PUT", "/api/policies/%2F/p", Some(policy), 400),
    ] {
        let reply = fake.call_as("pol:pw", method, path, body).await;
        assert_eq!(reply.status.as_u16(), status, "{method} {path}: {}", reply.body);
    }
}

// ---- connections --------------------------------------------------------------------------------

fn add_client(fake: &Fake) {
    let id = ConnectionId(4);
    let key = ChannelKey { connection: id, number: 1, incarnation: 1 };
    fake.connections.lock().unwrap().push(ConnectionView {
        id,
        peer: "127.0.0.1:5555".into(),
        local: "127.0.0.1:5672".into(),
        tls: None,
        user: "guest".into(),
        vhost: "/".into(),
        mechanism: "PLAIN",
        client_properties: leveret_model::view::Table::new(),
        user_provided_name: Some("worker".into()),
        state: "running",
        channels: 1,
        channel_max: 2047,
        frame_max: 131_072,
        heartbeat: 60,
        connected_at: Timestamp(1_700_000_000_000),
        received_bytes: 10,
        sent_bytes: 20,
        received_frames: 2,
        sent_packets: 1,
    });
    fake.channels.lock().unwrap().push(ChannelView {
        key,
        consumers: 1,
        unacked: 2,
        unconfirmed: 0,
        uncommitted: 0,
        uncommitted_acks: 0,
        prefetch: 10,
        global_prefetch: 0,
        confirm: true,
        transactional: false,
        stats: MessageStats { publish: 3, ..MessageStats::default() },
    });
    fake.consumers.lock().unwrap().push(ConsumerView {
        id: ConsumerId(1),
        channel: key,
        queue: fake.queue_id("q"),
        vhost: "/".into(),
        queue_name: "q".into(),
        tag: "ctag".into(),
        no_ack: false,
        exclusive: false,
        active: true,
        alone: false,
        prefetch: 10,
        unacked: 10,
        timeout_ms: Some(1_800_000),
        arguments: leveret_model::view::Table::new(),
        user: "guest".into(),
    });
}

#[tokio::test]
async fn connections_channels_and_consumers_refer_to_one_another() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_client(&fake);
    let name = "127.0.0.1:5555 -> 127.0.0.1:5672";
    let path = "/api/connections/127.0.0.1%3A5555%20-%3E%20127.0.0.1%3A5672";
    let connection = fake.get(path).await;
    assert_eq!(connection["name"], name);
    assert_eq!(connection["peer_port"], 5555);
    assert_eq!(connection["user_provided_name"], "worker");
    let channel = fake.get("/api/channels/127.0.0.1%3A5555%20-%3E%20127.0.0.1%3A5672%20(1)").await;
    assert_eq!(channel["connection_details"]["name"], name);
    assert_eq!(channel["connection_details"]["user_provided_name"], "worker");
    assert_eq!(channel["message_stats"]["publish"], 3);
    assert_eq!(channel["message_stats"]["publish_details"], json!({"rate": 0.0}));
    assert!(channel["message_stats"].get("deliver").is_none(), "nothing was delivered");
    assert_eq!(channel["consumer_details"][0]["consumer_tag"], "ctag");
    assert_eq!(
        channel["consumer_details"][0]["activity_status"], "blocked",
        "the prefetch limit is reached"
    );
    assert_eq!(channel["consumer_details"][0]["consumer_timeout"], 1_800_000);
    let vhost = fake.get("/api/vhosts/%2F").await;
    assert_eq!((&vhost["recv_oct"], &vhost["message_stats"]["publish"]), (&json!(10), &json!(3)));
    let queue = fake.get("/api/queues/%2F/q").await;
    let client = &queue["consumer_details"][0]["channel_details"];
    assert_eq!(
        (&client["connection_name"], &client["user_provided_name"]),
        (&json!(name), &json!("worker"))
    );
    assert_eq!(fake.get("/api/consumers/%2F").await.as_array().unwrap().len(), 1);
    assert_eq!(fake.get("/api/vhosts/%2F/connections").await.as_array().unwrap().len(), 1);
    expect(&fake, "DELETE", path, None, 204).await;
    expect(&fake, "DELETE", "/api/connections/nobody", None, 404).await;
    let closed = fake.closed.lock().unwrap().clone();
    assert_eq!(closed, [(ConnectionId(4), "Closed via management plugin".to_owned())]);
}

#[tokio::test]
async fn name_filter_matches_client_provided_names_on_request() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_client(&fake);
    for list in ["connections", "channels", "vhosts/%2F/connections", "vhosts/%2F/channels"] {
        for (query, found) in [
            ("name=WORK", 0),
            ("name=WORK&leveret_client_name=true", 1),
            ("name=%5Eworker$&use_regex=true&leveret_client_name=true", 1),
            ("name=5555&leveret_client_name=true", 1),
            ("name=other&leveret_client_name=true", 0),
        ] {
            let page = fake.get(&format!("/api/{list}?page=1&{query}")).await;
            assert_eq!(page["filtered_count"], found, "{list}?{query}");
        }
    }
}

#[tokio::test]
async fn user_cannot_list_or_close_other_users_connections() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    add_client(&fake);
    add_user(&fake, "man", "management").await;
    permit(&fake, "man", ".*").await;
    for path in ["/api/connections", "/api/channels", "/api/consumers"] {
        let reply = fake.call_as("man:pw", "GET", path, None).await;
        assert_eq!(reply.body, json!([]), "{path}");
    }
    let path = "/api/connections/127.0.0.1%3A5555%20-%3E%20127.0.0.1%3A5672";
    for method in ["GET", "DELETE"] {
        let reply = fake.call_as("man:pw", method, path, None).await;
        assert_eq!(reply.status, StatusCode::UNAUTHORIZED, "{method}");
    }
    let reply = fake.call_as("man:pw", "DELETE", "/api/connections/username/guest", None).await;
    assert_eq!(reply.status, StatusCode::UNAUTHORIZED);
    assert!(fake.closed.lock().unwrap().is_empty());
}

// ---- the broker ---------------------------------------------------------------------------------

#[tokio::test]
async fn overview_and_nodes_have_the_fields_tools_read() {
    let fake = Fake::new();
    let overview = fake.get("/api/overview").await;
    assert_eq!(overview["rabbitmq_version"], "4.3.6");
    assert_eq!(overview["node"], "rabbit@test");
    assert_eq!(overview["object_totals"]["exchanges"], 8);
    assert_eq!(overview["listeners"][0]["port"], 5672);
    assert_eq!(overview["message_stats"]["deliver_get"], 7);
    let node = fake.get("/api/nodes/rabbit@test").await;
    assert_eq!(node["os_pid"], "7", "a string, as in RabbitMQ");
    assert_eq!(node["running"], true);
    assert_eq!(fake.get("/api/nodes?columns=name").await, json!([{"name": "rabbit@test"}]));
    expect(&fake, "GET", "/api/nodes/other", None, 404).await;
}

#[tokio::test]
async fn health_checks_fail_with_503_and_a_reason() {
    let fake = Fake::new();
    for path in [
        "health/checks/alarms",
        "health/checks/local-alarms",
        "health/checks/virtual-hosts",
        "health/checks/node-is-quorum-critical",
        "health/checks/port-listener/5672",
        "health/checks/protocol-listener/amqp091",
        "healthchecks/node",
        "aliveness-test/%2F",
    ] {
        assert_eq!(fake.get(&format!("/api/{path}")).await["status"], "ok", "{path}");
    }
    let missing = expect(&fake, "GET", "/api/health/checks/port-listener/1", None, 503).await;
    assert_eq!(missing["missing"], 1);
    expect(&fake, "GET", "/api/health/checks/protocol-listener/mqtt", None, 503).await;
    fake.alarms.lock().unwrap().push(Alarm::Memory);
    let failed = expect(&fake, "GET", "/api/health/checks/alarms", None, 503).await;
    assert_eq!(failed["alarms"], json!([{"node": "rabbit@test", "resource": "memory"}]));
    *fake.connection_max.lock().unwrap() = Some(0);
    for (check, status) in [("ready-to-serve-clients", 503), ("reached-target-cluster-size", 200)] {
        let request = Request::get(format!("/api/health/checks/{check}"));
        let reply = send(fake.state().router(), request.body(Body::empty()).unwrap()).await;
        assert_eq!(reply.status.as_u16(), status, "the check needs no authentication");
    }
}

#[tokio::test]
async fn unknown_path_gets_404_and_wrong_method_405() {
    let fake = Fake::new();
    expect(&fake, "GET", "/api/nothing", None, 404).await;
    let refused = expect(&fake, "PATCH", "/api/queues", None, 405).await;
    assert_eq!(refused, Value::Null, "RabbitMQ sends a 405 without a body");
}

#[tokio::test]
async fn bodies_are_bounded_and_must_be_json() {
    let fake = Fake::new();
    let big = json!({"description": "x".repeat(20_000)});
    let refused = expect(&fake, "PUT", "/api/vhosts/big", Some(big), 400).await;
    assert_eq!(refused["reason"], "Exceeded HTTP request body size limit");
    let refused = expect(&fake, "PUT", "/api/vhosts/big", Some(json!([1])), 400).await;
    assert_eq!(refused, json!({"error": "bad_request", "reason": "not_json"}));
}

// ---- definitions --------------------------------------------------------------------------------

#[tokio::test]
async fn import_skips_bindings_to_missing_queues() {
    let fake = Fake::new();
    let binding = |queue: &str| json!({"vhost": "/", "source": "amq.direct", "destination": queue, "destination_type": "queue", "routing_key": "k"});
    let document = json!({"queues": [{"vhost": "/", "name": "q"}], "bindings": [binding("gone"), binding("q")]});
    expect(&fake, "POST", "/api/definitions", Some(document), 204).await;
    let bindings = fake.get("/api/exchanges/%2F/amq.direct/bindings/source").await;
    assert_eq!(bindings.as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn importer_gets_permissions_on_new_vhost() {
    let fake = Fake::new();
    let document = json!({"vhosts": [{"name": "new"}]});
    expect(&fake, "POST", "/api/definitions", Some(document), 204).await;
    assert_eq!(fake.get("/api/permissions/new/guest").await["configure"], ".*");
}

#[tokio::test]
async fn definitions_round_trip() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/vhosts/v", Some(json!({"description": "d", "tags": "a,b"})), 201)
        .await;
    add_user(&fake, "u", "management").await;
    permit(&fake, "u", "^u").await;
    expect(
        &fake,
        "PUT",
        "/api/queues/%2F/q",
        Some(json!({"durable": true, "arguments": {"x-max-length": 3}})),
        201,
    )
    .await;
    expect(
        &fake,
        "PUT",
        "/api/exchanges/%2F/x",
        Some(json!({"type": "topic", "durable": true})),
        201,
    )
    .await;
    expect(&fake, "POST", "/api/bindings/%2F/e/x/q/q", Some(json!({"routing_key": "a.#"})), 201)
        .await;
    let internal = json!({"durable": true, "internal": true});
    expect(&fake, "PUT", "/api/exchanges/%2F/inner", Some(internal), 201).await;
    expect(&fake, "POST", "/api/bindings/%2F/e/x/e/inner", Some(json!({})), 201).await;
    let policy = json!({"pattern": "^q", "definition": {"max-length": 5}});
    expect(&fake, "PUT", "/api/policies/%2F/p", Some(policy.clone()), 201).await;
    expect(&fake, "PUT", "/api/operator-policies/%2F/o", Some(policy), 201).await;
    expect(&fake, "PUT", "/api/vhost-limits/v/max-queues", Some(json!({"value": 7})), 204).await;
    let exported = fake.get("/api/definitions").await;
    let fresh = Fake::new();
    expect(&fresh, "POST", "/api/definitions", Some(exported.clone()), 204).await;
    assert_eq!(fresh.get("/api/definitions").await, exported);
    expect(&fresh, "POST", "/api/definitions", Some(exported.clone()), 204).await;
    assert_eq!(fresh.get("/api/definitions").await, exported, "a second import changes nothing");
    let of_vhost = fake.get("/api/definitions/%2F").await;
    assert_eq!(of_vhost["queues"][0].get("vhost"), None);
    assert!(of_vhost.get("users").is_none());
    expect(&fake, "POST", "/api/definitions/v", Some(of_vhost), 204).await;
    assert_eq!(fake.get("/api/bindings/v/e/x/q/q").await[0]["routing_key"], "a.#");
}

#[tokio::test]
async fn imports_rabbitmq_3_5_definitions() {
    let fake = Fake::new();
    // The md5 hash of "test12" with the salt 0a0b0c0d, as RabbitMQ 3.5 wrote it.
    let file = json!({
        "rabbit_version": "3.5.7",
        "users": [{"name": "old", "password_hash": "CgsMDXHUUmtzTrdH7IrTlZAL3bg=", "tags": "administrator"}],
        "vhosts": [{"name": "/"}],
        "permissions": [{"user": "old", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "queues": [{"name": "q", "vhost": "/", "auto_delete": false, "arguments": {}}],
        "parameters": [], "policies": [], "exchanges": [{"name": "amq.direct", "vhost": "/", "type": "fanout"}],
    });
    expect(&fake, "POST", "/api/definitions", Some(file), 204).await;
    // A certificate user has no password, and an entry without one keeps the existing password.
    let users = json!([{"name": "old", "tags": "administrator"}, {"name": "cert", "tags": ""}]);
    expect(&fake, "POST", "/api/definitions", Some(json!({"users": users})), 204).await;
    assert_eq!(fake.get("/api/users/cert").await["password_hash"], "");
    let user = fake.get("/api/users/old").await;
    assert_eq!(user["hashing_algorithm"], "rabbit_password_hashing_md5");
    let reply = fake.call_as("old:test12", "GET", "/api/whoami", None).await;
    assert_eq!(reply.status, StatusCode::OK);
    assert_eq!(
        fake.get("/api/queues/%2F/q").await["durable"],
        true,
        "imported queues default to durable"
    );
    for (file, fragment) in [
        (json!({"users": [{"name": "x"}]}), "tags_not_present"),
        (json!({"queues": [{"name": "x"}]}), "has no vhost field"),
        (json!({"queues": 7}), "not a list"),
    ] {
        let refused = expect(&fake, "POST", "/api/definitions", Some(file), 400).await;
        assert!(refused["reason"].as_str().unwrap().contains(fragment), "{refused}");
    }
}

#[tokio::test]
async fn invalid_definitions_change_nothing() {
    let fake = Fake::new();
    let before = fake.get("/api/definitions").await;
    let queue = |name: &str, ttl: Value| json!({"name": name, "vhost": "new", "arguments": {"x-message-ttl": ttl}});
    let bind = |to: &str| {
        json!({"source": "amq.direct", "vhost": "new", "destination": to,
               "destination_type": "queue", "routing_key": "k", "arguments": {}})
    };
    let file = |queues: Value, bindings: Value| json!({"vhosts": [{"name": "new"}], "queues": queues, "bindings": bindings});
    let bad = file(json!([queue("one", json!(5)), queue("bad", json!("abc"))]), json!([]));
    let refused = expect(&fake, "POST", "/api/definitions", Some(bad), 400).await;
    assert!(refused["reason"].as_str().unwrap().contains("x-message-ttl"), "{refused}");
    assert_eq!(fake.get("/api/definitions").await, before);
    // Exports omit exclusive queues but can contain the bindings to them.
    let good = json!([queue("one", json!(5)), queue("two", json!(5))]);
    let file = file(good, json!([bind("one"), bind("amq.gen-1"), bind("reply")]));
    expect(&fake, "POST", "/api/definitions", Some(file), 204).await;
    let queues = fake.get("/api/queues?columns=name,arguments").await;
    assert_eq!(queues[0], json!({"name": "one", "arguments": {"x-message-ttl": 5}}));
}

// ---- Prometheus ---------------------------------------------------------------------------------

#[tokio::test]
async fn metrics_use_rabbitmq_names() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({})), 201).await;
    fake.fill("q", 4, 4);
    fake.alarms.lock().unwrap().push(Alarm::Disk);
    let text = fake.scrape("/metrics").await;
    for line in [
        "rabbitmq_identity_info{rabbitmq_node=\"rabbit@test\",rabbitmq_cluster=\"rabbit@test\",rabbitmq_cluster_permanent_id=\"rabbit@test\",rabbitmq_endpoint=\"aggregated\"} 1",
        "rabbitmq_queues 1",
        "rabbitmq_queue_messages_ready 4",
        "rabbitmq_connections_opened_total 5",
        "rabbitmq_channel_messages_published_total 10",
        "rabbitmq_global_messages_received_total{protocol=\"amqp091\"} 10",
        "rabbitmq_global_messages_routed_total{protocol=\"amqp091\"} 9",
        "rabbitmq_global_messages_delivered_consume_auto_ack_total{protocol=\"amqp091\",queue_type=\"rabbit_classic_queue\"} 7",
        "rabbitmq_global_messages_dead_lettered_expired_total{queue_type=\"rabbit_classic_queue\",dead_letter_strategy=\"disabled\"} 2",
        "rabbitmq_auth_attempts_failed_total{protocol=\"http\"} 1",
        "rabbitmq_io_sync_time_seconds_total 0.5",
        "rabbitmq_alarms_free_disk_space_watermark 1",
        "rabbitmq_alarms_memory_used_watermark 0",
        "rabbitmq_erlang_uptime_seconds 61",
        "# TYPE rabbitmq_connections_opened_total counter",
        "# TYPE rabbitmq_queues gauge",
        "# TYPE leveret_store_sync_seconds histogram",
        "leveret_store_sync_seconds_bucket{le=\"0.1\"} 5",
        "leveret_store_sync_seconds_bucket{le=\"+Inf\"} 6",
        "leveret_store_sync_seconds_sum 0.5",
        "leveret_store_window_bytes 1234",
        "leveret_certificate_expiry_timestamp_seconds{file=\"ca.pem\"} 8000000000",
        "leveret_messages_dropped_total{reason=\"expired\"} 3",
        "leveret_unmeasured_drops_total{reason=\"node_lost\"} 1",
        "leveret_queue_wait_seconds_count 7",
        "leveret_consumer_ack_seconds_count 0",
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
    assert_eq!(text.matches("rabbitmq_identity_info{").count(), 1);
    assert!(text.contains("\nprocess_cpu_seconds_total "), "{text}");
    assert!(text.contains("rabbitmq_build_info{"), "{text}");
}
