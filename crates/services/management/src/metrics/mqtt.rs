//! MQTT's clients, sessions and retained messages, for each vhost that has any.
//!
//! Every node has a copy of a vhost's store. The leader of its stream reports it, so that the sum
//! over all nodes counts it once.

use super::collector::labels;
use super::definition::Metric;
use super::scrape::Scrape;
use crate::admin::Feature;
use crate::mqtt;
use crate::state::Management;
use leveret_model::QueueMeta;
use leveret_model::view::session_store::StoreTotals;
use std::collections::BTreeMap;
use std::sync::Arc;

/// This node's part of one vhost's figures.
#[derive(Default)]
struct Figures {
    n_connections: u64,
    n_sessions: u64,
    n_offline: u64,
    n_offline_messages: u64,
    store: StoreTotals,
}

const METRICS: [Metric<Figures>; 7] = [
    Metric::gauge("leveret_mqtt_connections", "Connected MQTT clients", |f| f.n_connections),
    Metric::gauge("leveret_mqtt_sessions", "Stored MQTT sessions", |f| f.n_sessions),
    Metric::gauge(
        "leveret_mqtt_offline_sessions",
        "Stored MQTT sessions without a connection",
        |f| f.n_offline,
    ),
    Metric::gauge(
        "leveret_mqtt_offline_messages",
        "Messages that wait for offline MQTT sessions",
        |f| f.n_offline_messages,
    ),
    Metric::gauge("leveret_mqtt_wills", "Stored MQTT wills", |f| f.store.n_wills),
    Metric::gauge("leveret_mqtt_retained_messages", "Retained MQTT messages", |f| {
        f.store.n_retained
    }),
    Metric::gauge("leveret_mqtt_retained_bytes", "Memory of the retained MQTT messages", |f| {
        f.store.retained_bytes
    }),
];

pub(super) fn collect(state: &Management, scrape: &mut Scrape<'_>) {
    if !state.admin.supports(Feature::Mqtt) {
        return;
    }
    let mut vhosts = BTreeMap::<Arc<str>, Figures>::new();
    for (connection, _) in mqtt::connections(state) {
        vhosts.entry(connection.vhost).or_default().n_connections += 1;
    }
    let queues: Vec<Arc<QueueMeta>> = state.read(|topology| {
        let all = topology.vhosts().flat_map(|vhost| vhost.queues());
        all.filter(|queue| mqtt::owns(queue)).cloned().collect()
    });
    for queue in queues {
        let figures = vhosts.entry(Arc::clone(&queue.vhost)).or_default();
        let Some(led) = state.admin.queue_metrics(queue.id) else { continue };
        if !queue.is_state_stream() {
            figures.n_offline_messages +=
                if led.counts.consumers == 0 { led.counts.ready } else { 0 };
        } else if let Some(store) = state.admin.mqtt_store(&queue.vhost) {
            let sessions = store.sessions();
            let offline = sessions.iter().filter(|session| session.disconnected_at.is_some());
            figures.n_sessions = sessions.len() as u64;
            figures.n_offline = offline.count() as u64;
            figures.store = store.totals();
        }
    }
    let names: Vec<_> = vhosts.keys().map(|vhost| labels(&[("vhost", vhost)])).collect();
    scrape.objects(&METRICS, &Vec::from_iter(vhosts.into_values()), Some(&names));
}
