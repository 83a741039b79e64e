//! Posts cluster events to the webhook in order, one JSON object each. An event is retried until it
//! is accepted, another node has delivered it, or the retries run out.

use crate::config::Webhook;
use crate::net::http_client::{Address, AddressError};
use hyper::{Method, Request, header};
use leveret_node::{ClusterEventBatch, Node, PendingClusterEvent};
use serde_json::{Value, json};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tracing::{info, warn};

/// The timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between attempts, which doubles from the minimum to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The number of attempts per event, about an hour in total. An older event is of no use.
const ATTEMPTS_MAX: u32 = 64;

/// The size limit of a response in bytes. Its body is ignored.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// An invalid `[events.webhook]` configuration.
#[derive(Debug, thiserror::Error)]
#[error("events.webhook.url: {0}")]
pub struct WebhookError(#[from] AddressError);

/// A client for the event webhook.
pub(crate) struct WebhookClient {
    address: Address,
    secret: String,
}

impl WebhookClient {
    /// Returns `None` if `events.webhook.url` is not set.
    pub(crate) fn new(config: &Webhook) -> Result<Option<Self>, WebhookError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let address = Address::parse(&config.url, &config.cacertfile, "events.webhook.cacertfile")?;
        Ok(Some(Self { address, secret: config.secret.0.clone() }))
    }

    async fn post(&self, body: &Value) -> Result<(), String> {
        let mut request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/json");
        if !self.secret.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.secret));
        }
        let sent = self.address.send(request, body.to_string(), RESPONSE_BYTES_MAX).await;
        let (status, _) = sent?;
        if status.is_success() { Ok(()) } else { Err(format!("HTTP status {status}")) }
    }

    /// Posts an event with retries, unless another node has delivered it.
    async fn deliver(&self, event: &PendingClusterEvent, node: &Node) {
        let body = body(event);
        let mut pause = PAUSE_MIN;
        for attempt in 1..=ATTEMPTS_MAX {
            if !node.is_event_pending(event) {
                return;
            }
            let posted = tokio::time::timeout(ATTEMPT_TIMEOUT, self.post(&body)).await;
            let Err(reason) = posted.unwrap_or_else(|_| Err("timed out".to_owned())) else {
                if attempt > 1 {
                    info!(url = %self.address.uri, "event webhook recovered");
                }
                return node.mark_event_sent(event);
            };
            if attempt == 1 {
                warn!(url = %self.address.uri, %reason, "event webhook failed; retrying");
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        warn!(url = %self.address.uri, notice = %body, "event webhook kept failing; dropping the event");
        node.mark_event_sent(event);
    }
}

/// Posts the node's events. Runs until it is dropped.
pub(crate) async fn run(webhook: WebhookClient, node: Arc<Node>) {
    loop {
        let taken = poll_fn(|context| {
            let taken = node.take_cluster_events(context.waker());
            if taken.notices.is_empty() { Poll::Pending } else { Poll::Ready(taken) }
        });
        let ClusterEventBatch { notices, dropped } = taken.await;
        if dropped > 0 {
            warn!(dropped, "event buffer overflowed; some events are not posted to the webhook");
        }
        for event in notices {
            webhook.deliver(&event, &node).await;
        }
    }
}

fn body(pending: &PendingClusterEvent) -> Value {
    let event = &pending.notice;
    let (vhost, queue) = event.queue.as_ref().map(|(vhost, name)| (&**vhost, &**name)).unzip();
    json!({
        "event": event.event.name(),
        "node": &*event.node,
        "vhost": vhost,
        "queue": queue,
        "timestamp": pending.at().0,
        "detail": event.detail,
    })
}
