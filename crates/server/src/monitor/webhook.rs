//! What operators are to know of the cluster, posted to where they look: one JSON object for each thing that happened, in
//! their order, tried again until it is taken, here or by another node, or too old.

use crate::config::Webhook;
use crate::net::http_client::{Address, AddressError};
use hyper::{Method, Request, header};
use leveret_node::{Node, Taken, Untold};
use serde_json::{Value, json};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tracing::{info, warn};

/// How long one try may take.
const TRY_MAX: Duration = Duration::from_secs(10);

/// Waits between tries: doubled from the first to the last.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Tries of one notice, about an hour long: what is older helps nobody.
const TRIES_MAX: u32 = 64;

/// Bytes that are read of an answer; what is in it is not looked at.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// Why notices cannot be posted at all.
#[derive(Debug, thiserror::Error)]
#[error("notices.webhook.url: {0}")]
pub struct WebhookError(#[from] AddressError);

/// Where notices are posted.
pub(crate) struct Hook {
    address: Address,
    secret: String,
}

impl Hook {
    /// `None` if none is configured.
    pub(crate) fn of(config: &Webhook) -> Result<Option<Self>, WebhookError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let address = Address::of(&config.url, &config.cacertfile, "notices.webhook.cacertfile")?;
        Ok(Some(Self { address, secret: config.secret.0.clone() }))
    }

    async fn post(&self, body: &Value) -> Result<(), String> {
        let mut request = Request::builder()
            .method(Method::POST)
            .header(header::CONTENT_TYPE, "application/json");
        if !self.secret.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", self.secret));
        }
        let sent = self.address.send(request, body.to_string(), ANSWER_BYTES_MAX).await;
        let (status, _) = sent?;
        if status.is_success() { Ok(()) } else { Err(format!("it answered {status}")) }
    }

    /// Posts until it is taken, for as long as no other node has told it.
    async fn deliver(&self, notice: &Untold, node: &Node) {
        let body = body(notice);
        let mut pause = PAUSE_MIN;
        for attempt in 1..=TRIES_MAX {
            if !node.is_untold(notice) {
                return;
            }
            let posted = tokio::time::timeout(TRY_MAX, self.post(&body)).await;
            let Err(reason) = posted.unwrap_or_else(|_| Err("it takes too long".to_owned())) else {
                if attempt > 1 {
                    info!(url = %self.address.uri, "notices are taken again");
                }
                return node.notified(notice);
            };
            if attempt == 1 {
                warn!(url = %self.address.uri, %reason, "a notice is not taken; it is posted again");
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        warn!(url = %self.address.uri, notice = %body, "a notice was never taken");
        node.notified(notice);
    }
}

/// Posts what happens. Runs until it is dropped.
pub(crate) async fn run(hook: Hook, node: Arc<Node>) {
    loop {
        let taken = poll_fn(|context| {
            let taken = node.take_notices(context.waker());
            if taken.notices.is_empty() { Poll::Pending } else { Poll::Ready(taken) }
        });
        let Taken { notices, dropped } = taken.await;
        if dropped > 0 {
            warn!(dropped, "more has happened than could be posted");
        }
        for notice in notices {
            hook.deliver(&notice, &node).await;
        }
    }
}

fn body(untold: &Untold) -> Value {
    let notice = &untold.notice;
    let (vhost, queue) = notice.queue.as_ref().map(|(vhost, name)| (&**vhost, &**name)).unzip();
    json!({
        "event": notice.event.name(),
        "node": &*notice.node,
        "vhost": vhost,
        "queue": queue,
        "timestamp": untold.at().0,
        "detail": notice.detail,
    })
}
