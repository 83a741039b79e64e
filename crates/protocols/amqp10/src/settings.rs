//! The settings that AMQP 1.0 has besides those of `ConnectionSettings`.

use std::sync::Arc;

use leveret_frontend::connection::LoginCredentials;
use leveret_service_bus::SasKeys;
use leveret_settings::amqp10::Amqp10;

/// The settings of one connection: the section `[amqp10]`, and values from other sections.
#[derive(Clone, Debug)]
pub struct Settings {
    pub section: Arc<Amqp10>,
    /// The name of this node.
    pub node_name: String,
    /// The vhost of a client that names none.
    pub default_vhost: Arc<str>,
    /// The login of SASL `ANONYMOUS`, which is not offered without one.
    pub anonymous_login: Option<LoginCredentials>,
    /// Whether SASL `EXTERNAL` is offered, if the listener has it. Qpid Proton prefers it even to a
    /// password that it was given.
    pub offers_external: bool,
    /// The keys of Service Bus clients, if that dialect is on.
    pub service_bus: Option<Arc<SasKeys>>,
}

/// The defaults of the configuration, but without an anonymous login.
impl Default for Settings {
    fn default() -> Self {
        Self {
            section: Arc::default(),
            node_name: String::new(),
            default_vhost: "/".into(),
            anonymous_login: None,
            offers_external: false,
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
