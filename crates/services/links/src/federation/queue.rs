//! The link of a federated queue, which pulls from an upstream queue while the local consumers are
//! idle.
//!
//! The link is a consumer of negative priority. The upstream therefore serves its own consumers
//! first, and a link in the opposite direction does not count it as demand.
// rabbitmq: federated queues

mod headers;
mod source;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leveret_codec::{Table, Value};
use leveret_model::parameter::ParameterValue;
use leveret_model::view::BoxFuture;
use leveret_model::{QueueId, QueueKind, QueueMeta};
use tokio::sync::watch;
use tokio::time::sleep;

use self::headers::VisitRecorder;
use self::source::{Found, Lifetime, UpstreamQueue};
use super::{Selected, Upstream, warn_of_delivery_limit};
use crate::amqp::{ACCESS_REFUSED, Connection, NOT_FOUND, PRECONDITION_FAILED, Request};
use crate::transfer::{self, AckMode, Caller, Downstream, Extras, Progress, Redial as _, Transfer};
use crate::{Ending, Link, LinkContext, LinkError, log};

/// The `x-priority` of the link's consumer.
const CONSUMER_PRIORITY: i64 = -1;

/// How long the link stays subscribed without demand. Busy consumers end and renew their demand
/// with every batch, which must not cost a cancel and a consume each time.
const LINGER: Duration = Duration::from_millis(50);

const AUTO_DELETE_WARNING: &str = "the upstream queue is auto-delete, so its broker deletes it with \
    its messages if the link disconnects as its last consumer; use x-expires instead";

const EXPIRES_WARNING: &str = "if the upstream queue is a quorum queue, its broker may apply its \
    x-expires while the link is idle, and its delivery limit to the link; remove x-expires, and \
    give it a dead-letter exchange";

/// The shortest time between two renewals.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest time between two renewals. It also applies if no expiry is known, because a policy
/// can set one at any time, and RabbitMQ does not reveal policies.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The properties of a federated queue that its links depend on. A link must be replaced when they
/// change.
#[derive(Clone, Debug, PartialEq)]
pub struct FederatedQueue {
    id: QueueId,
    vhost: Arc<str>,
    name: Arc<str>,
    durable: bool,
    auto_delete: bool,
    arguments: Table,
    /// Whether the queue is deleted when it is unused.
    expires: bool,
    /// One link's share of `max-length`.
    room_messages: Option<u64>,
    /// One link's share of `max-length-bytes`.
    room_bytes: Option<u64>,
}

impl FederatedQueue {
    /// Describes a queue that has `n_links` links. Returns `None` if it cannot be federated: it is
    /// a stream, exclusive, or internal to an exchange or to another link.
    #[must_use]
    pub fn new(queue: &QueueMeta, n_links: usize) -> Option<Self> {
        let is_internal = queue.is_backing_queue()
            || queue.arguments.get("x-internal-purpose").and_then(Value::as_bytes).is_some();
        if is_internal || queue.kind == QueueKind::Stream || queue.exclusive_owner.is_some() {
            return None;
        }
        // Delayed retries may take half of a limit while the queue still has demand.
        let n_halves = if queue.settings.delayed_retry.is_some() { 2 } else { 1 };
        let share = |limit: u64| limit / n_halves / n_links.max(1) as u64;
        Some(Self {
            id: queue.id,
            vhost: Arc::clone(&queue.vhost),
            name: Arc::clone(&queue.name),
            durable: queue.durable,
            auto_delete: queue.auto_delete,
            arguments: queue.arguments.clone(),
            expires: queue.settings.expires.is_some(),
            room_messages: queue.settings.max_length.map(share),
            room_bytes: queue.settings.max_length_bytes.map(share),
        })
    }
}

/// The link from one upstream to a federated queue. It must run on the queue's leader.
#[derive(Debug)]
pub struct QueueLink {
    queue: FederatedQueue,
    upstream: Upstream,
    source: UpstreamQueue,
    connection_name: String,
    progress: Progress,
    /// Whether the upstream queue is auto-delete, but outlives the link's consumer.
    is_source_kept: AtomicBool,
}

impl QueueLink {
    /// Creates the link from an upstream that the policy named `policy` selects.
    ///
    /// # Errors
    /// If the upstream's definition is invalid.
    pub fn new(
        queue: FederatedQueue,
        selected: &Selected,
        policy: &str,
    ) -> Result<Self, LinkError> {
        let upstream = Upstream::new(selected, &queue.vhost)?;
        let source = UpstreamQueue {
            name: selected.queue(&queue.name).to_owned(),
            durable: queue.durable,
            auto_delete: queue.auto_delete,
            arguments: queue.arguments.clone(),
        };
        let connection_name = upstream.connection_name(policy);
        let progress = Progress::of_queue();
        Ok(Self {
            queue,
            upstream,
            source,
            connection_name,
            progress,
            is_source_kept: AtomicBool::new(false),
        })
    }

    /// Connects to the upstream and to the local broker, and declares the upstream queue.
    async fn connect(
        &self,
        cx: &LinkContext,
    ) -> Result<(Connection, Connection, Found), LinkError> {
        let mut downstream = self.downstream().dial(cx).await?;
        let upstream = async {
            let mut upstream = self.connect_upstream(cx).await?;
            cx.status.set_field("uri", upstream.endpoint().to_string().as_str().into());
            check_priorities(&upstream)?;
            let found = self.source.prepare(&mut upstream).await?;
            let Found { lifetime, may_be_quorum, expires_ms, .. } = found;
            let is_auto_delete = lifetime == Lifetime::AutoDelete;
            self.is_source_kept.store(is_auto_delete && upstream.knows_links(), Ordering::Relaxed);
            if is_auto_delete && !upstream.knows_links() {
                log::warning(cx, AUTO_DELETE_WARNING);
            } else if expires_ms.is_some() && may_be_quorum && !upstream.knows_links() {
                log::warning(cx, EXPIRES_WARNING);
            } else if may_be_quorum {
                warn_of_delivery_limit(cx, &upstream, self.upstream.ack_mode);
            }
            Ok::<_, LinkError>((upstream, found))
        };
        let (upstream, found) = downstream.during(upstream).await??;
        Ok((upstream, downstream, found))
    }

    async fn connect_upstream(&self, cx: &LinkContext) -> Result<Connection, LinkError> {
        let endpoints = &self.upstream.endpoints;
        Connection::open(&*cx.host, endpoints, "upstream", &self.connection_name).await
    }

    fn downstream(&self) -> Downstream<'_> {
        Downstream {
            vhost: &self.queue.vhost,
            connection_name: self.connection_name.clone(),
            reconnect_delay: self.upstream.reconnect_delay,
            retries: true,
        }
    }

    /// Deletes an auto-delete upstream queue that has neither a consumer nor a message.
    async fn release_source(&self, cx: &LinkContext) -> Result<(), LinkError> {
        if !self.is_source_kept.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut upstream = self.connect_upstream(cx).await?;
        let deleted = upstream.delete_idle_queue(&self.source.name).await;
        upstream.close().await;
        deleted.or_else(|error| match error.reply_code() {
            Some(ACCESS_REFUSED | NOT_FOUND | PRECONDITION_FAILED) => Ok(()),
            _ => Err(error),
        })
    }

    fn transfer(&self, cx: &LinkContext, lifetime: Lifetime) -> Transfer {
        let FederatedQueue { id, room_messages, room_bytes, .. } = self.queue;
        let is_auto_delete = lifetime == Lifetime::AutoDelete;
        // Only the acks that wait for confirms bound the surplus exactly.
        let needs_bound = is_auto_delete || room_messages.is_some() || room_bytes.is_some();
        let ack_mode = if needs_bound { AckMode::OnConfirm } else { self.upstream.ack_mode };
        let linger = match (is_auto_delete, ack_mode) {
            (true, _) => None,
            (false, AckMode::NoAck) => Some(Duration::ZERO),
            (false, _) => Some(LINGER),
        };
        let mut consumer_arguments = Table::default();
        consumer_arguments.insert("x-priority", Value::Long(CONSUMER_PRIORITY));
        Transfer {
            queue: self.source.name.clone(),
            consumer_tag: self.upstream.consumer_tag.to_string(),
            consumer_arguments,
            prefetch: prefetch(self.upstream.prefetch_count, room_messages),
            ack_mode,
            mandatory: true,
            active: Some(cx.host.demand(id)),
            linger,
            surplus_bytes_max: room_bytes,
            progress: self.progress.clone(),
            ..Transfer::default()
        }
    }
}

impl Link for QueueLink {
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>> {
        Box::pin(async move {
            let (upstream, downstream, found) = tokio::select! {
                connected = self.connect(cx) => connected?,
                () = cx.stop.requested() => return Ok(Ending::Stopped),
            };
            let uri = upstream.endpoint().to_string();
            let queue = Arc::clone(&self.queue.name);
            let mut recorder = VisitRecorder::new(uri, queue, self.upstream.trust_user_id);
            let ends = (upstream, downstream);
            let redial = self.downstream();
            let (caller, calls) = transfer::calls();
            let transfer = Transfer { calls: Some(calls), ..self.transfer(cx, found.lifetime) };
            let lease = Lease {
                renewal: self.source.renewal(found),
                expires_ms: found.expires_ms,
                demand: if self.queue.expires { transfer.active.clone() } else { None },
            };
            tokio::select! {
                biased;
                ended = transfer.run_with(cx, ends, &mut recorder, Extras::redialling(&redial)) => ended,
                never = lease.keep(caller) => match never {},
            }
        })
    }

    fn clean_up<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(self.release_source(cx))
    }

    fn reconnect_delay(&self) -> Option<Duration> {
        Some(self.upstream.reconnect_delay)
    }

    fn fields(&self) -> Vec<(&'static str, ParameterValue)> {
        vec![
            ("uri", self.upstream.endpoints.first().to_string().as_str().into()),
            ("consumer_tag", ParameterValue::String(Arc::clone(&self.upstream.consumer_tag))),
        ]
    }
}

/// Refuses an upstream that would ignore the link's negative priority.
fn check_priorities(upstream: &Connection) -> Result<(), LinkError> {
    let capabilities = upstream.server_properties().get("capabilities").and_then(Value::as_table);
    if capabilities.and_then(|all| all.get("consumer_priorities")?.as_bool()) == Some(true) {
        return Ok(());
    }
    let error = LinkError::new("the broker has no consumer priorities, which federation needs");
    Err(error.context(format_args!("upstream {}", upstream.endpoint())))
}

/// Lowers a prefetch count, of which 0 is unlimited, so that the surplus fits into the queue.
fn prefetch(configured: u16, room_messages: Option<u64>) -> u16 {
    let Some(room) = room_messages else { return configured };
    let room = u16::try_from(room).unwrap_or(u16::MAX).max(1);
    if configured == 0 { room } else { configured.min(room) }
}

/// Keeps an upstream queue from expiring while its link is no consumer.
struct Lease {
    /// The declare that restarts the timer.
    renewal: Request,
    expires_ms: Option<u64>,
    /// The demand of a federated queue that expires too. An empty upstream queue is then left alone
    /// until that changes, or two queues that federate each other would never expire.
    demand: Option<watch::Receiver<bool>>,
}

impl Lease {
    /// Renews the queue three times in each period of expiry, until it is dropped.
    async fn keep(mut self, upstream: Caller) -> Infallible {
        let mut interval = self.interval();
        loop {
            sleep(interval).await;
            if let Some(demand) = &mut self.demand {
                demand.mark_unchanged();
            }
            // The link declares a missing queue again when it next consumes.
            let Ok((queue, description)) = upstream.send(vec![self.renewal.clone()]).await else {
                interval = (interval * 2).min(RENEWAL_INTERVAL_MAX);
                continue;
            };
            self.expires_ms = description.expires_ms.or(self.expires_ms);
            interval = self.interval();
            if let (0, Some(demand)) = (queue.n_messages, &mut self.demand) {
                if demand.changed().await.is_err() {
                    pending::<()>().await;
                }
                interval = RENEWAL_INTERVAL_MIN;
            }
        }
    }

    fn interval(&self) -> Duration {
        let third =
            |ms| Duration::from_millis(ms / 3).clamp(RENEWAL_INTERVAL_MIN, RENEWAL_INTERVAL_MAX);
        self.expires_ms.map_or(RENEWAL_INTERVAL_MAX, third)
    }
}
