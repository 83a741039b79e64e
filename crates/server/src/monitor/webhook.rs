//! Posts cluster events and alarms to the webhook in order, one JSON object each. An event is
//! retried until it is accepted, another node has delivered it, or the retries run out.

use super::majority_event::MajorityEvent;
use super::post::post;
use crate::config::Webhook;
use leveret_client::http::address::{Address, AddressError};
use leveret_client::http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use leveret_client::http::{Redirects, Trust};
use leveret_engine::Timestamp;
use leveret_engine::event::cluster::ClusterEventInfo;
use leveret_engine::timeline::Note;
use leveret_node::{ClusterEventBatch, Node};
use serde_json::{Value, json};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::broadcast::{Receiver, error::RecvError};
use tracing::{info, warn};

/// The pause between attempts, which doubles from the minimum to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The longest pause that a `Retry-After` header can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

/// The total of the pauses after which an event is dropped. An older event is of no use.
const PAUSES_MAX: Duration = Duration::from_secs(3600);

/// An invalid `[events.webhook]` configuration.
#[derive(Debug, thiserror::Error)]
pub enum WebhookError {
    /// `events.webhook.url` is invalid.
    #[error("events.webhook.url: {0}")]
    Url(#[from] AddressError),
    /// `events.webhook.secret` cannot be sent in a header.
    #[error("events.webhook.secret: must not contain control characters")]
    Secret,
}

/// A client for the event webhook.
pub(crate) struct WebhookClient {
    address: Address,
    headers: HeaderMap,
}

impl WebhookClient {
    /// Returns `None` if `events.webhook.url` is not set.
    pub(crate) fn new(config: &Webhook) -> Result<Option<Self>, WebhookError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        let trust = Trust::file_or_system(&config.cacertfile, "events.webhook.cacertfile");
        let address = Address::parse(&config.url, trust, Redirects::SameRequest)?;
        let mut headers = HeaderMap::new();
        if !config.secret.0.is_empty() {
            let bearer = HeaderValue::try_from(format!("Bearer {}", config.secret.0).into_bytes());
            let mut bearer = bearer.map_err(|_| WebhookError::Secret)?;
            bearer.set_sensitive(true);
            headers.insert(AUTHORIZATION, bearer);
        }
        Ok(Some(Self { address, headers }))
    }

    /// Posts an event with retries, for as long as `is_pending` holds. Returns whether this node
    /// has finished with it, by delivering or dropping it.
    async fn deliver(&self, body: &Value, is_pending: impl Fn() -> bool) -> bool {
        let url = self.address.origin();
        let body = body.to_string();
        let mut pauses = Pauses::default();
        while is_pending() {
            let Err(reason) = post(&self.address, &self.headers, &body).await else {
                if !pauses.total.is_zero() {
                    info!(%url, "event webhook recovered");
                }
                return true;
            };
            if pauses.total.is_zero() {
                warn!(%url, %reason, "event webhook failed; retrying");
            }
            let Some(pause) = pauses.next(reason.retry_after) else {
                warn!(%url, notice = %body, "event webhook kept failing; dropping the event");
                return true;
            };
            tokio::time::sleep(pause).await;
        }
        false
    }
}

/// The pauses between the attempts for one event.
#[derive(Default)]
struct Pauses {
    backoff: Duration,
    total: Duration,
}

impl Pauses {
    /// Returns the next pause, or `None` if the event is to be dropped.
    fn next(&mut self, retry_after: Option<Duration>) -> Option<Duration> {
        self.backoff = (self.backoff * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        let pause = retry_after.unwrap_or_default().clamp(self.backoff, RETRY_AFTER_MAX);
        self.total += pause;
        (self.total <= PAUSES_MAX).then_some(pause)
    }
}

/// Posts the node's events. Runs until it is dropped.
pub(crate) async fn run(
    webhook: WebhookClient,
    node: Arc<Node>,
    majority: Receiver<MajorityEvent>,
    alarms: Receiver<Note>,
) {
    // Alarms and the loss of the majority do not wait behind the events of thousands of queues.
    tokio::join!(
        post_cluster_events(&webhook, &node),
        post_majority_events(&webhook, majority),
        post_alarms(&webhook, alarms),
    );
}

async fn post_alarms(webhook: &WebhookClient, mut alarms: Receiver<Note>) {
    loop {
        match alarms.recv().await {
            Ok(Note { event, node, names, at, detail, .. }) => {
                let mut body = body(event, &node.unwrap_or_default(), None, at, &detail);
                body["resource"] = names.first().map(|name| &**name).into();
                webhook.deliver(&body, || true).await;
            }
            Err(RecvError::Lagged(dropped)) => warn_of_overflow(dropped),
            Err(RecvError::Closed) => return,
        }
    }
}

async fn post_majority_events(webhook: &WebhookClient, mut events: Receiver<MajorityEvent>) {
    loop {
        match events.recv().await {
            Ok(MajorityEvent { change, node, at, detail }) => {
                let body = body(change.name(), &node, None, at, &detail);
                webhook.deliver(&body, || true).await;
            }
            Err(RecvError::Lagged(dropped)) => warn_of_overflow(dropped),
            Err(RecvError::Closed) => return,
        }
    }
}

async fn post_cluster_events(webhook: &WebhookClient, node: &Node) {
    loop {
        let taken = poll_fn(|context| {
            let taken = node.take_cluster_events(context.waker());
            if taken.notices.is_empty() { Poll::Pending } else { Poll::Ready(taken) }
        });
        let ClusterEventBatch { notices, dropped } = taken.await;
        if dropped > 0 {
            warn_of_overflow(dropped);
        }
        for pending in notices {
            let ClusterEventInfo { event, node: name, queue, detail } = &pending.notice;
            let body = body(event.name(), name, queue.as_ref(), pending.at(), detail);
            if webhook.deliver(&body, || node.is_event_pending(&pending)).await {
                node.mark_event_sent(&pending);
            }
        }
    }
}

fn warn_of_overflow(dropped: u64) {
    warn!(dropped, "event buffer overflowed; some events are not posted to the webhook");
}

/// Builds a request body. `queue` is a vhost and a name.
fn body(
    event: &str,
    node: &str,
    queue: Option<&(Arc<str>, Arc<str>)>,
    at: Timestamp,
    detail: &str,
) -> Value {
    let (vhost, queue) = queue.map(|(vhost, name)| (&**vhost, &**name)).unzip();
    json!({
        "event": event,
        "node": node,
        "vhost": vhost,
        "queue": queue,
        "timestamp": at.0,
        "detail": detail,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_obey_retry_after_and_end() {
        let (mut pauses, seconds) = (Pauses::default(), |n| Some(Duration::from_secs(n)));
        assert_eq!(pauses.next(None), Some(PAUSE_MIN));
        assert_eq!(pauses.next(seconds(0)), Some(PAUSE_MIN * 2));
        assert_eq!(pauses.next(seconds(90)), seconds(90));
        assert_eq!(pauses.next(seconds(u64::MAX)), Some(RETRY_AFTER_MAX));
        assert_eq!(std::iter::from_fn(|| pauses.next(None)).last(), Some(PAUSE_MAX));
    }
}
