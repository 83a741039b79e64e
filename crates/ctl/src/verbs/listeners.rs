//! The listeners of a node, in rabbitmqctl's form.

use super::node::text;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns the listeners of the node that responded. An overview has those of all nodes.
pub(super) fn own(overview: &Value) -> Vec<Value> {
    all(overview).filter(|listener| listener["node"] == overview["node"]).collect()
}

/// Returns an object with the listeners of each node.
pub(super) fn by_node(overview: &Value) -> Value {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for listener in all(overview) {
        nodes.entry(text(&listener["node"])).or_default().push(listener);
    }
    json!(nodes)
}

fn all(overview: &Value) -> impl Iterator<Item = Value> {
    overview["listeners"].as_array().into_iter().flatten().map(|listener| {
        let (mut listener, address) = (listener.clone(), text(&listener["ip_address"]));
        listener["interface"] =
            json!(if address.contains(':') { format!("[{address}]") } else { address });
        listener["purpose"] = json!(purpose(&text(&listener["protocol"])));
        listener
    })
}

/// Formats one of the results of [`own`].
pub(super) fn line(listener: &Value) -> String {
    format!("Interface: {}", address(listener))
}

/// Formats a listener's address, followed by its other fields.
pub(super) fn address(listener: &Value) -> String {
    let [interface, port, protocol, purpose] =
        ["interface", "port", "protocol", "purpose"].map(|key| text(&listener[key]));
    format!("{interface}, port: {port}, protocol: {protocol}, purpose: {purpose}")
}

fn purpose(protocol: &str) -> &str {
    match protocol {
        "amqp" => "AMQP 0-9-1",
        "amqp/ssl" => "AMQP 0-9-1 over TLS",
        "http" => "HTTP API",
        "https" => "HTTP API over TLS (HTTPS)",
        "http/prometheus" => "Prometheus exporter API over HTTP",
        "https/prometheus" => "Prometheus exporter API over TLS (HTTPS)",
        "clustering" => "inter-node and CLI tool communication",
        other => other,
    }
}
