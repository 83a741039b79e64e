//! Publishes events on the event exchange. While nothing is bound to that exchange, an event costs
//! one atomic load.

mod cluster;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use leveret_cluster::ids::NodeId;
use leveret_engine::command::Change;
use leveret_engine::event::clients::{ClientInfo, ConsumerInfo};
use leveret_engine::event::{EVENT_EXCHANGE, EVENT_VHOST, Event, EventMessage};
use leveret_engine::timeline::Note;
use leveret_engine::{ConsumerSpec, HandOver, QueueId, QueueMeta, Timestamp, Topology};
use leveret_frontend::ConnectionEnd;

use crate::state::{ConnectionDetails, ConnectionHandle, NodeState, Peers, Turn, node_of_id};

pub(crate) use self::cluster::{Cause, ClusterEvents};
pub use self::cluster::{ClusterEventBatch, PendingClusterEvent};

/// Publishes event messages. The router implements it.
///
/// It is a trait, and not an entry of the work list, because an event must reach the bindings that
/// exist when it happens, and in the order in which events happen.
pub(crate) trait EventSink: Send + Sync {
    /// Routes `message` in `vhost`. It is dropped for a queue that cannot keep up.
    fn publish_event(&self, vhost: &str, message: &EventMessage, turn: &mut Turn<'_>);
}

/// Publishes events to the event exchange.
pub(crate) struct Events {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    /// Whether anything is bound to the event exchange. Written with the topology locked.
    listened: AtomicBool,
    sink: OnceLock<Weak<dyn EventSink>>,
}

impl Events {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            listened: AtomicBool::default(),
            sink: OnceLock::default(),
        })
    }

    /// Rechecks whether the event exchange has bindings. Call it after each topology change.
    pub(crate) fn update(&self, topology: &Topology) {
        let vhost = topology.vhost(EVENT_VHOST);
        let bound = vhost.is_some_and(|vhost| vhost.bindings_from(EVENT_EXCHANGE).next().is_some());
        self.listened.store(bound, Ordering::Relaxed);
    }

    /// Returns whether anything is bound to the event exchange.
    #[inline]
    pub(crate) fn is_listened(&self) -> bool {
        self.listened.load(Ordering::Relaxed)
    }

    fn publish_message(&self, vhost: &str, message: Option<EventMessage>, turn: &mut Turn<'_>) {
        if let Some((message, sink)) = message.zip(self.sink.get().and_then(Weak::upgrade)) {
            sink.publish_event(vhost, &message, turn);
        }
    }

    /// Publishes an event on the event exchange.
    pub(crate) fn publish_event(&self, event: Event, turn: &mut Turn<'_>) {
        let message = event.into_message(turn.now);
        self.publish_message(EVENT_VHOST, message, turn);
    }

    /// Publishes an event about a client, if the event exchange has bindings.
    pub(crate) fn publish_client_event(
        &self,
        handle: &ConnectionHandle,
        turn: &mut Turn<'_>,
        event: impl FnOnce(&ClientInfo<'_>) -> Event,
    ) {
        if self.is_listened()
            && let Some(details) = handle.details()
        {
            self.publish_event(event(&self.client_info(&details, handle)), turn);
        }
    }

    /// Reports that a client cancelled a consumer. The client's node reports this, not the queue's
    /// leader.
    pub(crate) fn consumer_cancelled(
        &self,
        handle: &ConnectionHandle,
        (queue, spec): (QueueId, &ConsumerSpec),
        hand_over: HandOver,
        turn: &mut Turn<'_>,
    ) {
        if let Some(queue) = self.queue_if_listened(queue) {
            self.publish_client_event(handle, turn, |client| {
                client.cancelled(&queue.name, spec, &queue.settings, hand_over)
            });
        }
    }

    /// Notes a client's purge for the timeline.
    pub(crate) fn purged(&self, by: &ConnectionHandle, queue: QueueId, n: u64, now: Timestamp) {
        if let Some(queue) = self.state.queue_meta(queue) {
            let client = by.details();
            let note = Note::purged(n, now).about(Some(&queue.vhost), &queue.name);
            let note = note.by(client.as_ref().map(|client| &client.connection.user));
            self.state.timeline().note(note.on(Arc::clone(self.state.name())));
        }
    }

    /// Returns a queue's metadata, if the event exchange has bindings.
    pub(crate) fn queue_if_listened(&self, queue: QueueId) -> Option<Arc<QueueMeta>> {
        if self.is_listened() { self.state.queue_meta(queue) } else { None }
    }

    /// Reports a consumer that ended because its queue, led by this node, was deleted. The
    /// channel's own event is published only if the client is connected here; otherwise its origin
    /// node publishes it.
    pub(crate) fn consumer_lost_queue(
        &self,
        (meta, spec): (&QueueMeta, &ConsumerSpec),
        by: Option<&str>,
        turn: &mut Turn<'_>,
    ) {
        let connection = spec.channel.connection;
        let queue = &meta.name;
        let node = &self.name_or_own(Some(node_of_id(connection.0)));
        let consumer = ConsumerInfo { node, vhost: &meta.vhost, queue, spec };
        if let Some(event) = consumer.queue_deleted(&meta.settings, by) {
            self.publish_event(event, turn);
        }
        if let Some(handle) = self.state.connections().get(connection) {
            self.publish_client_event(&handle, turn, |client| {
                client.cancelled_by_broker(queue, spec)
            });
        }
    }

    /// Returns the node name for the events of `changes`: the leader of a new queue, or else this
    /// node.
    pub(crate) fn node_of_events(&self, changes: &[Change]) -> Arc<str> {
        self.name_or_own(changes.iter().find_map(|change| match change {
            Change::QueueAdded(queue) => Some(self.peers.metadata().queue(queue.id)?.leader?.node),
            _ => None,
        }))
    }

    fn name_or_own(&self, node: Option<NodeId>) -> Arc<str> {
        let metadata = self.peers.metadata();
        let member = self.peers.membership().and(node).and_then(|node| metadata.node(node));
        Arc::clone(member.map_or_else(|| self.state.name(), |node| &node.name))
    }

    fn client_info<'a>(
        &'a self,
        details: &'a ConnectionDetails,
        handle: &'a ConnectionHandle,
    ) -> ClientInfo<'a> {
        let info = &details.connection;
        ClientInfo {
            id: handle.id,
            peer: &info.peer,
            local: &handle.endpoints.local,
            user: &info.user,
            vhost: &info.vhost,
            mechanism: info.mechanism,
            tls: handle.endpoints.tls.is_some(),
            properties: &info.client_properties,
            heartbeat: info.heartbeat,
            frame_max: info.frame_max,
            channel_max: info.channel_max,
            connected_at: info.connected_at,
            node: self.state.name(),
        }
    }

    /// Reports that a client has logged in and opened its vhost.
    pub(crate) fn connection_opened(
        &self,
        handle: &ConnectionHandle,
        user: &str,
        vhost: &str,
        turn: &mut Turn<'_>,
    ) {
        self.publish_client_event(handle, turn, |client| {
            ClientInfo { user, vhost, ..*client }.logged_in_over(handle.protocol())
        });
        self.publish_client_event(handle, turn, |client| {
            ClientInfo { user, vhost, ..*client }.connected_over(handle.protocol())
        });
    }

    /// Reports that a client has disconnected or that its login was refused.
    pub(crate) fn connection_ended(
        &self,
        handle: &ConnectionHandle,
        end: &ConnectionEnd,
        was_open: bool,
        turn: &mut Turn<'_>,
    ) {
        let refused = matches!(end, ConnectionEnd::LoginRefused { .. });
        if let ConnectionEnd::LoginRefused { user, reason } = end {
            self.publish_client_event(handle, turn, |client| {
                ClientInfo { user, ..*client }.login_refused_over(handle.protocol(), reason)
            });
        }
        if refused || was_open {
            self.publish_client_event(handle, turn, |client| client.disconnected());
        }
    }

    /// Sets the publisher of event messages, once, when the node is built.
    pub(crate) fn set_sink(&self, sink: Weak<dyn EventSink>) {
        let _ = self.sink.set(sink);
    }
}
