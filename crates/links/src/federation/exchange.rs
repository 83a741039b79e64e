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
use leveret_engine::Exchange;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::view::BoxFuture;
use parking_lot::Mutex;

use self::bindings::Hop;
use self::names::{Address, Names};
use self::remote::Remote;
use self::route::InternalType;
use self::session::Session;
use super::{Selected, Upstream};
use crate::amqp::{ACCESS_REFUSED, Connection, PRECONDITION_FAILED, Request};
use crate::endpoint::Endpoint;
use crate::transfer::{Downstream, Progress};
use crate::{Ending, Link, LinkContext, LinkError};

const COMMAND_INVALID: u16 = 503;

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
        let (memory, progress) = (Mutex::default(), Progress::of_queue());
        Ok(Self { exchange: exchange.clone(), upstream, source, memory, progress })
    }

    async fn attempt(&self, cx: &LinkContext) -> Result<Ending, LinkError> {
        let mut internal_type = InternalType::FederationUpstream;
        loop {
            let session = tokio::select! {
                biased;
                () = cx.stop.requested() => return Ok(Ending::Stopped),
                session = Session::open(self, cx, internal_type) => session,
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
        match id_for_claim(cx) {
            None => all.push(shared),
            Some(id) => {
                all.push(shared.of_broker(&id));
                // Without the marker, the queue may be that of another broker, which is down.
                if remote.has_exchange(shared.marker(&id)).await.unwrap_or(false) {
                    all.push(shared);
                }
            }
        }
        all.dedup();
        let all: Vec<_> = all.into_iter().flat_map(|names| [names.interim(), names]).collect();
        for names in all {
            match remote.find_released_queue(&names).await {
                Ok(Some(queue)) if queue.n_consumers > 0 => self.warn_of_other_consumer(&names),
                Ok(Some(_)) => remote.delete(&names).await?,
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
             with the same cluster name, which then takes a part of the messages"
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

/// Returns the id with which a link claims its queue, if the cluster name is a node name. That is
/// the default, so all brokers on one host may have it.
fn id_for_claim(cx: &LinkContext) -> Option<String> {
    cx.host.downstream_name().contains('@').then(|| cx.host.cluster_id())
}

/// Returns whether a broker has refused an exchange type. RabbitMQ 4 changed the reply code.
fn is_unknown_type(error: &LinkError) -> bool {
    matches!(error.reply_code(), Some(COMMAND_INVALID | PRECONDITION_FAILED))
        && error.to_string().contains("exchange type")
}

#[cfg(test)]
mod tests;
