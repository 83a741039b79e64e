//! [`TrafficView`]: reads the publisher table, the tails and the connections' snapshots.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use leveret_engine::command::Destination;
use leveret_engine::topology::Vhost;
use leveret_engine::view::MessageStats;
use leveret_engine::view::traffic::{
    FlowView, Object, PublisherView, RouteView, Source, TailPage, TailPosition, Target,
    TooManyTails,
};
use leveret_engine::{ChannelKey, QueueId, Timestamp};
use leveret_frontend::{ChannelInfo, FlowsInfo};

use crate::state::{ConnectionHandle, NodeState};
use crate::stats::{Counted, Sender, Stats, TailSelector};

/// The traffic that enters through this node, as the management API reads it.
#[doc(hidden)]
pub struct TrafficView {
    state: Arc<NodeState>,
    stats: Arc<Stats>,
}

impl TrafficView {
    pub(super) fn new(state: &Arc<NodeState>, stats: &Arc<Stats>) -> Self {
        Self { state: Arc::clone(state), stats: Arc::clone(stats) }
    }

    /// Starts or prolongs the tail of a queue or exchange, and returns the messages from `from` on
    /// that `selector` admits.
    ///
    /// # Errors
    /// The vhost or the node has no room for another tail.
    pub fn tail(
        &self,
        target: &Target,
        selector: Option<TailSelector>,
        from: Option<TailPosition>,
        now: Timestamp,
    ) -> Result<TailPage, TooManyTails> {
        let new_id = self.state.random_seed();
        let (page, is_new) = self.stats.tails().poll(target, selector, from, new_id, now)?;
        if let (true, Object::Exchange(name)) = (is_new, &target.object) {
            // A cached route would bypass the tail. No route through it is cached from now on.
            self.state.topology().write().invalidate_routes(&target.vhost, name);
        }
        Ok(page)
    }

    /// Returns one row for each publisher and exchange from which messages reach `exchange`.
    ///
    /// Channels do not count the exchanges along a route. A message that was published upstream is
    /// taken to have passed `exchange` if it reached a queue behind it.
    fn rows_of_exchange(&self, vhost: &str, exchange: &Arc<str>, now: Timestamp) -> Vec<Counted> {
        let around = self.state.topology().read().vhost(vhost).map(|it| surroundings(it, exchange));
        let (upstream, downstream) = around.unwrap_or_default();
        let wanted = |from: Option<&str>, queue: Option<QueueId>| match (from, queue) {
            (Some(from), None) => from == &**exchange || upstream.contains(from),
            (Some(from), Some(queue)) => upstream.contains(from) && downstream.contains(&queue),
            (None, _) => false,
        };
        let rows = self.stats.publishers().select(vhost, wanted, now);
        let (mut published, routed): (Vec<_>, _) =
            rows.into_iter().partition(|it| it.queue.is_none());
        let key = |row: &Counted| (row.origin.source.clone(), row.origin.exchange.clone());
        let mut passed = HashMap::<_, (u64, f64)>::new();
        for row in &routed {
            let sum = passed.entry(key(row)).or_default();
            *sum = (sum.0 + row.n_messages, sum.1 + row.rate);
        }
        published.retain_mut(|row| match passed.get(&key(row)) {
            Some((n, rate)) => {
                (row.n_messages, row.rate) = (row.n_messages.min(*n), row.rate.min(*rate));
                true
            }
            None => row.origin.exchange.as_ref() == Some(exchange),
        });
        published
    }

    /// Adds the names of their open connections to the publishers of `target`.
    fn add_connections(&self, target: &Target, publishers: &mut BTreeMap<Source, PublisherView>) {
        for handle in self.connections_in(&target.vhost) {
            let Some(details) = handle.details() else { continue };
            let mut flows = details.channels.iter().map(|channel| &channel.flows);
            if flows.clone().all(|flows| flows.exchanges.is_empty()) {
                continue;
            }
            let source = Sender::of(&details.connection).source.into_owned();
            let Some(publisher) = publishers.get_mut(&source) else { continue };
            let publishes = flows.any(|flows| match target.object {
                Object::Queue(queue) => flows.routed.iter().any(|it| it.1 == queue),
                Object::Exchange(_) => {
                    flows.exchanges.iter().any(|it| publisher.exchanges.contains(&it.0))
                }
            });
            if publishes {
                let name = format!("{} -> {}", details.connection.peer, handle.endpoints.local);
                publisher.connections.push(name);
            }
        }
    }

    fn connections_in(&self, vhost: &str) -> Vec<Arc<ConnectionHandle>> {
        let mut handles = self.state.connections().all();
        handles.retain(|handle| handle.opened_vhost() == vhost);
        handles
    }

    /// Returns the recent publishers of a queue or exchange, in no particular order.
    pub fn publishers(&self, target: &Target, now: Timestamp) -> Vec<PublisherView> {
        let rows = match &target.object {
            Object::Queue(id) => {
                self.stats.publishers().select(&target.vhost, |_, queue| queue == Some(*id), now)
            }
            Object::Exchange(name) => self.rows_of_exchange(&target.vhost, name, now),
        };
        let mut publishers = BTreeMap::new();
        for Counted { origin, n_messages, n_channels, last_seen, rate, .. } in rows {
            let sum = publishers.entry(origin.source.clone()).or_insert_with(|| PublisherView {
                source: origin.source.clone(),
                host: Arc::clone(&origin.host),
                exchanges: Vec::new(),
                rate: 0.0,
                n_messages: 0,
                n_channels: 0,
                last_seen,
                connections: Vec::new(),
            });
            sum.exchanges.extend(origin.exchange.clone());
            sum.rate += rate;
            sum.n_messages += n_messages;
            // One channel may be in the rows of several exchanges.
            sum.n_channels = sum.n_channels.max(n_channels);
            sum.last_seen = sum.last_seen.max(last_seen);
        }
        self.add_connections(target, &mut publishers);
        publishers.into_values().collect()
    }

    /// Returns the routes into a queue or out of an exchange that clients' messages have taken.
    pub fn routes(&self, target: &Target, now: Timestamp) -> Vec<RouteView> {
        let wanted = |from: Option<&str>, queue: Option<QueueId>| match &target.object {
            Object::Queue(id) => queue == Some(*id),
            Object::Exchange(name) => from == Some(&**name),
        };
        let mut rates = HashMap::<_, f64>::new();
        for row in self.stats.publishers().select(&target.vhost, wanted, now) {
            if let (Some(exchange), Some(queue)) = (&row.origin.exchange, row.queue)
                && row.origin.source.kind.is_user()
            {
                *rates.entry((Arc::clone(exchange), queue)).or_default() += row.current_rate;
            }
        }
        let routes = self.stats.exchanges().routes(target).into_iter();
        let routes = routes.map(|(exchange, queue, n_messages)| {
            let rate = rates.get(&(Arc::clone(&exchange), queue)).copied().unwrap_or_default();
            RouteView { exchange, queue, n_messages, rate }
        });
        routes.collect()
    }

    /// Returns the counters of the open channels that publish to an exchange or consume a queue.
    pub fn flows_of(&self, target: &Target, now: Timestamp) -> Vec<FlowView> {
        let select = |channel: &ChannelInfo| match counters(&channel.flows, &target.object) {
            Some(_) => vec![target.object.clone()],
            None => Vec::new(),
        };
        let handles = self.connections_in(&target.vhost);
        handles.iter().flat_map(|handle| flows(handle, select, now)).collect()
    }

    /// Returns the counters of a channel, per exchange and queue.
    pub fn flows_on(&self, key: ChannelKey, now: Timestamp) -> Vec<FlowView> {
        let select = |channel: &ChannelInfo| {
            if channel.key != key {
                return Vec::new();
            }
            let FlowsInfo { exchanges, queues, .. } = &channel.flows;
            let exchanges = exchanges.iter().map(|it| Object::Exchange(Arc::clone(&it.0)));
            exchanges.chain(queues.iter().map(|it| Object::Queue(it.0))).collect()
        };
        let handle = self.state.connections().get(key.connection);
        handle.map(|handle| flows(&handle, select, now)).unwrap_or_default()
    }

    /// Forgets old publishers and ends the tails that are no longer polled. Call it every few
    /// seconds.
    pub fn sweep(&self, now: Timestamp) {
        self.stats.tails().sweep(now);
        self.stats.publishers().sweep(&self.state.topology().read(), now);
    }
}

/// Returns the flows of a connection's channels to and from the objects that `select` names.
fn flows(
    handle: &ConnectionHandle,
    select: impl Fn(&ChannelInfo) -> Vec<Object>,
    now: Timestamp,
) -> Vec<FlowView> {
    let mut all = Vec::new();
    handle.with_window(now, |details, window| {
        for channel in &details.channels {
            for object in select(channel) {
                let stats = counters(&channel.flows, &object).unwrap_or_default();
                let earlier = window.earlier(channel).and_then(|flows| counters(flows, &object));
                all.push(FlowView {
                    channel: channel.key,
                    peer: Arc::clone(&details.connection.peer),
                    local: Arc::clone(&handle.endpoints.local),
                    user: Arc::clone(&details.connection.user),
                    user_provided_name: details.connection.user_provided_name.clone(),
                    object,
                    stats,
                    earlier: earlier.unwrap_or_default(),
                    window_ms: window.ms,
                });
            }
        }
    });
    all
}

fn counters(flows: &FlowsInfo, object: &Object) -> Option<MessageStats> {
    match object {
        Object::Queue(id) => flows.queues.iter().find(|it| it.0 == *id).map(|it| it.1),
        Object::Exchange(name) => flows.exchanges.iter().find(|it| it.0 == *name).map(|it| it.1),
    }
}

/// Returns the other exchanges that lead to `exchange` by bindings or as alternate exchanges and,
/// if there are any, the queues to which it leads.
fn surroundings(vhost: &Vhost, exchange: &Arc<str>) -> (HashSet<Arc<str>>, HashSet<QueueId>) {
    let with_alternate: Vec<_> = vhost.exchanges().filter(|it| it.alternate.is_some()).collect();
    let mut upstream = reachable(exchange, |name, next| {
        next.extend(vhost.bindings_to_exchange(name).map(|it| Arc::clone(&it.source)));
        let primaries = with_alternate.iter().filter(|it| it.alternate.as_deref() == Some(name));
        next.extend(primaries.map(|it| Arc::clone(&it.name)));
    });
    upstream.remove(exchange);
    let mut queues = HashSet::new();
    if !upstream.is_empty() {
        reachable(exchange, |name, next| {
            next.extend(vhost.exchange(name).and_then(|it| it.alternate.clone()));
            for binding in vhost.bindings_from(name) {
                match &binding.destination {
                    Destination::Exchange(name) => next.push(Arc::clone(name)),
                    Destination::Queue(name) => queues.extend(vhost.queue(name).map(|it| it.id)),
                }
            }
        });
    }
    (upstream, queues)
}

/// Returns `start` and the exchanges that `step` adds to its list, directly or not.
fn reachable(
    start: &Arc<str>,
    mut step: impl FnMut(&str, &mut Vec<Arc<str>>),
) -> HashSet<Arc<str>> {
    let mut found = HashSet::new();
    let mut next = vec![Arc::clone(start)];
    while let Some(name) = next.pop() {
        if found.insert(Arc::clone(&name)) {
            step(&name, &mut next);
        }
    }
    found
}
