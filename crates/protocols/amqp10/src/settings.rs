//! The settings that AMQP 1.0 has besides those of `ConnectionSettings`.

use std::sync::Arc;

use leveret_frontend::connection::LoginCredentials;
use leveret_service_bus::SasKeys;

/// The settings of one connection.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name of this node.
    pub node_name: String,
    /// The vhost of a client that names none.
    pub default_vhost: Arc<str>,
    /// The login of SASL `ANONYMOUS`, which is not offered without one.
    pub anonymous_login: Option<LoginCredentials>,
    /// Whether SASL `EXTERNAL` is offered, if the listener has it. Qpid Proton prefers it even to a
    /// password that it was given.
    pub offers_external: bool,
    /// The most sessions of the connection; at least 1.
    pub sessions_max: u16,
    /// The most links of a session; at least 1.
    pub links_max: u32,
    /// Whether the addresses of RabbitMQ 3.x are accepted.
    pub permits_address_v1: bool,
    /// The keys of Service Bus clients, if that dialect is on.
    pub service_bus: Option<Arc<SasKeys>>,
}

/// The defaults of the configuration, but without an anonymous login.
impl Default for Settings {
    fn default() -> Self {
        Self {
            node_name: String::new(),
            default_vhost: "/".into(),
            anonymous_login: None,
            offers_external: false,
            sessions_max: 1024,
            links_max: 256,
            permits_address_v1: false,
            service_bus: None,
        }
    }
}

/// The way in which a client is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP, with or without TLS.
    Tcp,
    /// WebSocket, with or without TLS.
    WebSocket,
}
