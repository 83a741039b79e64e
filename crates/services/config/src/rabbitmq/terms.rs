//! Maps the application settings of `rabbitmq.config`, `advanced.config` and `-rabbit` arguments
//! onto `rabbitmq.conf` keys. This module finds the key; `flatten` converts the value.
//!
//! As in RabbitMQ, a term replaces the whole setting: `{ssl_options, [...]}` discards every
//! `ssl_options.*` key of earlier sources.

// rabbitmq: the mappings of the schema files, in reverse

mod flatten;

use super::settings::{Origin, Setting, Settings, segments};
use crate::erlang::Term;
use crate::error::ConfigError;

/// The error for a value that only an Erlang runtime could compute.
pub(super) const HAS_CODE: &str = "leveret does not run Erlang code; write the value itself";

/// The applications with settings that can matter, and the prefix of their keys.
const APPLICATIONS: &[(&str, &str)] = &[
    ("rabbit", ""),
    ("rabbitmq_auth_backend_cache", "auth_cache."),
    ("rabbitmq_auth_backend_http", "auth_http."),
    ("rabbitmq_auth_backend_ldap", "auth_ldap."),
    ("rabbitmq_auth_backend_oauth2", "auth_oauth2."),
    ("rabbitmq_event_exchange", "event_exchange."),
    ("rabbitmq_management", "management."),
    ("rabbitmq_mqtt", "mqtt."),
    ("rabbitmq_prometheus", "prometheus."),
    ("rabbitmq_stomp", "stomp."),
    ("rabbitmq_stream", "stream."),
    ("rabbitmq_trust_store", "trust_store."),
    ("rabbitmq_web_amqp", "web_amqp."),
    ("rabbitmq_web_dispatch", "http_dispatch."),
    ("rabbitmq_web_mqtt", "web_mqtt."),
    ("rabbitmq_web_stomp", "web_stomp."),
];

/// The settings whose key is not their name after the application's prefix.
const RENAMED: &[(&str, &str)] = &[
    ("auth_http.ssl_hostname_verification", "auth_http.ssl_options.hostname_verification"),
    ("auth_ldap.pool_size", "auth_ldap.connection_pool_size"),
    ("auth_ldap.resource_access_query", "auth_ldap.queries.resource_access"),
    ("auth_ldap.ssl_hostname_verification", "auth_ldap.ssl_options.hostname_verification"),
    ("auth_ldap.tag_queries", "auth_ldap.queries.tags"),
    ("auth_ldap.topic_access_query", "auth_ldap.queries.topic_access"),
    ("auth_ldap.vhost_access_query", "auth_ldap.queries.vhost_access"),
    ("auth_oauth2.extra_scopes_source", "auth_oauth2.additional_scopes_key"),
    ("classic_queues_enabled", "queue_types.classic.enabled"),
    ("cluster_nodes", "cluster_formation.classic_config.nodes"),
    ("kernel.inet_dist_listen_max", "distribution.listener.port_range.max"),
    ("kernel.inet_dist_listen_min", "distribution.listener.port_range.min"),
    ("kernel.inet_dist_use_interface", "distribution.listener.interface"),
    ("kernel.net_ticktime", "net_ticktime"),
    ("local_random_exchange_enabled", "exchange_types.local_random.enabled"),
    ("management.max_http_body_size", "management.http.max_body_size"),
    ("management.ssl_config", "management.ssl"),
    ("management.strict_transport_security", "management.hsts.policy"),
    ("management.tcp_config", "management.tcp"),
    ("product_name", "product.name"),
    ("product_version", "product.version"),
    ("prometheus.ssl_config", "prometheus.ssl"),
    ("prometheus.tcp_config", "prometheus.tcp"),
    ("quorum_queues_enabled", "queue_types.quorum.enabled"),
    (
        "quorum_relaxed_checks_on_redeclaration",
        "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration",
    ),
    ("ssl.protocol_version", "ssl.versions"),
    ("ssl.versions", "ssl.versions"),
    ("mqtt.ssl_listeners", "mqtt.listeners.ssl"),
    ("mqtt.tcp_listeners", "mqtt.listeners.tcp"),
    ("ssl_listeners", "listeners.ssl"),
    ("stomp.ssl_listeners", "stomp.listeners.ssl"),
    ("stomp.tcp_listeners", "stomp.listeners.tcp"),
    ("stream.ssl_listeners", "stream.listeners.ssl"),
    ("stream.tcp_listeners", "stream.listeners.tcp"),
    ("stream_queues_enabled", "queue_types.stream.enabled"),
    ("tcp_listeners", "listeners.tcp"),
    ("web_amqp.cowboy_ws_opts", "web_amqp.ws_opts"),
    ("web_amqp.ssl_config", "web_amqp.ssl"),
    ("web_amqp.strict_transport_security", "web_amqp.hsts.policy"),
    ("web_amqp.tcp_config", "web_amqp.tcp"),
    ("web_mqtt.cowboy_ws_opts", "web_mqtt.ws_opts"),
    ("web_mqtt.ssl_config", "web_mqtt.ssl"),
    ("web_mqtt.strict_transport_security", "web_mqtt.hsts.policy"),
    ("web_mqtt.tcp_config", "web_mqtt.tcp"),
    ("web_stomp.cowboy_ws_opts", "web_stomp.ws_opts"),
    ("web_stomp.ssl_config", "web_stomp.ssl"),
    ("web_stomp.strict_transport_security", "web_stomp.hsts.policy"),
    ("web_stomp.tcp_config", "web_stomp.tcp"),
];

/// The keys below `auth_oauth2` that make up the setting `key_config`.
const KEY_CONFIG: [&str; 6] =
    ["algorithms", "default_key", "https", "inline_keys", "jwks_url", "signing_keys"];

/// Returns the `rabbitmq.conf` key of a setting, or `None` if the setting cannot matter.
pub(super) fn key_of(application: &str, name: &str) -> Option<String> {
    let prefix = APPLICATIONS.iter().find(|(known, _)| *known == application);
    let key = match prefix {
        Some((_, prefix)) => format!("{prefix}{name}"),
        None if application == "rabbitmq_amqp1_0" && name == "default_user" => {
            return Some("amqp1_0.default_user".to_owned());
        }
        None if matches!(application, "kernel" | "ssl") => format!("{application}.{name}"),
        None => return None,
    };
    let renamed = RENAMED.iter().find(|(old, _)| *old == key).map(|(_, new)| (*new).to_owned());
    renamed.or_else(|| prefix.map(|_| key)).filter(|key| !key.is_empty())
}

/// Returns whether an Erlang flag names an application whose settings can matter.
pub(super) fn is_application(name: &str) -> bool {
    name.starts_with("rabbit") || matches!(name, "kernel" | "ssl")
}

/// Replaces the settings at and below `key`, a result of [`key_of`], with those of a term.
///
/// # Errors
/// Fails if the term has the wrong shape.
pub(super) fn apply(
    settings: &mut Settings,
    key: &str,
    term: &Term,
    origin: &Origin,
) -> Result<(), ConfigError> {
    let mut at = key;
    match key {
        "auth_oauth2.key_config" => {
            at = "auth_oauth2";
            KEY_CONFIG.iter().for_each(|name| settings.remove(&format!("{at}.{name}")));
        }
        // The classic list of nodes is the separate setting `cluster_nodes`.
        "cluster_formation" => settings.retain(|other| {
            other[0] != key || other.get(1).is_some_and(|name| name == "classic_config")
        }),
        _ => settings.remove(key),
    }
    let flat = flatten::flatten(&segments(at), term).map_err(|reason| origin.error(reason))?;
    for (key, value) in flat {
        settings.set(key, Setting { value, origin: origin.clone(), is_term: true });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
