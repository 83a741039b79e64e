//! The sessions, links and messages of AMQP 1.0.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A session of an AMQP 1.0 connection. Windows and ids count transfer frames.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Amqp10Session {
    pub channel_number: u16,
    pub handle_max: u32,
    pub next_incoming_id: u32,
    /// The transfers that the client may send.
    pub incoming_window: u32,
    pub next_outgoing_id: u32,
    /// The transfers that the broker may send.
    pub remote_incoming_window: u32,
    pub remote_outgoing_window: u32,
    pub outgoing_unsettled_deliveries: u64,
    /// The links on which the client sends.
    pub incoming_links: Vec<IncomingLink>,
    /// The links on which the client receives.
    pub outgoing_links: Vec<OutgoingLink>,
}

/// A link on which a client sends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct IncomingLink {
    pub handle: u32,
    pub link_name: String,
    /// `unsettled`, `settled` or `mixed`.
    pub snd_settle_mode: String,
    /// `null` if each message names its address.
    pub target_address: Option<String>,
    /// Bytes, or `unlimited`.
    pub max_message_size: Value,
    pub delivery_count: u32,
    pub credit: u32,
    pub unconfirmed_messages: u64,
}

/// A link on which a client receives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OutgoingLink {
    pub handle: u32,
    pub link_name: String,
    pub source_address: Option<String>,
    /// Empty for replies.
    pub queue_name: String,
    pub send_settled: bool,
    /// Bytes, or `unlimited`.
    pub max_message_size: Value,
    /// The filters in effect.
    pub filter: Vec<LinkFilter>,
    pub delivery_count: u32,
    pub credit: u32,
    /// Whether deliveries have timed out, and the client has settled none since.
    pub consumer_timeout: bool,
}

/// A filter of a link.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LinkFilter {
    pub name: String,
    /// A name or a number; `null` if the value has none.
    pub descriptor: Value,
    pub value: Value,
}

/// A message as an AMQP 1.0 consumer gets it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Amqp10Message {
    /// The fields of the properties section that are set, such as `subject` and `group_id`.
    pub properties: BTreeMap<String, Amqp10Value>,
    pub application_properties: BTreeMap<String, Amqp10Value>,
    /// The message annotations, without the exchange and routing key.
    pub annotations: BTreeMap<String, Amqp10Value>,
    pub footer: BTreeMap<String, Amqp10Value>,
    /// A value or sequence body. For data sections it is `null`, and `payload` has their content.
    pub body: Option<Amqp10Body>,
}

/// A value with its AMQP 1.0 type.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Amqp10Value {
    /// The specification's name, such as `ulong` or `symbol`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Always text: Unix milliseconds for a timestamp, hexadecimal after `0x` for a binary that is
    /// not UTF-8, and JSON for a list, map, array or described value.
    pub value: String,
}

/// A decoded body.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Amqp10Body {
    /// The type of a value section's content, or `sequence`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Written like any value; a sequence is a JSON list of its sections. At most 8 MiB, and no
    /// more than `truncate`.
    pub text: String,
    /// Whether `text` is only the start of the body.
    pub truncated: bool,
}
