//! MQTT's clients, sessions and retained messages.

use serde::{Deserialize, Serialize};

/// Whether a node serves MQTT, and the totals of each vhost that uses it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttOverview {
    /// Whether the node has an MQTT listener. Without one, its other MQTT routes return 404.
    pub enabled: bool,
    /// The exchange through which MQTT messages pass.
    pub exchange: String,
    pub vhosts: Vec<MqttVhost>,
}

/// The MQTT totals of a vhost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttVhost {
    pub vhost: String,
    /// The queues of its sessions, without those of shared subscriptions.
    pub session_queues: u64,
    /// Whether it has the internal stream `amq.mqtt.store`.
    pub has_store: bool,
    /// The number of retained messages.
    pub retained: u64,
    /// Their size, as `mqtt.max_retained_bytes` counts it.
    pub retained_bytes: u64,
    pub wills: u64,
}

/// A page of a vhost's connected clients and offline sessions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttClientPage {
    pub items: Vec<MqttClient>,
    /// Items on this page.
    pub item_count: u64,
    /// Items that match `search` and `state`.
    pub filtered_count: u64,
    pub page: u64,
    pub page_count: u64,
    /// All connected clients, whatever the query.
    pub connected: u64,
    /// All offline sessions.
    pub offline: u64,
    /// The messages that wait in the queues of all sessions and their shared subscriptions.
    pub messages_ready: u64,
}

/// A connected MQTT client or an offline session.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttClient {
    pub client_id: String,
    /// `connected` or `offline`.
    pub state: String,
    /// Whether the session outlasts its connection.
    pub persistent: bool,
    /// `null` also for another user's connection, without the `monitoring` tag.
    pub connection: Option<MqttConnection>,
    pub subscription_count: u64,
    /// In a list, the first 10.
    pub subscriptions: Vec<MqttSubscription>,
    /// The session's own queues.
    pub queues: Vec<String>,
    /// The messages that wait in them and in its shared subscriptions; `null` while a queue of its
    /// own has no leader that answers.
    pub messages_ready: Option<u64>,
    pub messages_unacknowledged: Option<u64>,
    /// In Unix milliseconds, as are the other times.
    pub disconnected_at: Option<u64>,
    /// How long the session lasts without a connection, in seconds; `null` means forever.
    pub expiry_interval: Option<u64>,
    /// When an offline session ends.
    pub expires_at: Option<u64>,
    pub will: Option<MqttWill>,
}

/// The connection of an MQTT client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttConnection {
    /// Its name in `/api/connections`.
    pub name: String,
    pub node: String,
    pub user: String,
    pub protocol: String,
    /// In Unix milliseconds.
    pub connected_at: u64,
    /// In seconds; 0 means none.
    pub keep_alive: u16,
}

/// A subscription of an MQTT session.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttSubscription {
    pub filter: String,
    /// `null` where it is not stored, as in a clean session.
    pub qos: Option<u8>,
    /// The queue in which its messages wait.
    pub queue: String,
}

/// The message that the broker publishes when a client's connection is lost.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttWill {
    pub topic: String,
    pub qos: u8,
    pub retain: bool,
    /// The Will Delay Interval, in seconds.
    pub delay: u32,
    /// When it is published, in Unix milliseconds; `null` while the client is connected.
    pub due_at: Option<u64>,
    /// `null` in a list, and without the permission to subscribe to its topic.
    pub message: Option<MqttMessage>,
}

/// A retained message, or that of a will.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttMessage {
    pub topic: String,
    pub qos: u8,
    /// Cut at 1 KiB in a list, and at 1 MiB otherwise.
    pub payload: String,
    /// `string` or `base64`.
    pub payload_encoding: String,
    /// The size of the whole payload.
    pub payload_bytes: u64,
    /// When it was stored, in Unix milliseconds.
    pub stored_at: u64,
    /// The end of its expiry interval, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// The content type, response topic and user properties; empty in a list.
    pub properties: Vec<MqttProperty>,
}

/// An MQTT 5 property.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttProperty {
    pub name: String,
    pub value: String,
}

/// A page of retained messages, in the byte order of their topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttRetainedPage {
    pub items: Vec<MqttMessage>,
    /// The `from` of the next page, if there is one.
    pub next: Option<String>,
}

/// A page of one level of the tree of retained topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttTopicPage {
    pub items: Vec<MqttTopicNode>,
    /// The matching topics that begin with `prefix`, on all pages.
    pub topics: u64,
    /// The `from` of the next page, if there is one.
    pub next: Option<String>,
}

/// A node of the tree of retained topics.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttTopicNode {
    /// Its level, which follows `prefix` in its topic.
    pub name: String,
    /// The matching topics below it.
    pub topics_below: u64,
    /// Its own retained message.
    pub message: Option<MqttMessage>,
}

/// The result of deleting retained messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MqttDeleted {
    pub deleted: u64,
    /// The matching topics that stay, because you may not publish to them.
    pub refused: u64,
}

/// The query parameters of the list of MQTT clients.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MqttClientParameters {
    /// A part of the client id, in any case.
    pub search: Option<String>,
    /// `connected` or `offline`.
    pub state: Option<String>,
    /// `client_id`, the default, or `messages_ready`, which puts the longest backlog first.
    pub sort: Option<String>,
    /// The page, from 1.
    pub page: Option<usize>,
    /// 100 by default, and at most 500.
    pub page_size: Option<usize>,
}

/// The query parameters of a search for retained messages.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MqttRetainedParameters {
    /// A topic filter to which you may subscribe; `#` by default.
    pub filter: Option<String>,
    /// A part of the topic, in any case.
    pub search: Option<String>,
    /// The text with which the topics begin. In the tree it is empty or ends with `/`.
    pub prefix: Option<String>,
    /// The `next` of the previous page.
    pub from: Option<String>,
    /// 100 by default, and at most 500.
    pub page_size: Option<usize>,
}

/// The query parameter of the live view of an MQTT filter.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MqttTailParameters {
    /// A topic filter to which you may subscribe; `#` by default.
    pub filter: Option<String>,
}

/// The query parameter that lists of queues have besides the usual ones.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct QueueListParameters {
    /// `true` leaves out `amq.mqtt.store` and the queues of MQTT sessions.
    pub leveret_without_mqtt: Option<String>,
}
