//! The interface through which the API and the metrics reach MQTT's state.

use crate::State;
use leveret_model::names::MQTT_QUEUE_PREFIX;
use leveret_model::topology::Vhost;
use leveret_model::view::session_store::{
    KeptMessage, StoreTotals, StoredSession, StoredWill, Subscription,
};
use leveret_model::view::traffic::{TailPage, TailPosition, TooManyTails};
use leveret_model::view::{BoxFuture, ConnectionView, family};
use leveret_model::{QueueMeta, Topology};
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

/// The ends of the names of a session's queues. Only RabbitMQ creates the second.
pub(crate) const QUEUE_SUFFIXES: [&str; 2] = ["qos1", "qos0"];

/// MQTT on this node. A node without an MQTT listener has no stores, but takes part in live views.
pub trait MqttView: Send + Sync {
    /// Returns whether the node has an MQTT listener.
    fn is_enabled(&self) -> bool;
    /// Returns the exchange through which MQTT messages pass.
    fn exchange(&self) -> &str;
    /// Returns this node's copy of a vhost's store. It takes the topology's lock.
    fn store(&self, vhost: &str) -> Option<Arc<dyn MqttStore>>;
    /// Returns the subscriptions that the bindings of a session's queue stand for.
    fn subscriptions(&self, vhost: &Vhost, queue: &Arc<str>) -> Vec<Subscription>;
    /// Returns whether the broker has yet to make a session's queue a quorum queue.
    fn awaits_conversion(&self, _queue: &QueueMeta, _topology: &Topology) -> bool {
        false
    }
    /// Returns the key for which a publish to a topic needs the topic permission.
    fn topic_key(&self, topic: &str) -> Vec<u8>;
    /// Returns the keys for which a subscription to a filter needs the topic permission.
    ///
    /// # Errors
    /// The reason why the filter is invalid.
    fn filter_keys(&self, filter: &str) -> Result<Vec<Vec<u8>>, String>;
    /// Polls the tail of a valid filter. Its messages have their topic as the routing key.
    ///
    /// # Errors
    /// The vhost or the node has no room for another tail.
    fn tail(
        &self,
        vhost: &str,
        filter: &str,
        from: Option<TailPosition>,
    ) -> Result<TailPage, TooManyTails>;
}

/// This node's copy of a vhost's sessions, wills and retained messages. No method locks it long.
pub trait MqttStore: Send + Sync {
    /// Returns whether this node has read the store since it started.
    fn is_loaded(&self) -> bool;
    /// Waits until the copy is current and its changes are durable, or with `false` until the store
    /// is deleted.
    fn synchronise(&self) -> BoxFuture<'_, bool>;
    /// Returns the totals, at a constant cost.
    fn totals(&self) -> StoreTotals;
    /// Returns all sessions.
    fn sessions(&self) -> Vec<StoredSession>;
    /// Returns one session.
    fn session(&self, client_id: &str) -> Option<StoredSession>;
    /// Returns the will of a client.
    fn will(&self, client_id: &str) -> Option<StoredWill>;
    /// Returns the retained message of a topic.
    fn retained(&self, topic: &str) -> Option<KeptMessage>;
    /// Visits the retained topics from `from` on that match a filter, in byte order.
    fn visit_retained(
        &self,
        filter: &str,
        from: &str,
        visit: &mut dyn FnMut(&Arc<str>) -> ControlFlow<()>,
    );
    /// Deletes retained messages, and returns how many existed.
    fn delete_retained(&self, topics: &[Arc<str>]) -> u64;
    /// Ends a session and closes its connection, on any node. Its durable queue stays.
    fn end_session(&self, client_id: &str);
}

/// Holds the view. It is part of `Samples`, because the released [`State`] cannot get a field.
/// `Samples` is unwind safe, and the view is set only once.
#[derive(Default)]
pub(crate) struct MqttSlot(AssertUnwindSafe<OnceLock<Arc<dyn MqttView>>>);

/// Makes the routers of `state` and of its clones show MQTT. Only the first call has an effect.
pub fn attach(state: &State, view: Arc<dyn MqttView>) {
    state.samples.mqtt.0.get_or_init(|| view);
}

pub(crate) fn view(state: &State) -> Option<&Arc<dyn MqttView>> {
    state.samples.mqtt.0.get()
}

/// Returns the client id of the session to which a queue belongs.
pub(crate) fn client_of_queue(name: &str) -> Option<&str> {
    let rest = name.strip_prefix(MQTT_QUEUE_PREFIX)?;
    QUEUE_SUFFIXES.into_iter().find_map(|suffix| rest.strip_suffix(suffix))
}

/// Returns whether a queue is the store's stream or belongs to a session. The queue of a shared
/// subscription is an application's work queue.
pub(crate) fn owns(queue: &QueueMeta) -> bool {
    queue.is_state_stream() || client_of_queue(&queue.name).is_some()
}

/// Returns whether a queue is that of a shared subscription.
pub(crate) fn is_shared_queue(name: &str) -> bool {
    name.starts_with(MQTT_QUEUE_PREFIX) && name.ends_with("-shared")
}

/// Returns the name of a session's queue.
pub(crate) fn session_queue(client_id: &str, suffix: &str) -> String {
    format!("{MQTT_QUEUE_PREFIX}{client_id}{suffix}")
}

/// Returns this node's MQTT connections that have logged in, each with its protocol.
pub(crate) fn connections(state: &State) -> impl Iterator<Item = (ConnectionView, &'static str)> {
    let open = state.registry.connections().into_iter().filter(|view| !view.vhost.is_empty());
    open.filter_map(|connection| {
        let protocol = state.registry.protocol_of(connection.id)?;
        (family(protocol) == "MQTT").then_some((connection, protocol))
    })
}
