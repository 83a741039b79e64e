//! The settings of a STOMP listener and of one connection.

use std::sync::Arc;

use leveret_frontend::connection::LoginCredentials;

use crate::usage::TransactionUsage;

/// The settings that all STOMP connections share.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The vhost of a client that names none.
    pub default_vhost: Arc<str>,
    /// The login of a client that gives none; `None` refuses such a client.
    pub default_login: Option<LoginCredentials>,
    /// The exchange of `/topic/` destinations.
    pub topic_exchange: String,
    /// Whether a client without a login is the user that its certificate names.
    pub logs_in_by_certificate: bool,
    /// Whether a client may leave out CONNECT.
    pub connects_implicitly: bool,
    /// Whether a NACK without the header `requeue` requeues.
    pub nack_requeues: bool,
    /// Whether CONNECTED leaves out the header `server`.
    pub hides_server: bool,
    /// The time from connecting to a complete CONNECT frame.
    pub login_timeout_ms: u64,
    /// The largest frame after the login.
    pub frame_bytes_max: usize,
    /// The largest frame before the login.
    pub initial_frame_bytes_max: usize,
    /// The most bytes in the open transactions of one vhost.
    pub vhost_transaction_bytes_max: usize,
    /// Those bytes.
    pub transaction_usage: Arc<TransactionUsage>,
}

/// RabbitMQ's defaults, but without an anonymous login.
impl Default for Settings {
    fn default() -> Self {
        Self {
            default_vhost: "/".into(),
            default_login: None,
            topic_exchange: "amq.topic".to_owned(),
            logs_in_by_certificate: false,
            connects_implicitly: false,
            nack_requeues: true,
            hides_server: false,
            login_timeout_ms: 10_000,
            frame_bytes_max: 4 * 1024 * 1024,
            initial_frame_bytes_max: 64 * 1024,
            vhost_transaction_bytes_max: 256 * 1024 * 1024,
            transaction_usage: Arc::default(),
        }
    }
}

/// The way in which a client is connected.
#[derive(Clone, Debug)]
pub enum Transport {
    /// TCP, with or without TLS.
    Tcp,
    /// WebSocket, with or without TLS.
    WebSocket,
    /// WebSocket, with the credentials of its upgrade request, if any. CONNECT's are ignored.
    WebSocketWithHttpAuth(Option<LoginCredentials>),
}
