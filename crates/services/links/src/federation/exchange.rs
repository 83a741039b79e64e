//! The link of a federated exchange. It repeats the exchange's bindings at the upstream, where a
//! durable queue collects the matching messages, and publishes those to the exchange.
//!
//! All of its state is at the upstream, so it can move to another node at any time.
// rabbitmq: rabbit_federation_exchange_link

mod bindings;
mod forward;
mod names;
mod remote;
mod route;
mod session;

use std::time::Duration;

use leveret_codec::Value;
use leveret_model::Exchange;
use leveret_model::parameter::ParameterValue;
use leveret_model::view::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::bindings::Hop;
use self::names::{Address, Names};
use self::remote::Remote;
use self::route::InternalType;
use self::session::ExchangeSession;
use super::{Selected, Upstream};
use crate::amqp::{ACCESS_REFUSED, Connection, PRECONDITION_FAILED, Request};
use crate::endpoint::Endpoint;
use crate::transfer::{Downstream, Progress};
use crate::{Ending, Link, LinkContext, LinkError, log};

const COMMAND_INVALID: u16 = 503;

/// The time for which a consumer of the queue with a chosen cluster name may belong to a lost
/// connection of a predecessor that left no marker, such as RabbitMQ or release 0.2.0.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(180);

/// The link from one upstream to a federated exchange.
pub struct ExchangeLink {
    exchange: Exchange,
    upstream: Upstream,
    /// The name of the upstream exchange.
    source: String,
    memory: Mutex<Memory>,
    progress: Progress,
}

/// The state that lasts for all attempts on one node.
#[derive(Default)]
struct Memory {
    /// The last queue, which is retired if the cluster name changes.
    queue: Option<Names>,
    has_warned_of_equal_names: bool,
    /// The time since which the link has found a foreign consumer on the queue with its name.
    taken_since: Option<Instant>,
}

impl ExchangeLink {
    /// Creates the link from the upstream `selected` to `exchange`.
    ///
    /// # Errors
    /// If the upstream's definition cannot run.
    pub fn new(exchange: &Exchange, selected: &Selected) -> Result<Self, LinkError> {
        let source = selected.exchange(&exchange.name).to_owned();
        if source.is_empty() {
            return Err(LinkError::new("the default exchange cannot be an upstream exchange"));
        }
        let upstream = Upstream::new(selected, &exchange.vhost)?;
        let progress = Progress::of_queue();
        Ok(Self {
            exchange: exchange.clone(),
            upstream,
            source,
            memory: Mutex::default(),
            progress,
        })
    }

    async fn attempt(&self, cx: &LinkContext) -> Result<Ending, LinkError> {
        let mut internal_type = InternalType::FederationUpstream;
        loop {
            let session = tokio::select! {
                biased;
                () = cx.stop.requested() => return Ok(Ending::Stopped),
                session = ExchangeSession::open(self, cx, internal_type) => session,
            };
            let ended = match session {
                Ok(Some(session)) => session.run().await,
                other => other.map(drop),
            };
            match ended {
                Err(error) if internal_type != InternalType::Fanout && is_unknown_type(&error) => {
                    internal_type = InternalType::Fanout;
                }
                other => other?,
            }
        }
    }

    async fn delete_resources(&self, cx: &LinkContext) -> Result<(), LinkError> {
        let mut upstream = self.connect(cx).await?;
        let hop = self.hop(cx, &upstream);
        let mut remote = Remote::Connection(&mut upstream);
        let shared = self.names(cx, &hop);
        let mut all: Vec<_> = self.memory.lock().queue.clone().into_iter().collect();
        let id = cx.host.cluster_id();
        all.push(shared.of_broker(&id));
        // Without the marker, the queue may be that of another broker, which is down.
        if remote.has_exchange(shared.marker(&id)).await.unwrap_or(false) {
            all.push(shared);
        }
        all.sort_by_key(Names::queue);
        all.dedup();
        let all: Vec<_> = all.into_iter().flat_map(|names| [names.interim(), names]).collect();
        let is_classic = self.upstream.queue_type.as_deref() != Some("quorum");
        for names in all {
            let mut remote = Remote::Connection(&mut upstream);
            match remote.find_released_queue(&names).await {
                Ok(Some(queue)) if queue.n_consumers > 0 => self.warn_of_other_consumer(&names),
                Ok(Some(_)) => {
                    remote.disconnect(&names).await?;
                    let kept = upstream.delete_unbound_queue(&names.queue(), is_classic).await?;
                    if let Some(queue) = kept {
                        log::kept_queue(cx, &queue);
                    }
                }
                Err(error) if error.reply_code() != Some(ACCESS_REFUSED) => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
        upstream.close().await;
        Ok(())
    }

    async fn connect(&self, cx: &LinkContext) -> Result<Connection, LinkError> {
        let name = self.connection_name();
        Connection::open(&*cx.host, &self.upstream.endpoints, "upstream", &name).await
    }

    fn downstream(&self) -> Downstream<'_> {
        Downstream {
            vhost: &self.exchange.vhost,
            connection_name: self.connection_name(),
            reconnect_delay: self.upstream.reconnect_delay,
            retries: self.upstream.ack_mode.retries_nacks(false),
        }
    }

    fn connection_name(&self) -> String {
        self.upstream.connection_name(self.exchange.policy.as_ref().map_or("", |it| &it.name))
    }

    fn hop(&self, cx: &LinkContext, upstream: &Connection) -> Hop {
        let upstream_name = upstream.server_properties().get("cluster_name");
        Hop {
            cluster_name: cx.host.cluster_name(),
            vhost: self.exchange.vhost.to_string(),
            exchange: self.exchange.name.to_string(),
            upstream_name: upstream_name.and_then(Value::as_str).map(str::to_owned),
            upstream_vhost: upstream.endpoint().vhost().to_owned(),
            max_hops: self.upstream.max_hops,
        }
    }

    fn names(&self, cx: &LinkContext, hop: &Hop) -> Names {
        let upstream = Address { vhost: &hop.upstream_vhost, exchange: &self.source };
        let downstream = Address { vhost: &hop.vhost, exchange: &hop.exchange };
        Names::new(upstream, &cx.host.downstream_name(), downstream)
    }

    /// Chooses a queue from which no other broker consumes: `shared`, which has RabbitMQ's name, or
    /// one of this broker's own. Without a `cluster_id`, the link may not declare its own.
    async fn choose_queue(
        &self,
        cx: &LinkContext,
        remote: &mut Remote<'_>,
        shared: &Names,
        cluster_id: Option<&str>,
    ) -> Result<Names, LinkError> {
        let own = cluster_id.map(|id| shared.of_broker(id));
        if let Some(own) = &own
            && remote.has_queue_or_interim(own).await?
        {
            return Ok(own.clone());
        }
        if !remote.is_taken(shared, cluster_id).await? {
            self.memory.lock().taken_since = None;
            return Ok(shared.clone());
        }
        #[expect(clippy::disallowed_methods, reason = "tokio's clock is virtual in tests")]
        let since = *self.memory.lock().taken_since.get_or_insert_with(Instant::now);
        // The default name is a node name, which all brokers on one host have.
        let is_default_name = cx.host.downstream_name().contains('@');
        let may_use_own = is_default_name || since.elapsed() >= PREDECESSOR_WAIT;
        let own = if may_use_own { own } else { None };
        let own = own.ok_or_else(|| {
            LinkError::new(format!(
                "upstream queue '{}' has another consumer; unless that is a lost connection, \
                 another broker has this cluster name: run `leveret ctl set_cluster_name NAME`",
                shared.queue()
            ))
        })?;
        tracing::warn!(
            taken = shared.queue(),
            queue = own.queue(),
            "another broker with this cluster name uses the upstream queue, so the federation link \
             declares its own"
        );
        Ok(own)
    }

    fn declare_source(&self) -> Request {
        let declare = self.exchange.declaration();
        Request::DeclareExchange {
            name: self.source.clone(),
            kind: declare.kind.to_string(),
            durable: self.exchange.durable,
            auto_delete: self.exchange.auto_delete,
            internal: self.exchange.internal,
            arguments: declare.arguments,
        }
    }

    fn declare_queue(&self, names: &Names) -> Request {
        let Upstream { expires_ms, message_ttl_ms, ha_policy, queue_type, .. } = &self.upstream;
        let mut arguments = route::internal_purpose();
        for (key, value) in [
            ("x-expires", expires_ms.map(Value::Long)),
            ("x-message-ttl", message_ttl_ms.map(Value::Long)),
            ("x-ha-policy", ha_policy.as_deref().map(Value::from)),
            ("x-queue-type", Some(queue_type.as_deref().unwrap_or("classic").into())),
        ] {
            arguments.0.extend(value.map(|value| (key.to_owned(), value)));
        }
        let name = names.queue();
        Request::DeclareQueue {
            name,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments,
        }
    }

    fn warn_of_equal_names(&self, hop: &Hop, endpoint: &Endpoint) {
        let is_equal = hop.upstream_name.as_ref() == Some(&hop.cluster_name)
            && hop.upstream_vhost == hop.vhost;
        let warned = &mut self.memory.lock().has_warned_of_equal_names;
        if is_equal && hop.max_hops > 1 && !endpoint.is_local() && !std::mem::replace(warned, true)
        {
            tracing::warn!(
                vhost = hop.vhost,
                exchange = hop.exchange,
                upstream = &*self.upstream.name,
                cluster_name = hop.cluster_name,
                "the upstream has this broker's cluster name, so a second hop counts as a loop; \
                 run `leveret ctl set_cluster_name NAME`"
            );
        }
    }

    fn warn_of_other_consumer(&self, names: &Names) {
        tracing::warn!(
            vhost = &*self.exchange.vhost,
            exchange = &*self.exchange.name,
            upstream = &*self.upstream.name,
            queue = names.queue(),
            "the upstream queue has another consumer: a lost connection of this link, or a broker \
             with the same cluster name that does not check for others"
        );
    }
}

impl Link for ExchangeLink {
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>> {
        Box::pin(self.attempt(cx))
    }

    fn clean_up<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(async {
            if self.upstream.keeps_resources { Ok(()) } else { self.delete_resources(cx).await }
        })
    }

    fn reconnect_delay(&self) -> Option<Duration> {
        Some(self.upstream.reconnect_delay)
    }

    fn fields(&self) -> Vec<(&'static str, ParameterValue)> {
        vec![("uri", self.upstream.endpoints.first().to_string().as_str().into())]
    }
}

/// Returns whether a broker has refused an exchange type. RabbitMQ 4 changed the reply code.
fn is_unknown_type(error: &LinkError) -> bool {
    matches!(error.reply_code(), Some(COMMAND_INVALID | PRECONDITION_FAILED))
        && error.to_string().contains("exchange type")
}

#[cfg(test)]
mod tests;
