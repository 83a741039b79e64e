//! Converts the configuration to the settings of the node, at startup and on reload.

use crate::config::tls::TlsService;
use leveret_config::Config;
use leveret_config::interceptors::Interception;
use leveret_frontend::{ConnectionSettings, Interceptors, Mechanism, StampMode};

/// Converts a limit of the configuration, where 0 means unlimited.
pub(super) fn limit(value: u64) -> Option<u64> {
    (value > 0).then_some(value)
}

/// Returns `auth.login_failures_max`, or `None` if it is unlimited.
pub(crate) fn login_failures_max(config: &Config) -> Option<u32> {
    Some(config.auth.login_failures_max).filter(|max| *max > 0)
}

/// The default frame size before tuning with OAuth 2, in bytes. It fits a token with many groups.
const TOKEN_FRAME_MAX: u32 = 65_536;

/// Returns the settings for new client connections.
pub(crate) fn connection_config(config: &Config) -> ConnectionSettings {
    let amqp = &config.amqp;
    let named = amqp.auth_mechanisms.iter().filter_map(|name| Mechanism::parse(name));
    let mut mechanisms: Vec<Mechanism> = named.collect();
    if mechanisms.is_empty() {
        mechanisms.extend([Mechanism::Plain, Mechanism::AmqPlain]);
        if TlsService::Amqp.settings(config).verifies_peer() {
            mechanisms.push(Mechanism::External);
        }
    }
    ConnectionSettings {
        product_version: amqp.product_version.clone(),
        cluster_name: config.cluster_name.clone(),
        mechanisms,
        channel_max: amqp.channel_max,
        frame_max: amqp.frame_max,
        initial_frame_max: match amqp.initial_frame_max {
            0 => config.auth.oauth2.is_enabled().then_some(TOKEN_FRAME_MAX),
            bytes => Some(bytes),
        },
        heartbeat: amqp.heartbeat,
        handshake_timeout_ms: amqp.handshake_timeout,
        send_timeout_ms: limit(amqp.send_timeout),
        max_message_size: amqp.max_message_size.0,
        consumer_max_per_channel: (amqp.consumer_max_per_channel > 0)
            .then_some(amqp.consumer_max_per_channel),
        default_consumer_prefetch: amqp.default_consumer_prefetch,
        consumer_timeout_ms: limit(amqp.consumer_timeout),
        ..ConnectionSettings::default()
    }
}

/// Returns the interceptors, or `None` if all are off.
pub(super) fn interceptors(config: &Config) -> Option<Interceptors> {
    let timestamp = stamp_mode(config.message_interceptors.timestamp);
    let routing_node = stamp_mode(config.message_interceptors.routing_node);
    let is_any_on = timestamp.is_some() || routing_node.is_some();
    let node_name = config.node_name.as_str().into();
    is_any_on.then_some(Interceptors { timestamp, routing_node, node_name })
}

fn stamp_mode(setting: Interception) -> Option<StampMode> {
    match setting {
        Interception::Off => None,
        Interception::IfAbsent => Some(StampMode::IfAbsent),
        Interception::Overwrite => Some(StampMode::Overwrite),
    }
}
