//! RabbitMQ's `incoming`, `outgoing`, `publishes` and `deliveries` of a queue, exchange or channel.
// rabbitmq: management.rates_mode = detailed

use super::{exchange_target, may_see, queue_target};
use crate::admin::Feature;
use crate::aggregate::{PeerResults, RequestHead};
use crate::api::connection_names::host_and_port;
use crate::api::{ApiResult, App, Request, reply, stats};
use crate::api::{lookup, sessions};
use crate::caller::Caller;
use crate::list::ListQuery;
use crate::sort;
use leveret_api::{
    self as api, ChannelDetails, ChannelFlow, Details, ExchangeFlow, ExchangeName, MessageStats,
    QueueFlow, QueueFlows, QueueName, read,
};
use leveret_model::view::traffic::{FlowView, Object, RouteView, Target};
use leveret_model::{ChannelKey, Exchange, QueueId, QueueMeta, Topology};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The most entries that one node contributes to a list; it keeps the busiest.
const ENTRIES_MAX: usize = 1000;

/// How long the request for a queue waits for the flows of its peers.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns only the flows of a queue. Its leader asks its peers with this route.
pub(in crate::api) async fn queue_only(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let Request { app, caller, head, .. } = &request;
    let queue = lookup::queue(app, caller, &vhost, &name)?;
    let mut peers = app.gather(caller, head).await;
    let flows = merge_queue(app, caller, &queue, &mut peers);
    Ok(peers.mark_missing(reply(flows)?))
}

/// Returns the flows for a `request` for a single queue, unless its columns leave them out.
pub(in crate::api) async fn of_queue(
    app: &App,
    caller: &Caller,
    (head, query): (&RequestHead, &ListQuery),
    queue: &QueueMeta,
) -> QueueFlows {
    let is_wanted = query.selects("incoming") || query.selects("deliveries");
    if !is_wanted || !app.admin.supports(Feature::Traffic) {
        return QueueFlows::default();
    }
    let path = head.path().replacen("/api", "/api/leveret", 1);
    let head = head.for_path(&format!("{path}/flows"));
    let peers = tokio::time::timeout(PEERS_TIMEOUT, app.gather(caller, &head)).await;
    merge_queue(app, caller, queue, &mut peers.unwrap_or_default())
}

fn merge_queue(
    app: &App,
    caller: &Caller,
    queue: &QueueMeta,
    peers: &mut PeerResults,
) -> QueueFlows {
    let target = queue_target(queue);
    let mut incoming = Routes::default();
    for route in routes(app, &target) {
        incoming.add(route.exchange.to_string(), route.n_messages, route.rate);
    }
    let mut deliveries = channels(app, caller, &target);
    for part in peers.take_values().map(|it| read::<QueueFlows>(&it)) {
        part.incoming.into_iter().for_each(|it| incoming.add_stats(it.exchange.name, &it.stats));
        deliveries.extend(part.deliveries);
    }
    let to_api = |(name, stats)| ExchangeFlow {
        exchange: ExchangeName { name, vhost: queue.vhost.to_string() },
        stats,
    };
    QueueFlows { incoming: incoming.into_stats().map(to_api).collect(), deliveries }
}

/// Returns `incoming` and `outgoing` of an exchange. `peers` has that exchange from each peer.
pub(in crate::api) fn of_exchange(
    app: &App,
    caller: &Caller,
    exchange: &Exchange,
    peers: &PeerResults,
) -> (Vec<ChannelFlow>, Vec<QueueFlow>) {
    let target = exchange_target(exchange);
    let mut incoming = channels(app, caller, &target);
    let mut outgoing = Routes::default();
    let routes = routes(app, &target);
    app.read(|topology| {
        for route in routes {
            if let Some(queue) = queue_name(topology, route.queue) {
                outgoing.add(queue.name, route.n_messages, route.rate);
            }
        }
    });
    for part in peers.parts.iter().filter_map(|part| serde_json::from_slice(part).ok()) {
        let part: api::Exchange = read(&part);
        incoming.extend(part.incoming.into_iter().flatten());
        for flow in part.outgoing.into_iter().flatten() {
            outgoing.add_stats(flow.queue.name, &flow.stats);
        }
    }
    let to_api = |(name, stats)| QueueFlow {
        queue: QueueName { name, vhost: exchange.vhost.to_string() },
        stats,
    };
    (incoming, outgoing.into_stats().map(to_api).collect())
}

/// Returns `publishes` and `deliveries` of a channel of this node.
pub(in crate::api) fn of_channel(
    app: &App,
    vhost: &Arc<str>,
    channel: ChannelKey,
) -> (Vec<ExchangeFlow>, Vec<QueueFlow>) {
    let flows = app.admin.flows_on(channel, app.admin.now());
    let mut publishes = Vec::new();
    let mut deliveries = Vec::new();
    app.read(|topology| {
        for flow in &flows {
            let stats = stats::of_flow(flow);
            match &flow.object {
                Object::Exchange(name) => {
                    publishes.extend(topology.exchange(vhost, name).map(|_| {
                        let exchange =
                            ExchangeName { name: name.to_string(), vhost: vhost.to_string() };
                        ExchangeFlow { exchange, stats }
                    }))
                }
                Object::Queue(id) => {
                    deliveries
                        .extend(queue_name(topology, *id).map(|queue| QueueFlow { queue, stats }));
                }
            }
        }
    });
    (publishes, deliveries)
}

fn queue_name(topology: &Topology, id: QueueId) -> Option<QueueName> {
    let queue = topology.queue_by_id(id)?;
    Some(QueueName { name: queue.name.to_string(), vhost: queue.vhost.to_string() })
}

/// Returns this node's busiest routes into or out of `target`.
fn routes(app: &App, target: &Target) -> Vec<RouteView> {
    let mut routes = app.admin.routes(target, app.admin.now());
    sort::by(&mut routes, |a, b| b.rate.total_cmp(&a.rate).then(b.n_messages.cmp(&a.n_messages)));
    routes.truncate(ENTRIES_MAX);
    routes
}

/// Returns this node's busiest channels that use `target` and that the caller may see.
fn channels(app: &App, caller: &Caller, target: &Target) -> Vec<ChannelFlow> {
    let mut flows = app.admin.flows_of(target, app.admin.now());
    flows.retain(|flow| may_see(caller, &flow.user));
    let moved = |stats: &leveret_model::view::MessageStats| {
        stats.publish + stats.deliver + stats.deliver_no_ack + stats.get + stats.get_no_ack
    };
    let recent = |flow: &FlowView| moved(&flow.stats).saturating_sub(moved(&flow.earlier));
    sort::by_key(&mut flows, |flow| {
        (std::cmp::Reverse(recent(flow) * 1000 / flow.window_ms), flow.channel)
    });
    flows.iter().take(ENTRIES_MAX).map(|flow| channel_to_api(app, flow)).collect()
}

fn channel_to_api(app: &App, flow: &FlowView) -> ChannelFlow {
    let connection = format!("{} -> {}", flow.peer, flow.local);
    let number = flow.channel.number;
    let (peer_host, peer_port) = host_and_port(&flow.peer);
    let is_session = sessions::container_id(app, flow.channel.connection).is_some();
    let channel_details = ChannelDetails {
        name: (!is_session).then(|| format!("{connection} ({number})")),
        number: sessions::channel_number(app, flow.channel.connection, number),
        node: Some(app.admin.node_name().to_owned()),
        connection_name: Some(connection),
        peer_host: Some(peer_host),
        peer_port: Some(peer_port),
        user: flow.user.to_string(),
        user_provided_name: flow.user_provided_name.clone(),
        leveret_number: None,
    };
    ChannelFlow { channel_details, stats: stats::of_flow(flow) }
}

/// The messages and rates of routes, by the name of their other end, summed over the nodes.
#[derive(Default)]
struct Routes(BTreeMap<String, (u64, f64)>);

impl Routes {
    fn add(&mut self, name: String, n_messages: u64, rate: f64) {
        let sum = self.0.entry(name).or_default();
        *sum = (sum.0 + n_messages, sum.1 + rate);
    }

    fn add_stats(&mut self, name: String, stats: &MessageStats) {
        let rate = stats.publish_details.as_ref().map_or(0.0, |details| details.rate);
        self.add(name, stats.publish.unwrap_or_default(), rate);
    }

    fn into_stats(self) -> impl Iterator<Item = (String, MessageStats)> {
        self.0.into_iter().map(|(name, (n_messages, rate))| {
            let publish_details = Some(Details { rate, ..Details::default() });
            let publish = Some(n_messages);
            (name, MessageStats { publish, publish_details, ..MessageStats::default() })
        })
    }
}
