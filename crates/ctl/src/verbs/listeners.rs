//! The listeners of a node, in rabbitmqctl's form.

use super::node::text;
use serde_json::{Value, json};

/// Returns the listeners of the node that responded. An overview has those of all nodes.
pub(super) fn own(overview: &Value) -> Vec<Value> {
    let all = overview["listeners"].as_array().into_iter().flatten();
    let own = all.filter(|listener| listener["node"] == overview["node"]);
    let describe = |listener: &Value| {
        let (mut listener, address) = (listener.clone(), text(&listener["ip_address"]));
        listener["interface"] =
            json!(if address.contains(':') { format!("[{address}]") } else { address });
        listener["purpose"] = json!(purpose(&text(&listener["protocol"])));
        listener
    };
    own.map(describe).collect()
}

/// Formats one of the results of [`own`].
pub(super) fn line(listener: &Value) -> String {
    let [interface, port, protocol, purpose] =
        ["interface", "port", "protocol", "purpose"].map(|key| text(&listener[key]));
    format!("Interface: {interface}, port: {port}, protocol: {protocol}, purpose: {purpose}")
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
