//! The settings that all MQTT listeners of a node share.

use std::sync::Arc;

use leveret_model::QueueKind;

use crate::store::payload::PayloadDisk;

/// The `[mqtt]` section of the configuration, which documents each key and has its default.
#[derive(Clone, Default)]
#[expect(missing_docs, reason = "the configuration reference describes the keys")]
pub struct Settings {
    pub vhost: Arc<str>,
    pub exchange: Arc<str>,
    /// The user and password of clients that give none. `None` refuses those clients.
    pub anonymous: Option<(Arc<str>, Arc<str>)>,
    pub ssl_cert_login: bool,
    pub set_client_id_annotation: bool,
    pub ignore_colons_in_username: bool,
    pub disconnect_on_unauthorized: bool,
    pub login_timeout_ms: u64,
    pub prefetch: u16,
    pub copy_per_subscription_prefixes: Vec<String>,
    pub topic_alias_maximum: u16,
    /// `u32::MAX` lets sessions last forever.
    pub max_session_expiry_s: u32,
    /// `None` is quorum in a cluster, and classic on a standalone broker.
    pub durable_queue_type: Option<QueueKind>,
    pub max_packet_size_unauthenticated: usize,
    pub max_packet_size_authenticated: usize,
    pub max_qos0_backlog: u64,
    pub max_sessions: u64,
    pub max_session_bytes: u64,
    pub max_subscriptions: u64,
    pub max_retained_messages: u64,
    pub max_retained_bytes: u64,
    /// The part of those bytes that may be in memory.
    pub max_retained_memory: u64,
    /// `None` keeps all retained payloads in memory.
    pub payload_disk: Option<Arc<dyn PayloadDisk>>,
}
