//! Ends an HTTP request that could undo what its client has since done on another node.
//!
//! A request otherwise outlives its connection, because a client need not wait for the response.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use hyper::{Method, StatusCode, header};
use leveret_management::{Client, redact_path};
use leveret_node::Node;

use super::peekable::Peekable;
use crate::clock::Clock;

/// How often a waiting request is checked, besides before each of its steps.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a late node lets a request wait for the close behind it, which takes a further poll.
const CLOSE_DELAY: Duration = Duration::from_millis(20);

const REFUSAL: &str = r#"{"error":"service_unavailable","reason":"this node was cut off from its cluster; try again on a node that is in service"}"#;

/// A node's state in its cluster.
#[derive(Clone, Copy)]
struct Contact {
    /// Whether a lease renewal is or has just been overdue, as after a cut or a pause.
    is_late: bool,
    n_interruptions: u64,
}

/// Guards the routes of a cluster member.
pub(crate) fn guard(router: Router, node: &Arc<Node>, clock: &Arc<Clock>) -> Router {
    if node.membership().is_none() {
        return router;
    }
    let node = Arc::clone(node);
    let clock = Arc::clone(clock);
    let contact = move || Contact {
        is_late: node.liveness().is_late(clock.now()),
        n_interruptions: node.liveness().n_interruptions(),
    };
    router.layer(from_fn(move |request: Request, next: Next| run(contact.clone(), request, next)))
}

/// Runs a change, unless its node is late and its client has left. A `DELETE` also ends if its node
/// is fenced meanwhile, for which any other change is checked when it is proposed.
async fn run(contact: impl Fn() -> Contact, request: Request, next: Next) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }
    let method = request.method().clone();
    let is_removal = method == Method::DELETE;
    let path = redact_path(request.uri().path()).into_owned();
    let client = request.extensions().get::<Client>().map(Client::to_string);
    let stream = request.extensions().get::<Peekable>().cloned();
    let at_start = contact();
    if at_start.is_late {
        tokio::time::sleep(CLOSE_DELAY).await;
    }
    let mut response = pin!(next.run(request));
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let mut was_late = at_start.is_late;
    poll_fn(move |cx| {
        while checks.poll_tick(cx).is_ready() {}
        let now = contact();
        was_late |= now.is_late;
        let is_abandoned = was_late && stream.as_ref().is_some_and(|it| it.has_ended(cx));
        if is_abandoned || is_removal && now.n_interruptions != at_start.n_interruptions {
            tracing::warn!(
                target: "audit", client, %method, path,
                "ended a late HTTP change; it may have taken effect before"
            );
            let json = [(header::CONTENT_TYPE, "application/json")];
            return Poll::Ready((StatusCode::SERVICE_UNAVAILABLE, json, REFUSAL).into_response());
        }
        response.as_mut().poll(cx)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
    use tokio::sync::watch;

    use super::*;
    use crate::net::http::serve;

    #[tokio::test]
    async fn change_ends_if_its_client_leaves_a_late_node_and_a_delete_also_with_a_fence() {
        for (method, is_late, has_left, is_fenced, status) in [
            ("DELETE", true, true, false, b"503"),
            ("DELETE", false, false, true, b"503"),
            ("DELETE", true, false, false, b"200"),
            ("DELETE", false, true, false, b"200"),
            ("PUT", true, true, false, b"503"),
            ("POST", true, true, false, b"503"),
            ("PUT", true, false, true, b"200"),
            ("GET", true, true, true, b"200"),
        ] {
            let count = Arc::new(AtomicU64::new(0));
            let contact = move || Contact {
                is_late,
                n_interruptions: count.fetch_add(is_fenced.into(), Ordering::Relaxed),
            };
            let layer =
                from_fn(move |request: Request, next: Next| run(contact.clone(), request, next));
            let router = Router::new().fallback(|| async {}).layer(layer);
            let (mut client, server) = duplex(4096);
            client.write_all(format!("{method} / HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
            if has_left {
                client.shutdown().await.unwrap();
            }
            let (_closing, closed) = watch::channel(false);
            tokio::spawn(serve(server, Client::Trusted, router, closed));
            let mut line = [0; 12];
            client.read_exact(&mut line).await.unwrap();
            assert_eq!(&line[9..], status, "{method} {is_late} {has_left} {is_fenced}");
        }
    }
}
