//! Finds what a rise of the feature level will change in this cluster, and what it leaves alone.

use leveret_api::control::{ClusterStatus, LevelChange};
use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::names::MQTT_QUEUE_PREFIX;
use leveret_engine::settings::DeliveryLimitRules;
use leveret_engine::topology::queue_changes::reason_of;
use leveret_engine::{Behaviour, QueueKind, QueueMeta, Topology};
use leveret_protocol_mqtt::Hub;

/// The most skipped queues that are named. One more line counts the others.
const NAMED_MAX: usize = 5;

/// Adds both to a status. `mqtt` is `None` without an MQTT listener.
pub(super) fn describe(status: &mut ClusterStatus, topology: &Topology, mqtt: Option<&Hub>) {
    let is_cluster = status.cluster.is_some();
    let mut n_converted = 0;
    if let Some(hub) = mqtt
        && (is_cluster || hub.always_converts())
    {
        n_converted = check_conversions(hub, topology, &mut status.skipped_conversions);
    }
    let mut add = |level: FeatureLevel, what: &str, n: usize| {
        if n > 0 && status.feature_level < Some(level.0) {
            let change = format!("{what}: {n}");
            status.feature_level_changes.push(LevelChange { level: level.0, change });
        }
    };
    let count = |test: fn(&QueueMeta) -> bool| queues(topology).filter(|it| test(it)).count();

    let level = FeatureLevel::V3;
    add(level, "streams whose newest messages expire by max-age too", count(has_max_age));
    add(level, "MQTT session queues that become quorum queues", n_converted);
    add(level, "MQTT queues whose timeouts apply to later connections", count(has_mqtt_timeout));
    let exchanges = topology.vhosts().flat_map(|vhost| vhost.exchanges());
    let n_topics = exchanges.filter(|exchange| exchange.has_rules()).count();
    add(level, "Service Bus topics that route scheduled messages only when they are due", n_topics);
    if is_cluster {
        let vhosts = topology.vhosts().filter_map(|vhost| vhost.limits().connections);
        let users = topology.users().filter_map(|user| user.max_connections.or(user.max_channels));
        let n_limited = vhosts.count() + users.count();
        add(level, "vhosts and users whose limits count the clients of all nodes", n_limited);
    }

    let level = FeatureLevel::V4;
    let what = "Service Bus queues that refuse to cancel a message which is not scheduled";
    add(level, what, count(schedules_messages));
    let what = "streams that refuse the late entries of a replaced publisher";
    add(level, what, count(|queue| queue.kind == QueueKind::Stream && !queue.is_state_stream()));
}

/// Returns the number of MQTT queues that will become quorum queues, and lists those that cannot.
fn check_conversions(hub: &Hub, topology: &Topology, skipped: &mut Vec<String>) -> usize {
    let mut n_converted = 0;
    let mut n_unnamed = 0;
    for outcome in queues(topology).filter_map(|queue| hub.check_conversion(queue, topology)) {
        match outcome {
            Ok(()) => n_converted += 1,
            Err(_) if skipped.len() == NAMED_MAX => n_unnamed += 1,
            Err(error) => skipped.push(reason_of(&error)),
        }
    }
    if n_unnamed > 0 {
        skipped.push(format!("and {n_unnamed} more"));
    }
    n_converted
}

fn queues(topology: &Topology) -> impl Iterator<Item = &QueueMeta> {
    topology.vhosts().flat_map(|vhost| vhost.queues()).map(|queue| &**queue)
}

fn has_max_age(queue: &QueueMeta) -> bool {
    queue.settings.stream.as_ref().is_some_and(|stream| stream.max_age.is_some())
}

fn has_mqtt_timeout(queue: &QueueMeta) -> bool {
    if !queue.name.starts_with(MQTT_QUEUE_PREFIX) {
        return false;
    }
    let settings = queue.effective_settings(DeliveryLimitRules::default());
    queue.kind == QueueKind::Quorum
        || settings.consumer_timeout.is_some()
        || settings.visibility_timeout_ms.is_some()
}

fn schedules_messages(queue: &QueueMeta) -> bool {
    let settings = queue.effective_settings(DeliveryLimitRules::default());
    settings.behaviours.has(Behaviour::SchedulesMessages)
}
