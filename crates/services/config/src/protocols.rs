//! The client protocols that are plugins in RabbitMQ. One listens only if its plugin is enabled or
//! a key names an address.

use super::error::ConfigError;
use super::model::Config;
use super::plugins::{self, SECTIONS};
use super::table::{leaf, put};
use super::tls::TlsService;
use super::websocket;
use leveret_settings::InvalidKey;
use std::collections::BTreeSet;
use toml::{Table, Value};

/// Gives the protocols of the `enabled` plugins their default address, unless `listen` is set.
pub(super) fn open_default_listeners(table: &mut Table, enabled: &BTreeSet<String>) {
    let enabled = plugins::with_dependencies(enabled);
    for (section, port) in SECTIONS {
        let plugin = format!("rabbitmq_{section}");
        let key = format!("{section}.listen");
        let is_wanted = enabled.contains(&plugin) && plugins::support(&plugin).is_built_in();
        if is_wanted && leaf(table, &key).is_none() {
            put(table, &key, vec![format!("*:{port}")].into());
        }
    }
}

/// Returns whether a RabbitMQ key belongs to a protocol through which no client can connect.
pub(super) fn is_of_closed_protocol(key: &str, table: &Table) -> bool {
    let has_addresses = |path: String| match leaf(table, &path) {
        Some(Value::Array(addresses)) => !addresses.is_empty(),
        value => value.is_some_and(|address| address.as_str() != Some("")),
    };
    let listens = |section: &str| {
        ["listen", "tls_listen"].iter().any(|key| has_addresses(format!("{section}.{key}")))
    };
    let section = key.split('.').next().unwrap_or_default();
    // A protocol's settings also apply over WebSocket.
    SECTIONS.iter().any(|(known, _)| *known == section)
        && !listens(section)
        && !listens(&format!("web_{section}"))
}

/// Removes the TLS addresses of streams and Web AMQP if they have no certificate, and returns a
/// warning for each. Files with those have started up to 0.3.0, and a closed port admits nobody.
pub(super) fn close_listeners_without_certificate(config: &mut Config) -> Vec<String> {
    let mut warnings = Vec::new();
    for (section, own, addresses) in [
        ("stream", &config.amqp.tls, &mut config.stream.tls_listen),
        ("web_amqp", &config.web_amqp.tls, &mut config.web_amqp.tls_listen),
    ] {
        if !addresses.is_empty() && own.certfile.is_none() && config.tls.certfile.is_none() {
            let closed = std::mem::take(addresses).join(", ");
            warnings.push(format!(
                "{section}.tls_listen: not listening on {closed}, because a TLS listener needs \
                 tls.certfile (in rabbitmq.conf, ssl_options.certfile)"
            ));
        }
    }
    warnings
}

/// Validates the sections of the protocols other than AMQP 0-9-1, and returns their warnings.
pub(super) fn validate(config: &Config) -> Result<Vec<String>, ConfigError> {
    let amqp_tls = TlsService::Amqp.settings(config);
    let unusable =
        |InvalidKey { key, reason }| ConfigError::Unusable { key, reason: reason.to_owned() };
    config.mqtt.validate().map_err(unusable)?;
    config.amqp10.validate().map_err(unusable)?;
    let auth = &config.auth;
    let warnings = config.service_bus.validate(&auth.default_user, &auth.loopback_users)?;
    config.stomp.validate(config.web_stomp.listener.is_open()).map_err(unusable)?;
    config.stream.validate().map_err(unusable)?;
    for (key, addresses) in [
        ("mqtt.tls_listen", &config.mqtt.tls_listen),
        ("stomp.tls_listen", &config.stomp.tls_listen),
        ("stream.tls_listen", &config.stream.tls_listen),
    ] {
        if addresses.is_empty() {
            continue;
        }
        if amqp_tls.certfile().is_none() {
            let reason = "a TLS listener needs tls.certfile".to_owned();
            return Err(ConfigError::Unusable { key, reason });
        }
        amqp_tls.validate()?;
    }
    websocket::validate(config)?;
    Ok(warnings)
}

#[cfg(test)]
mod tests;
