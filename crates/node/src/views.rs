//! The node as operators see it. Each view is copied from the live state on request.

mod admin;
mod browser;
mod changes;
mod holders;
mod name;
mod replicas;
mod sessions;
mod streams;
mod traffic;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use leveret_engine::auth::LoginCounts;
use leveret_engine::counter::Counter;
use leveret_engine::drops::DropTotal;
use leveret_engine::queue::membership::MEMBER_ARGUMENT;
use leveret_engine::timeline::Inbox;
use leveret_engine::view::{
    AMQP_0_9_1, Backlogs, ChannelFlows, ChannelView, ConnectionView, ConsumerView,
    DelayedMessageView, Distribution, ExchangeTotals, MessageStats, MessageSummary, ProtocolLogins,
    ProtocolTotals, QueueFlow, QueueMetrics, ReplicaLogView, RoutedTotals, Totals, VhostTotals,
    without_transport,
};
use leveret_engine::{
    ConnectionId, DeathCount, QueueId, QueueResidence, Stage, Timestamp, Topology,
};
use leveret_frontend::{ChannelInfo, FlowsInfo, MessageCounters};

use crate::auth::Authenticator;
use crate::state::{
    ConnectionHandle, DeliveredByKind, NodeState, Peers, QueueCell, add_delivered, is_state_stream,
};
use crate::stats::{Counters, Stats};

pub(crate) use self::admin::QueueAdmin;
pub use self::admin::{Peeked, PeekedPage, admin_message};
pub use self::browser::QueueBrowser;
pub use self::changes::QueueChanges;
pub use self::holders::UnackedDeliveries;
pub(crate) use self::name::{NamedConfig, cluster_name};
pub use self::sessions::Amqp10Sessions;
pub use self::streams::StreamAdmin;
pub use self::traffic::TrafficView;

/// The node as the management API reads it.
#[doc(hidden)]
pub struct NodeViews {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    auth: Arc<Authenticator>,
    traffic: TrafficView,
}

impl NodeViews {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        auth: &Arc<Authenticator>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            auth: Arc::clone(auth),
            traffic: TrafficView::new(state, stats),
        })
    }

    /// Returns the sessions of AMQP 1.0, which are opened like channels but not listed as such.
    fn n_sessions(&self) -> u64 {
        let handles = self.state.connections().all();
        let all = handles.iter().filter_map(|handle| handle.details());
        all.filter(|it| it.container_id.is_some()).map(|it| it.connection.channels as u64).sum()
    }

    /// Returns the deliveries and the consumers of [`Self::totals`] by protocol.
    fn deliveries_by_protocol(
        &self,
    ) -> (BTreeMap<&'static str, DeliveredByKind>, HashMap<&'static str, u64>) {
        let (cells, deleted) = self.state.queues().all_and_deleted();
        let mut delivered = deleted.delivered;
        let mut connections = Vec::new();
        let mut consumers = HashMap::new();
        deleted.closing.values().for_each(|cell| add_delivered(&mut delivered, &cell.queue.lock()));
        for cell in cells {
            let is_led = self.peers.leads(cell.id);
            let queue = cell.queue.lock();
            add_delivered(&mut delivered, &queue);
            if is_led && !is_state_stream(&queue) {
                for spec in queue.consumers().map(|consumer| consumer.spec) {
                    if self.peers.is_foreign(spec.id.0) {
                        let protocol = self.stats.deliveries().remote_protocol(spec);
                        *consumers.entry(protocol.unwrap_or(AMQP_0_9_1)).or_default() += 1;
                    } else {
                        connections.push(spec.channel.connection);
                    }
                }
            }
        }
        for id in connections {
            let protocol = self.state.connections().with(id, ConnectionHandle::other_protocol);
            *consumers.entry(protocol.flatten().unwrap_or(AMQP_0_9_1)).or_default() += 1;
        }
        (self.stats.deliveries().divide(&delivered), consumers)
    }

    /// Returns the metrics of a queue, or `None` if it does not exist or this node does not lead
    /// it.
    pub fn queue_metrics(&self, id: QueueId) -> Option<QueueMetrics> {
        let cell = led_queue(&self.state, id)?;
        let queue = cell.queue.lock();
        let single = queue.settings().single_active_consumer;
        let tag = |wanted: bool, exclusive: bool| {
            queue
                .consumers()
                .find(|consumer| {
                    wanted && (if exclusive { consumer.spec.exclusive } else { consumer.active })
                })
                .map(|consumer| Arc::clone(&consumer.spec.tag))
        };
        Some(QueueMetrics {
            counts: queue.counts(),
            stats: *queue.stats(),
            memory: queue.memory() as u64,
            oldest_ready: queue.log().oldest_ready(),
            delivers_at_once: queue.has_ready_consumer(),
            exclusive_consumer: tag(true, true),
            single_active_consumer: tag(single, false),
        })
    }

    /// Returns up to `n` messages from the backing queue of a delayed message exchange, earliest
    /// due first.
    pub fn delayed_messages(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView> {
        let Some(cell) = self.state.queues().get(id) else { return Vec::new() };
        let queue = cell.queue.lock();
        let shown =
            queue.log().delayed().take(n).map(|(position, due, record)| DelayedMessageView {
                id: position.0,
                due,
                message: record.map(|record| MessageSummary {
                    routing_key: String::from_utf8_lossy(record.routing_key()).into_owned(),
                    properties: record.properties().to_vec(),
                    body_bytes: record.body_len() as u64,
                }),
            });
        shown.collect()
    }

    /// Returns how many of a queue's delayed messages are deferred.
    pub fn n_deferred(&self, id: QueueId) -> u64 {
        self.state.queues().get(id).map_or(0, |cell| cell.queue.lock().log().n_deferred())
    }

    /// Returns when a queue was last received from, peeked at or declared.
    pub fn unused_since(&self, id: QueueId) -> Option<Timestamp> {
        self.state.queues().get(id).and_then(|cell| cell.queue.lock().unused_since())
    }

    /// Returns the login counters per protocol, since startup or the last reset.
    pub(crate) fn login_counts(&self) -> Vec<LoginCounts> {
        self.auth.login_counts()
    }

    /// Returns where a queue's messages reside, or `None` if it does not exist or this node does
    /// not lead it.
    pub fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        Some(self.state.queues().get(id)?.queue.lock().log().residence())
    }

    /// Returns this node's client connections, in no particular order.
    pub fn connections(&self) -> Vec<ConnectionView> {
        self.state.connections().all().iter().filter_map(|handle| connection_view(handle)).collect()
    }

    /// Returns this node's channels, in no particular order.
    pub fn channels(&self) -> Vec<ChannelView> {
        let handles = self.state.connections().all();
        let all: Vec<_> = handles.iter().filter_map(|handle| handle.details()).collect();
        // Reserve once: memory freed by repeated growth would stay resident for a while.
        let mut channels = Vec::with_capacity(all.iter().map(|it| it.channels.len()).sum());
        channels.extend(all.iter().flat_map(|details| details.listed_channels()).map(channel_view));
        channels
    }

    /// Returns the consumers of this node's queues, in no particular order.
    pub fn consumers(&self) -> Vec<ConsumerView> {
        let mut consumers = Vec::new();
        let default_timeout = self.state.consumer_timeout_ms();
        for cell in self.state.queues().all() {
            let queue = cell.queue.lock();
            let timeout_ms = queue.settings().consumer_timeout.or(default_timeout);
            consumers.extend(queue.consumers().map(|consumer| ConsumerView {
                id: consumer.spec.id,
                channel: consumer.spec.channel,
                queue: cell.id,
                vhost: Arc::clone(queue.vhost()),
                queue_name: Arc::clone(queue.name()),
                tag: Arc::clone(&consumer.spec.tag),
                no_ack: consumer.spec.no_ack,
                exclusive: consumer.spec.exclusive,
                active: consumer.active,
                alone: queue.settings().single_active_consumer || consumer.spec.is_group_member(),
                prefetch: consumer.spec.prefetch,
                unacked: consumer.unacked,
                timeout_ms,
                arguments: {
                    // These markers are not the client's.
                    let mut own = consumer.spec.arguments.clone();
                    own.remove(leveret_engine::CREDIT_ARGUMENT);
                    own.remove(MEMBER_ARGUMENT);
                    own.remove(crate::state::PROTOCOL_ARGUMENT);
                    own
                },
                user: Arc::clone(&consumer.spec.user),
            }));
        }
        consumers
    }

    /// Returns this node's counters and totals.
    pub fn totals(&self) -> Totals {
        let counters = self.stats.connections().connection_counters();
        let (cells, deleted) = self.state.queues().all_and_deleted();
        let n_open = counters.channels_opened.saturating_sub(counters.channels_closed);
        let mut totals = Totals {
            connections: self.state.connections().len() as u64,
            connections_opened: self.state.ids().n_connections_opened(),
            connections_closed: counters.connections_closed,
            channels: n_open.saturating_sub(self.n_sessions()),
            channels_opened: counters.channels_opened,
            channels_closed: counters.channels_closed,
            received_bytes: counters.bytes_received,
            sent_bytes: counters.sent.bytes,
            received_frames: counters.frames_received,
            sent_packets: counters.sent.packets,
            messages: message_stats(&counters.messages),
            routed: counters.routed,
            delivered: deleted.delivered,
            replies: counters.replies,
            published_bytes: counters.messages.publish_bytes,
            published_sizes: counters.messages.publish_sizes,
            ..Totals::default()
        };
        self.state.queues().churn().add_to(&mut totals);
        for cell in deleted.closing.values() {
            add_delivered(&mut totals.delivered, &cell.queue.lock());
        }
        for cell in cells {
            let (counts, oldest, is_internal) = {
                let queue = cell.queue.lock();
                add_delivered(&mut totals.delivered, &queue);
                (queue.counts(), queue.log().oldest_ready(), is_state_stream(&queue))
            };
            if !self.peers.leads(cell.id) {
                continue;
            }
            totals.queues += 1;
            if is_internal {
                continue;
            }
            totals.oldest_ready = totals.oldest_ready.into_iter().chain(oldest).min();
            totals.consumers += u64::from(counts.consumers);
            totals.ready += counts.ready;
            totals.unacked += counts.unacked;
            totals.ready_bytes += counts.ready_bytes;
            totals.unacked_bytes += counts.unacked_bytes;
        }
        totals
    }

    /// Returns the latency distribution of a stage, in seconds.
    pub fn stage_times(&self, stage: Stage) -> Distribution {
        self.stats.stages().distribution(stage)
    }

    /// Returns the counters of each exchange that was published to on this node, in no particular
    /// order.
    pub fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        self.stats.exchanges().forget_queues(&self.state.topology().read());
        self.stats.exchanges().totals()
    }

    /// Returns the messages that this node's clients routed to existing queues, per exchange and
    /// queue, in no particular order.
    pub fn routed(&self) -> Vec<RoutedTotals> {
        self.stats.exchanges().routed(&self.state.topology().read())
    }

    /// Returns each channel's counters per exchange and queue, in no particular order.
    pub fn channel_flows(&self) -> Vec<ChannelFlows> {
        let all_details =
            self.state.connections().all().into_iter().filter_map(|handle| handle.details());
        let all_details: Vec<_> = all_details.collect();
        let topology = self.state.topology().read();
        let channels = all_details.iter().flat_map(|details| {
            let vhost = &details.connection.vhost;
            details.listed_channels().map(|channel| flows(channel, vhost, &topology))
        });
        channels.collect()
    }

    /// Returns the publishers, flows and tails.
    pub fn traffic(&self) -> &TrafficView {
        &self.traffic
    }

    /// Returns the dead-letter counters of the queues that this node leads, by queue type, reason
    /// and strategy, including confirmed dead letters where the strategy waits for confirms.
    pub fn deaths(&self) -> Vec<DeathCount> {
        self.stats.deaths().all()
    }

    /// Returns the total of one of this node's event counters.
    pub fn counter(&self, counter: Counter) -> u64 {
        self.state.counters().get(counter)
    }

    /// Returns the number of messages that this node has permanently dropped, for every cause.
    pub fn drops(&self) -> Vec<DropTotal> {
        self.stats.drops().totals()
    }

    /// Returns the counters of each vhost that has had clients.
    pub fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        let by_vhost = self.stats.connections().vhost_counters().into_iter();
        let show = |counters: Counters| VhostTotals {
            received_bytes: counters.bytes_received,
            sent_bytes: counters.sent.bytes,
            messages: message_stats(&counters.messages),
        };
        by_vhost.map(|(vhost, counters)| (vhost, show(counters))).collect()
    }

    /// Returns the inbox of the timeline.
    pub fn timeline(&self) -> Arc<Inbox> {
        Arc::clone(self.state.timeline())
    }

    /// Returns the log of this node's replica of a queue, or `None` if it has none.
    pub fn replica_log(&self, id: QueueId, now: Timestamp) -> Option<ReplicaLogView> {
        let cell = self.state.queues().get(id)?;
        if cell.replica.is_present() {
            return replicas::replicated_log(&cell, now);
        }
        self.peers.leads(id).then(|| replicas::unreplicated_log(&cell, self.peers.epoch_of(id)))?
    }

    /// Returns the state of a queue's limits and consumers, or `None` if it does not exist or this
    /// node does not lead it.
    pub fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        Some(led_queue(&self.state, id)?.queue.lock().flow())
    }

    /// Returns the data that waits for this node's disk and for its peers.
    pub fn backlogs(&self) -> Backlogs {
        let waiting = self.peers.send_queues().waiting_bytes().into_iter();
        let waiting = waiting.filter(|(node, _)| self.peers.is_reachable(*node));
        Backlogs {
            journal_bytes: self.state.journal().waiting_bytes() as u64,
            is_throttling: self.state.journal().is_congested(),
            link_bytes: waiting.map(|(node, bytes)| (node.0, bytes as u64)).collect(),
        }
    }

    /// Returns the distribution of the time from a publish to its confirm, in seconds.
    pub fn confirm_times(&self) -> Distribution {
        self.stats.stages().confirm_distribution()
    }

    /// Returns the name of a connection's protocol, or `None` if the connection has ended.
    pub fn protocol_of(&self, id: ConnectionId) -> Option<&'static str> {
        self.state.connections().with(id, ConnectionHandle::protocol)
    }

    /// Returns the login counters of AMQP 0-9-1, of HTTP and of each other protocol that has had a
    /// login.
    pub fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        self.auth.protocol_logins()
    }

    /// Returns the totals of AMQP 0-9-1 and of each other protocol that has had a connection, by
    /// name.
    pub fn protocol_totals(&self) -> Vec<ProtocolTotals> {
        let mut publishers = HashMap::<_, u64>::new();
        for handle in self.state.connections().all() {
            let Some(details) = handle.details() else { continue };
            let channels = details.channels.iter();
            *publishers.entry(without_transport(handle.protocol())).or_default() +=
                channels.filter(|channel| channel.counters.publish > 0).count() as u64;
        }
        let (delivered, consumers) = self.deliveries_by_protocol();
        let mut all = self.stats.connections().protocol_counters();
        // The clients of other nodes may have protocols that none has used here.
        for name in delivered.keys().chain(consumers.keys()) {
            all.entry(*name).or_default();
        }
        let totals = all.into_iter().map(|(name, counters)| ProtocolTotals {
            name,
            publishers: publishers.get(name).copied().unwrap_or(0),
            consumers: consumers.get(name).copied().unwrap_or(0),
            delivered: delivered.get(name).copied().unwrap_or_default(),
            messages: message_stats(&counters),
            published_bytes: counters.publish_bytes,
            published_sizes: counters.publish_sizes,
        });
        totals.collect()
    }
}

/// Returns a queue if this node leads it.
fn led_queue(state: &NodeState, id: QueueId) -> Option<Arc<QueueCell>> {
    let cell = state.queues().get(id)?;
    state.peers().leads(id).then_some(cell)
}

fn connection_view(handle: &ConnectionHandle) -> Option<ConnectionView> {
    let details = handle.details()?;
    let (counters, sent) = handle.counters();
    let info = &details.connection;
    Some(ConnectionView {
        id: info.id,
        peer: Arc::clone(&info.peer),
        local: Arc::clone(&handle.endpoints.local),
        tls: handle.endpoints.tls.clone(),
        user: Arc::clone(&info.user),
        vhost: Arc::clone(&info.vhost),
        mechanism: info.mechanism,
        client_properties: info.client_properties.clone(),
        user_provided_name: info.user_provided_name.as_deref().map(Arc::from),
        state: info.state.name(),
        channels: info.channels as u32,
        channel_max: info.channel_max,
        frame_max: info.frame_max,
        heartbeat: info.heartbeat,
        connected_at: info.connected_at,
        received_bytes: counters.bytes_received,
        sent_bytes: sent.bytes,
        received_frames: counters.frames_received,
        sent_packets: sent.packets,
    })
}

fn channel_view(info: &ChannelInfo) -> ChannelView {
    ChannelView {
        key: info.key,
        consumers: info.consumers.len() as u32,
        unacked: info.unacked,
        unconfirmed: info.unconfirmed,
        uncommitted: info.uncommitted,
        uncommitted_acks: info.uncommitted_acks,
        prefetch: u32::from(info.prefetch),
        global_prefetch: info.global_prefetch,
        confirm: info.confirm,
        transactional: info.transactional,
        stats: message_stats(&info.counters),
    }
}

/// Returns a channel's counters per exchange and queue, omitting deleted ones.
fn flows(channel: &ChannelInfo, vhost: &Arc<str>, topology: &Topology) -> ChannelFlows {
    let FlowsInfo { exchanges, queues, routed } = &channel.flows;
    let exchange = |name: &Arc<str>| topology.exchange(vhost, name).map(|_| Arc::clone(name));
    let queue = |id: QueueId| topology.queue_by_id(id).map(|queue| Arc::clone(&queue.name));
    let routed = routed.iter().filter_map(|(through, into, messages)| {
        let exchange = exchange(through)?;
        let queue = queue(*into)?;
        Some(RoutedTotals { vhost: Arc::clone(vhost), exchange, queue, messages: *messages })
    });
    ChannelFlows {
        key: channel.key,
        vhost: Arc::clone(vhost),
        exchanges: exchanges.iter().filter_map(|(name, n)| Some((exchange(name)?, *n))).collect(),
        queues: queues.iter().filter_map(|(id, n)| Some((queue(*id)?, *n))).collect(),
        routed: routed.collect(),
    }
}

fn message_stats(counters: &MessageCounters) -> MessageStats {
    MessageStats {
        publish: counters.publish,
        confirm: counters.confirm,
        return_unroutable: counters.return_unroutable,
        drop_unroutable: counters.drop_unroutable,
        deliver: counters.deliver,
        deliver_no_ack: counters.deliver_no_ack,
        redeliver: counters.redeliver,
        get: counters.get,
        get_no_ack: counters.get_no_ack,
        get_empty: counters.get_empty,
        ack: counters.ack,
    }
}
