//! One pair of connections of an exchange's link: it declares the queue and its route, and then
//! forwards messages while it follows the local bindings.
//!
//! A queue can be neither renamed nor given other arguments. It is *retired* instead: the link
//! routes to its successor, forwards the messages that are left, and deletes it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leveret_model::link::BCC_ARGUMENT;
use tokio::time::{MissedTickBehavior, sleep, timeout};

use super::ExchangeLink;
use super::bindings::Hop;
use super::forward::Forward;
use super::names::Names;
use super::remote::Remote;
use super::route::{InternalType, Layout, Route};
use crate::amqp::{ACCESS_REFUSED, Connection, NOT_FOUND, PRECONDITION_FAILED};
use crate::federation::warn_of_delivery_limit;
use crate::transfer::{self, Extras, Redial as _, Transfer, Unroutable};
use crate::{LinkContext, LinkError, StopSignal};

/// The time between two checks of the route and of the cluster name.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The time between two checks whether a retired queue is empty.
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);

/// The time in which a session that has ended by itself settles its messages.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The most bindings for which waiting messages are delayed. A link with more forwards while it
/// replaces them.
pub(super) const BLOCKING_PATTERNS_MAX: usize = 1000;

/// The connections of a session, and its plan.
pub(super) struct ExchangeSession<'a> {
    link: &'a ExchangeLink,
    cx: &'a LinkContext,
    upstream: Connection,
    downstream: Connection,
    hop: Hop,
    plan: ForwardingPlan,
}

/// The work of a session after its declares.
struct ForwardingPlan {
    route: Route,
    is_established: bool,
    /// The queue to consume from.
    queue: Names,
    is_retired: bool,
    /// The names whose lock the session holds.
    locked: Option<Names>,
}

/// The queues of a session.
struct Queues {
    /// The queue that is to receive new messages.
    current: Names,
    has_backlog: bool,
    retired: Option<Names>,
}

impl<'a> ExchangeSession<'a> {
    /// Connects and declares. Returns `None` if it has deleted a retired queue, after which a new
    /// session takes the next step.
    pub(super) async fn open(
        link: &'a ExchangeLink,
        cx: &'a LinkContext,
        internal_type: InternalType,
    ) -> Result<Option<Self>, LinkError> {
        let mut downstream = link.downstream().dial(cx).await?;
        let mut upstream = downstream.during(link.connect(cx)).await??;
        let hop = link.hop(cx, &upstream);
        cx.status.set_field("uri", upstream.endpoint().to_string().as_str().into());
        link.warn_of_equal_names(&hop, upstream.endpoint());
        if link.upstream.queue_type.as_deref() == Some("quorum") {
            warn_of_delivery_limit(cx, &upstream, link.upstream.ack_mode);
        }
        let mut remote = Remote::Connection(&mut upstream);
        let plan = downstream.during(prepare(link, cx, &hop, internal_type, &mut remote)).await??;
        let Some(plan) = plan else {
            upstream.close().await;
            downstream.close().await;
            return Ok(None);
        };
        Ok(Some(Self { link, cx, upstream, downstream, hop, plan }))
    }

    /// Forwards messages until a stop is requested or a new session is needed.
    pub(super) async fn run(self) -> Result<(), LinkError> {
        let Self { link, cx, upstream, downstream, hop, plan } = self;
        let (caller, calls) = transfer::calls();
        let mut transfer = Transfer {
            queue: plan.queue.queue(),
            prefetch: link.upstream.prefetch_count,
            ack_mode: link.upstream.ack_mode,
            calls: Some(calls),
            progress: link.progress.clone(),
            ..Transfer::default()
        };
        // Any other upstream drops the `BCC` keys by which it has routed a message.
        let gets_bcc = upstream.knows_links();
        if gets_bcc {
            transfer.consumer_arguments.insert(BCC_ARGUMENT, true);
        }
        let unroutable = (!gets_bcc).then_some(Unroutable::EXCHANGE);
        let (stop, signal) = StopSignal::channel();
        let host = Arc::clone(&cx.host);
        let status = Arc::clone(&cx.status);
        let inner = LinkContext { id: cx.id.clone(), host, status, stop: signal };
        let cluster_name = hop.cluster_name.clone();
        let uri = upstream.endpoint().to_string();
        let mut forward = Forward::new(hop, uri, link.upstream.trust_user_id);
        let ends = (upstream, downstream);
        let redial = link.downstream();
        let extras = Extras { unroutable, ..Extras::redialling(&redial) };
        let mut transfer = pin!(transfer.run_with(&inner, ends, &mut forward, extras));
        let followed = tokio::select! {
            biased;
            () = cx.stop.requested() => Ok(()),
            ended = &mut transfer => return ended.map(drop),
            followed = plan.follow(cx, &cluster_name, Remote::Transfer(caller)) => followed,
        };
        stop.send_replace(true);
        // The upstream requeues the messages that are not settled in time.
        let settled = timeout(SETTLE_TIMEOUT, transfer).await;
        match followed {
            Err(error) if error.reply_code() == Some(NOT_FOUND) => {
                let vhost = &*cx.id.vhost;
                let exchange = &*cx.id.name;
                tracing::warn!(vhost, exchange, %error, "declaring the federation link again");
                Ok(())
            }
            Err(error) => Err(error),
            Ok(()) => settled.map_or(Ok(()), |ended| ended.map(drop)),
        }
    }
}

impl ForwardingPlan {
    /// Keeps the route up to date. Returns when the retired queue is empty or the cluster is
    /// renamed.
    async fn follow(
        mut self,
        cx: &LinkContext,
        cluster_name: &str,
        mut remote: Remote<'_>,
    ) -> Result<(), LinkError> {
        // While a retired queue drains, only the lock shows that its successor is taken.
        if !self.is_retired
            && let Some(names) = self.locked.as_ref()
        {
            remote.unlock(names, &self.queue).await?;
        }
        if !self.is_established {
            self.route.establish(&mut remote).await?;
        }
        let mut checks =
            tokio::time::interval(if self.is_retired { DRAIN_INTERVAL } else { CHECK_INTERVAL });
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        checks.reset();
        loop {
            let is_due = tokio::select! {
                _ = checks.tick() => true,
                () = self.route.changed() => false,
            };
            if !is_due {
                self.route.update(&mut remote).await?;
            } else if self.is_retired {
                if remote.find_queue(&self.queue).await?.is_none_or(|it| it.n_messages == 0) {
                    return Ok(());
                }
            } else if cx.host.cluster_name() != cluster_name {
                return Ok(());
            } else {
                self.route.check(&mut remote).await?;
            }
        }
    }
}

/// Declares the queue and its route. Returns `None` if it has deleted a retired queue.
async fn prepare(
    link: &ExchangeLink,
    cx: &LinkContext,
    hop: &Hop,
    internal_type: InternalType,
    remote: &mut Remote<'_>,
) -> Result<Option<ForwardingPlan>, LinkError> {
    let Some(watch) = cx.host.watch_bindings(&link.exchange.name) else {
        // The link of a deleted exchange is about to be stopped, which is no failure.
        sleep(Duration::from_secs(1)).await;
        return Err(LinkError::new("the federated exchange does not exist"));
    };
    let shared = link.names(cx, hop);
    let cluster_id = remote.lock(&shared).await?.then(|| cx.host.cluster_id());
    let names = link.choose_queue(cx, remote, &shared, cluster_id.as_deref()).await?;
    let Queues { current, has_backlog, retired } = declare_queues(link, &names, remote).await?;
    let layout = Layout {
        hop: hop.clone(),
        source: link.source.clone(),
        declare_source: link.declare_source(),
        names: current.clone(),
        marker: cluster_id.as_ref().map(|id| current.marker(id)),
        internal_type,
    };
    let mut route = Route::new(layout, watch)?;
    let is_established =
        retired.is_some() || !has_backlog || route.n_patterns() <= BLOCKING_PATTERNS_MAX;
    if is_established {
        route.establish(remote).await?;
    }
    let locked = cluster_id.map(|_| shared);
    let Some(retired) = retired else {
        link.memory.lock().queue = Some(names);
        return Ok(Some(ForwardingPlan {
            route,
            is_established,
            queue: current,
            is_retired: false,
            locked,
        }));
    };
    remote.disconnect(&retired).await?;
    // A message that was routed just before may not have reached the queue yet.
    sleep(DRAIN_INTERVAL).await;
    if remote.find_queue(&retired).await?.is_some_and(|queue| queue.n_messages > 0) {
        return Ok(Some(ForwardingPlan {
            route,
            is_established,
            queue: retired,
            is_retired: true,
            locked,
        }));
    }
    remote.delete(&retired).await?;
    Ok(None)
}

/// Declares the queue that is to receive new messages, and finds the oldest one to retire.
async fn declare_queues(
    link: &ExchangeLink,
    names: &Names,
    remote: &mut Remote<'_>,
) -> Result<Queues, LinkError> {
    let interim = names.interim();
    let queue = match remote.call(link.declare_queue(names)).await {
        Ok(queue) => queue,
        Err(error) if error.reply_code() == Some(PRECONDITION_FAILED) => {
            // The arguments have changed, unless the queue is missing or is another link's.
            if remote.find_released_queue(names).await?.is_none_or(|it| it.n_consumers > 0) {
                return Err(error);
            }
            if remote.find_queue(&interim).await?.is_none() {
                remote.call(link.declare_queue(&interim)).await?;
            }
            return Ok(Queues {
                current: interim,
                has_backlog: true,
                retired: Some(names.clone()),
            });
        }
        Err(error) => return Err(error),
    };
    if queue.n_consumers > 0 {
        link.warn_of_other_consumer(names);
    }
    let mut queues =
        Queues { current: names.clone(), has_backlog: queue.n_messages > 0, retired: None };
    let previous = link.memory.lock().queue.clone().filter(|previous| previous != names);
    if let Some(previous) = previous {
        // With a consumer, it now belongs to another broker that has the old cluster name.
        if remote.find_released_queue(&previous).await?.is_some_and(|it| it.n_consumers == 0) {
            queues.retired = Some(previous);
            return Ok(queues);
        }
    }
    match remote.find_released_queue(&interim).await {
        Ok(Some(queue)) if queue.n_consumers > 0 => {
            let name = interim.queue();
            return Err(LinkError::new(format!("upstream queue '{name}' still has a consumer")));
        }
        Ok(found) => queues.retired = found.map(|_| interim),
        Err(error) if error.reply_code() == Some(ACCESS_REFUSED) => {}
        Err(error) => return Err(error),
    }
    Ok(queues)
}
