//! Finds what a rise of the feature level will change in this cluster, and what it leaves alone.

use leveret_api::control::{ClusterStatus, LevelChange};
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{BrokerError, Topology};
use leveret_protocol_mqtt::Hub;

/// The most skipped queues that are named. One more line counts the others.
const NAMED_MAX: usize = 5;

/// Adds both to a status. `mqtt` is `None` without an MQTT listener.
pub(super) fn describe(status: &mut ClusterStatus, topology: &Topology, mqtt: Option<&Hub>) {
    let is_cluster = status.cluster.is_some();
    let queues = || topology.vhosts().flat_map(|vhost| vhost.queues());
    let mut n_converted = 0;
    let mut n_unnamed = 0;
    if is_cluster && let Some(hub) = mqtt {
        for outcome in queues().filter_map(|queue| hub.check_conversion(queue, topology)) {
            match outcome {
                Ok(()) => n_converted += 1,
                Err(_) if status.skipped_conversions.len() == NAMED_MAX => n_unnamed += 1,
                Err(BrokerError::Validation(text)) => {
                    status.skipped_conversions.push(text.to_string())
                }
                Err(error) => status.skipped_conversions.push(error.explain()),
            }
        }
    }
    status.skipped_conversions.extend((n_unnamed > 0).then(|| format!("and {n_unnamed} more")));

    let level = FeatureLevel::V3.0;
    if status.feature_level >= Some(level) {
        return;
    }
    let mut add = |what: &str, n: usize| {
        let change = (n > 0).then(|| LevelChange { level, change: format!("{what}: {n}") });
        status.feature_level_changes.extend(change);
    };
    let ages = queues().filter_map(|queue| queue.settings.stream.as_ref()?.max_age);
    add("streams whose newest messages expire by max-age too", ages.count());
    add("MQTT session queues that become quorum queues", n_converted);
    let exchanges = topology.vhosts().flat_map(|vhost| vhost.exchanges());
    let topics = exchanges.filter(|exchange| exchange.has_rules());
    add("Service Bus topics that route scheduled messages only when they are due", topics.count());
    if is_cluster {
        let vhosts = topology.vhosts().filter_map(|vhost| vhost.limits().connections);
        let users = topology.users().filter_map(|user| user.max_connections.or(user.max_channels));
        add(
            "vhosts and users whose limits count the clients of all nodes",
            vhosts.count() + users.count(),
        );
    }
}
