//! Tests of the limits on a request's body and patterns.

use super::routes::example_path;
use super::{add_user, expect};
use crate::Client;
use crate::testing::{Fake, send};
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{Request, header};
use http_body::Frame;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

/// An empty body that records whether it was read.
struct Watched(Arc<AtomicBool>);

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.store(true, Ordering::Relaxed);
        Poll::Ready(None)
    }
}

#[tokio::test]
async fn no_route_reads_the_body_of_a_user_without_permissions() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/queues/%2F/q", Some(json!({"durable": true})), 201).await;
    expect(&fake, "PUT", "/api/exchanges/%2F/q", None, 201).await;
    add_user(&fake, "u", "management").await;
    let nothing = json!({"configure": "", "write": "", "read": ""});
    expect(&fake, "PUT", "/api/permissions/%2F/u", Some(nothing), 201).await;
    let document = Fake::new().get("/api/openapi.json").await;
    for route in
        document["paths"].as_object().unwrap().keys().filter(|route| *route != "/api/login")
    {
        for method in ["PUT", "POST", "DELETE"] {
            let was_read = Arc::new(AtomicBool::new(false));
            let request = Request::builder()
                .method(method)
                .uri(example_path(route))
                .header(header::AUTHORIZATION, "Basic dTpwdw==")
                // Without this header, an unwanted body is read to be discarded.
                .header(header::EXPECT, "100-continue")
                .extension(Client::Network("127.0.0.1:1".parse().unwrap()))
                .body(Body::new(Watched(Arc::clone(&was_read))))
                .unwrap();
            let reply = send(fake.state().router(), request).await;
            assert_ne!(reply.body["error"], "not_authorized", "the login must succeed");
            assert!(!was_read.load(Ordering::Relaxed), "{method} {route}: {}", reply.status);
        }
    }
}

#[tokio::test]
async fn login_form_must_be_small() {
    let fake = Fake::new();
    let request = Request::post("/api/login")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Body::from(format!("username=guest&password={}", "x".repeat(70_000))))
        .unwrap();
    let reply = send(fake.state().router(), request).await;
    assert_eq!(reply.body["reason"], "Exceeded HTTP request body size limit");
}

#[tokio::test]
async fn patterns_are_ascii_and_shown_as_written() {
    const PATTERN: &str = r"^\w{1,64}$";
    let fake = Fake::new();
    let policy = json!({"pattern": PATTERN, "definition": {"max-length": 1}});
    let permission =
        json!({"user": "guest", "vhost": "/", "configure": ".*", "write": PATTERN, "read": ".*"});
    let topic =
        json!({"user": "guest", "vhost": "/", "exchange": "t", "write": PATTERN, "read": ""});
    let document = json!({"permissions": [permission], "topic_permissions": [topic]});
    expect(&fake, "POST", "/api/definitions", Some(document), 204).await;
    expect(&fake, "PUT", "/api/policies/%2F/p", Some(policy.clone()), 201).await;
    let operator = "/api/parameters/operator_policy/%2F/p";
    expect(&fake, "PUT", operator, Some(json!({"value": policy})), 201).await;
    for (name, policy) in [("u", json!("p")), ("%C3%BC", json!(null))] {
        let path = format!("/api/queues/%2F/{name}");
        expect(&fake, "PUT", &path, None, 201).await;
        let queue = fake.get(&path).await;
        assert_eq!([&queue["policy"], &queue["operator_policy"]], [&policy; 2], "{name}");
    }
    let export = fake.get("/api/definitions").await;
    assert_eq!(export["permissions"], json!([permission]));
    assert_eq!(export["topic_permissions"], json!([topic]));
    assert_eq!(export["policies"][0]["pattern"], PATTERN);
    assert_eq!(export["parameters"][0]["value"]["pattern"], PATTERN);
}

#[tokio::test]
async fn expensive_filters_are_refused() {
    let fake = Fake::new();
    for n in 0..20 {
        expect(&fake, "PUT", &format!("/api/queues/%2F/{}{n}", "a".repeat(40)), None, 201).await;
    }
    for (pattern, reason) in [
        ("(?=.{900})".repeat(10), "regular expression is too large"),
        ("^(a|aa)+(?=b)$".to_owned(), "regular expression takes too long to match"),
    ] {
        let policy = json!({"pattern": pattern, "definition": {"max-length": 1}});
        let refusal = expect(&fake, "PUT", "/api/policies/%2F/p", Some(policy), 400).await;
        assert!(refusal["reason"].as_str().unwrap().contains(reason), "{refusal}");
        let pattern = utf8_percent_encode(&pattern, NON_ALPHANUMERIC);
        let path = format!("/api/queues?page=1&use_regex=true&name={pattern}");
        assert_eq!(expect(&fake, "GET", &path, None, 400).await["reason"], reason);
        let path = format!("/metrics/detailed?family=queue_coarse_metrics&queue={pattern}");
        let scrape = Request::get(path).body(Body::empty()).unwrap();
        let reply = send(fake.state().metrics_router("/metrics"), scrape).await;
        assert_eq!(reply.status.as_u16(), 400);
        assert!(reply.body.as_str().unwrap().ends_with(reason), "{}", reply.body);
    }
}
