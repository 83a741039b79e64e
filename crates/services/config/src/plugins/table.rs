//! The table of RabbitMQ's plugins and their support in leveret.

use Support::{BuiltIn, Missing, Unneeded};
use std::collections::BTreeSet;

/// The support of a plugin's feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The feature is available. Only the listener of a protocol has to be enabled.
    BuiltIn,
    /// The feature is absent, and no client depends on it. The text gives the alternative.
    Unneeded(&'static str),
    /// The feature is absent, and applications may depend on it. The text gives the next step.
    Missing(&'static str),
}

impl Support {
    /// Returns whether the feature is available.
    #[must_use]
    pub fn is_built_in(self) -> bool {
        self == BuiltIn
    }
}

const DISCOVERY: Support = Missing("use classic, DNS or Kubernetes discovery, or cluster.seeds");
const ADD_ON: Support = Unneeded("it only adds to another plugin; remove it from the list");
const UNKNOWN: Support = Missing("Erlang plugins cannot be loaded; check whether clients need it");

/// The known plugins, sorted by name.
const PLUGINS: [(&str, Support); 51] = [
    ("rabbitmq_amqp1_0", BuiltIn),
    ("rabbitmq_auth_backend_amqp", Missing("use the http, ldap or oauth2 backend")),
    ("rabbitmq_auth_backend_cache", BuiltIn),
    ("rabbitmq_auth_backend_http", BuiltIn),
    ("rabbitmq_auth_backend_internal_loopback", BuiltIn),
    ("rabbitmq_auth_backend_ldap", BuiltIn),
    ("rabbitmq_auth_backend_oauth2", BuiltIn),
    ("rabbitmq_auth_mechanism_ssl", BuiltIn),
    ("rabbitmq_consistent_hash_exchange", BuiltIn),
    ("rabbitmq_delayed_message_exchange", BuiltIn),
    ("rabbitmq_event_exchange", BuiltIn),
    ("rabbitmq_exchange_federation", BuiltIn),
    ("rabbitmq_federation", BuiltIn),
    ("rabbitmq_federation_common", BuiltIn),
    ("rabbitmq_federation_management", BuiltIn),
    ("rabbitmq_federation_prometheus", BuiltIn),
    ("rabbitmq_jms_topic_exchange", Missing("use a topic or headers exchange")),
    ("rabbitmq_management", BuiltIn),
    ("rabbitmq_management_agent", BuiltIn),
    ("rabbitmq_management_themes", Unneeded("the web UI has a light and a dark theme")),
    ("rabbitmq_management_visualiser", Unneeded("the web UI draws the topology")),
    ("rabbitmq_message_deduplication", BuiltIn),
    ("rabbitmq_message_timestamp", Missing("set message_interceptors.timestamp instead")),
    ("rabbitmq_mqtt", BuiltIn),
    ("rabbitmq_peer_discovery_aws", DISCOVERY),
    ("rabbitmq_peer_discovery_common", BuiltIn),
    ("rabbitmq_peer_discovery_consul", DISCOVERY),
    ("rabbitmq_peer_discovery_etcd", DISCOVERY),
    ("rabbitmq_peer_discovery_k8s", BuiltIn),
    ("rabbitmq_prometheus", BuiltIn),
    ("rabbitmq_queue_federation", BuiltIn),
    ("rabbitmq_random_exchange", BuiltIn),
    ("rabbitmq_recent_history_exchange", BuiltIn),
    ("rabbitmq_sharding", Missing("bind the queues to a consistent hash exchange")),
    ("rabbitmq_shovel", BuiltIn),
    ("rabbitmq_shovel_management", BuiltIn),
    ("rabbitmq_shovel_prometheus", BuiltIn),
    ("rabbitmq_stomp", BuiltIn),
    ("rabbitmq_stream", BuiltIn),
    ("rabbitmq_stream_common", BuiltIn),
    ("rabbitmq_stream_management", BuiltIn),
    ("rabbitmq_top", Unneeded("use `leveret top`")),
    ("rabbitmq_tracing", Unneeded("use `rabbitmqctl trace_on` and consume amq.rabbitmq.trace")),
    ("rabbitmq_trust_store", Missing("list the trusted CAs in ssl_options.cacertfile")),
    ("rabbitmq_web_amqp", BuiltIn),
    ("rabbitmq_web_dispatch", BuiltIn),
    ("rabbitmq_web_mqtt", BuiltIn),
    ("rabbitmq_web_mqtt_examples", ADD_ON),
    ("rabbitmq_web_stomp", BuiltIn),
    ("rabbitmq_web_stomp_examples", ADD_ON),
    ("sysmon_handler", Unneeded("it monitors the Erlang runtime")),
];

/// The direct dependencies between plugins.
// rabbitmq: the applications of each plugin in 4.3
const DEPENDENCIES: [(&str, &[&str]); 22] = [
    ("rabbitmq_exchange_federation", &["rabbitmq_federation_common"]),
    ("rabbitmq_federation", &["rabbitmq_exchange_federation", "rabbitmq_queue_federation"]),
    ("rabbitmq_federation_management", &["rabbitmq_federation", "rabbitmq_management"]),
    ("rabbitmq_federation_prometheus", &["rabbitmq_federation", "rabbitmq_prometheus"]),
    ("rabbitmq_management", &["rabbitmq_management_agent", "rabbitmq_web_dispatch"]),
    ("rabbitmq_management_agent", &["rabbitmq_web_dispatch"]),
    ("rabbitmq_peer_discovery_aws", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_peer_discovery_consul", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_peer_discovery_etcd", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_peer_discovery_k8s", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_prometheus", &["rabbitmq_management_agent", "rabbitmq_web_dispatch"]),
    ("rabbitmq_queue_federation", &["rabbitmq_federation_common"]),
    ("rabbitmq_shovel_management", &["rabbitmq_management", "rabbitmq_shovel"]),
    ("rabbitmq_shovel_prometheus", &["rabbitmq_prometheus", "rabbitmq_shovel"]),
    ("rabbitmq_stream", &["rabbitmq_stream_common"]),
    ("rabbitmq_stream_management", &["rabbitmq_management", "rabbitmq_stream"]),
    ("rabbitmq_top", &["rabbitmq_management"]),
    ("rabbitmq_tracing", &["rabbitmq_management"]),
    ("rabbitmq_web_mqtt", &["rabbitmq_mqtt"]),
    ("rabbitmq_web_mqtt_examples", &["rabbitmq_web_dispatch", "rabbitmq_web_mqtt"]),
    ("rabbitmq_web_stomp", &["rabbitmq_stomp"]),
    ("rabbitmq_web_stomp_examples", &["rabbitmq_web_dispatch", "rabbitmq_web_stomp"]),
];

/// Returns the support of a plugin. An unknown plugin is missing.
#[must_use]
pub fn support(plugin: &str) -> Support {
    PLUGINS.iter().find(|(name, _)| *name == plugin).map_or(UNKNOWN, |(_, support)| *support)
}

/// Returns the names of the built-in plugins, sorted.
pub fn built_in() -> impl Iterator<Item = &'static str> {
    PLUGINS.into_iter().filter(|(_, support)| support.is_built_in()).map(|(name, _)| name)
}

/// Returns the plugins that a plugin depends on directly.
pub fn dependencies(plugin: &str) -> &'static [&'static str] {
    DEPENDENCIES
        .iter()
        .find(|(name, _)| *name == plugin)
        .map(|(_, names)| *names)
        .unwrap_or_default()
}

/// Returns the plugins and all that they depend on.
pub fn with_dependencies<'a>(plugins: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    let mut pending: Vec<&str> = plugins.into_iter().map(String::as_str).collect();
    let mut all = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if all.insert(name.to_owned()) {
            pending.extend(dependencies(name).iter().copied());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_of_shovels_and_federation_are_built_in() {
        let is_link = |name: &&str| name.contains("shovel") || name.contains("federation");
        assert_eq!(built_in().filter(is_link).count(), 9);
    }

    #[test]
    fn dependencies_are_known_and_built_in_if_their_dependant_is() {
        for (plugin, needed) in DEPENDENCIES {
            for name in needed {
                assert!(![support(plugin), support(name)].contains(&UNKNOWN), "{plugin} {name}");
                assert!(support(name).is_built_in() || !support(plugin).is_built_in(), "{name}");
            }
        }
    }

    #[test]
    fn table_is_sorted() {
        assert!(PLUGINS.is_sorted_by(|(a, _), (b, _)| a < b));
    }
}
