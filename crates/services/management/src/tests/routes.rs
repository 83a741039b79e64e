//! Tests that walk the route table, and tests of the order of the dispatcher's checks.

use super::{add_user, expect, permit};
use crate::api::routes::routes;
use crate::testing::{Fake, Reply, send};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use leveret_api::openapi::{ACCESS, Access};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The tags of the test users, who are named after them. The first grants no access.
const TAGS: [&str; 5] = ["other", "management", "policymaker", "monitoring", "administrator"];

#[tokio::test]
async fn every_route_refuses_exactly_the_users_below_its_tag() {
    for route in routes() {
        let admitted: &[&str] = match route.access {
            Access::Anonymous => &TAGS,
            Access::Management => &TAGS[1..],
            Access::Policymaker => &["policymaker", "administrator"],
            Access::Monitoring => &["monitoring", "administrator"],
            Access::Administrator => &["administrator"],
        };
        let method = route.method.as_str();
        let path = format!("/api{}", example_path(route.path));
        let fake = broker_with_users().await;
        let is_refused = anonymous(&fake, method, &path).await.status == StatusCode::UNAUTHORIZED;
        assert_eq!(is_refused, route.access != Access::Anonymous, "{method} {path}");
        for tag in TAGS {
            let reply = fake.call_as(&format!("{tag}:pw"), method, &path, None).await;
            let is_refused = reply.status == StatusCode::UNAUTHORIZED;
            assert_eq!(is_refused, !admitted.contains(&tag), "{method} {path} as {tag}");
        }
    }
}

#[tokio::test]
async fn document_has_the_routes_and_tags_of_the_table() {
    let document = Fake::new().get("/api/openapi.json").await;
    let mut ids = BTreeSet::new();
    for route in routes() {
        let path = format!("/api{}", route.path.trim_end_matches('/'));
        let method = route.method.as_str().to_lowercase();
        let operation = &document["paths"][&path][&method];
        assert_eq!(operation[ACCESS], route.access.name(), "{method} {path}");
        let is_view = operation["parameters"].to_string().contains("ViewParameters");
        assert_eq!(is_view, route.is_view, "{method} {path}");
        assert!(ids.insert(operation["operationId"].to_string()), "{method} {path}");
    }
    let paths = document["paths"].as_object().unwrap().values();
    let n_operations: usize = paths.map(|methods| methods.as_object().unwrap().len()).sum();
    assert_eq!(n_operations, ids.len(), "the document has a route that the table lacks");
}

#[tokio::test]
async fn own_user_needs_no_tag() {
    let fake = broker_with_users().await;
    for (method, path, status, refusal) in [
        ("GET", "/api/connections/username", 200, "Not administrator user"),
        ("DELETE", "/api/connections/username", 204, "Not administrator user"),
        ("GET", "/api/user-limits", 200, "User not authorised to access object"),
    ] {
        let own = fake.call_as("management:pw", method, &format!("{path}/management"), None).await;
        assert_eq!(own.status, status, "{method} {path}");
        let other = fake.call_as("management:pw", method, &format!("{path}/guest"), None).await;
        assert_eq!(other.body["reason"], refusal, "{method} {path}");
    }
}

#[tokio::test]
async fn some_errors_precede_the_check_of_the_tag() {
    let fake = broker_with_users().await;
    for (method, path, status) in [
        ("GET", "/api/users?lengths_age=x&lengths_incr=1", 400),
        ("POST", "/api/definitions?links=x", 400),
        ("GET", "/api/parameters/shovel/missing", 404),
        ("PUT", "/api/parameters/shovel/missing/s", 404),
        ("DELETE", "/api/shovels/vhost/missing/s", 404),
        ("GET", "/api/policies/missing/p", 401),
    ] {
        let reply = fake.call_as("management:pw", method, path, None).await;
        assert_eq!(reply.status, status, "{method} {path}");
        assert_eq!(anonymous(&fake, method, path).await.status, 401, "{method} {path}");
    }
}

#[tokio::test]
async fn some_errors_precede_the_login() {
    let fake = Fake::new();
    for (path, text) in [
        ("/api/leveret/redrives/x", "Invalid URL: Cannot parse `x` to a `u64`"),
        (
            "/api/leveret/queues/%2F/q/messages?count=x",
            "Failed to deserialize query string: count: invalid digit found in string",
        ),
    ] {
        let reply = anonymous(&fake, "GET", path).await;
        assert_eq!((reply.status.as_u16(), reply.body), (400, json!(text)));
    }
}

/// Returns a broker with the queue and the exchange `q`, and a permitted user for each tag.
async fn broker_with_users() -> Arc<Fake> {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({"durable": true})), 201).await;
    expect(&fake, "PUT", "/api/exchanges/%2F/q", None, 201).await;
    for tag in TAGS {
        add_user(&fake, tag, tag).await;
        permit(&fake, tag, ".*").await;
    }
    fake
}

async fn anonymous(fake: &Arc<Fake>, method: &str, path: &str) -> Reply {
    let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
    send(fake.state().router(), request).await
}

/// Fills the parameters of a route with the names of objects that [`broker_with_users`] creates.
pub(super) fn example_path(route: &str) -> String {
    let segments = route.split('/').map(|segment| match segment {
        "{vhost}" => "%2F",
        "{user}" => "guest",
        "{node}" => "rabbit@test",
        "{id}" => "1",
        parameter if parameter.starts_with('{') => "q",
        literal => literal,
    });
    segments.collect::<Vec<_>>().join("/")
}
