//! Recognises MQTT's queues and connections, for the API and the metrics.

use crate::state::Management;
use leveret_model::QueueMeta;
use leveret_model::names::MQTT_QUEUE_PREFIX;
use leveret_model::view::{ConnectionView, family};

/// The ends of the names of a session's queues. Only RabbitMQ creates the second.
pub(crate) const QUEUE_SUFFIXES: [&str; 2] = ["qos1", "qos0"];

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
pub(crate) fn connections(
    state: &Management,
) -> impl Iterator<Item = (ConnectionView, &'static str)> {
    let open = state.admin.connections().into_iter().filter(|view| !view.vhost.is_empty());
    open.filter_map(|connection| {
        let protocol = state.admin.protocol_of(connection.id)?;
        (family(protocol) == "MQTT").then_some((connection, protocol))
    })
}
