//! The operators' view of a vhost's MQTT sessions, wills and retained messages.

use crate::time::Timestamp;
use bytes::Bytes;
use std::sync::Arc;

/// The totals of a store.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct StoreTotals {
    pub n_retained: u64,
    pub retained_bytes: u64,
    pub n_wills: u64,
}

/// A session that outlasts its connection, or that has shared subscriptions.
#[derive(Clone, Debug)]
pub struct StoredSession {
    /// The client id.
    pub client_id: Arc<str>,
    /// `None` while its client is connected.
    pub disconnected_at: Option<Timestamp>,
    /// How long it lasts without a connection, in seconds; `None` means forever.
    pub expiry_s: Option<u32>,
    /// When it ends, unless its client returns.
    pub ends_at: Option<Timestamp>,
    /// Its shared subscriptions.
    pub shares: Vec<Subscription>,
}

/// A subscription.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The filter as the client gave it.
    pub filter: String,
    /// `None` in a clean session, whose connection alone knows it.
    pub qos: Option<u8>,
    /// The queue in which its messages wait.
    pub queue: Arc<str>,
}

/// A retained message or the message of a will.
#[derive(Clone, Debug)]
pub struct KeptMessage {
    /// The topic.
    pub topic: Arc<str>,
    /// The QoS with which it was published.
    pub qos: u8,
    /// Whether it has the retain flag.
    pub retain: bool,
    /// The whole payload.
    pub payload: Bytes,
    /// When it was stored.
    pub stored_at: Timestamp,
    /// The end of its expiry interval.
    pub expires_at: Option<Timestamp>,
    /// The MQTT 5 properties that are text, by name. A user property has its own name.
    pub properties: Vec<(String, String)>,
}

/// A client's will.
#[derive(Clone, Debug)]
pub struct StoredWill {
    /// The message.
    pub message: KeptMessage,
    /// The Will Delay Interval, in seconds.
    pub delay_s: u32,
    /// When it is published; `None` while its client is connected.
    pub due_at: Option<Timestamp>,
}
