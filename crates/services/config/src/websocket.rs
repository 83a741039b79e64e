//! Finds and validates the section of each protocol that is served over WebSocket.

use super::error::ConfigError;
use super::model::Config;
use super::tls::{KeyNames, TlsSettings, key_names};

pub use super::web_section::{MessageType, WebListener, WebStomp};

/// A protocol that is served over WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebService {
    Stomp,
    Mqtt,
    Amqp,
}

impl WebService {
    pub const ALL: [Self; 3] = [Self::Stomp, Self::Mqtt, Self::Amqp];

    pub fn section(self, config: &Config) -> &WebListener {
        match self {
            Self::Stomp => &config.web_stomp.listener,
            Self::Mqtt => &config.web_mqtt,
            Self::Amqp => &config.web_amqp,
        }
    }

    pub fn names(self) -> &'static KeyNames {
        match self {
            Self::Stomp => key_names!("web_stomp", "web_stomp.ssl"),
            Self::Mqtt => key_names!("web_mqtt", "web_mqtt.ssl"),
            Self::Amqp => key_names!("web_amqp", "web_amqp.ssl"),
        }
    }
}

/// Returns the TLS settings of the services that have a TLS listener.
pub fn tls_settings(config: &Config) -> impl Iterator<Item = TlsSettings<'_>> {
    WebService::ALL.into_iter().filter_map(|service| {
        let WebListener { tls: own, tls_listen, .. } = service.section(config);
        let settings = TlsSettings { own, shared: &config.tls, names: service.names() };
        (!tls_listen.is_empty()).then_some(settings)
    })
}

/// Validates the sections that have an address.
pub(super) fn validate(config: &Config) -> Result<(), ConfigError> {
    let unusable =
        |key, reason: &str| Err(ConfigError::Unusable { key, reason: reason.to_owned() });
    for (service, path_key, proxies_key) in [
        (WebService::Stomp, "web_stomp.ws_path", "web_stomp.trusted_proxies"),
        (WebService::Mqtt, "web_mqtt.ws_path", "web_mqtt.trusted_proxies"),
        (WebService::Amqp, "web_amqp.ws_path", "web_amqp.trusted_proxies"),
    ] {
        let section = service.section(config);
        if !section.is_open() {
            continue;
        }
        if !section.ws_path.starts_with('/') || section.ws_path.contains(['?', '#', ' ']) {
            return unusable(path_key, "expected a path such as /ws");
        }
        if !section.trusted_proxies.is_empty() && !section.proxy_protocol {
            return unusable(proxies_key, "requires this section's proxy_protocol = true");
        }
    }
    tls_settings(config).try_for_each(TlsSettings::validate)
}
