//! The listeners of a node, in rabbitmqctl's form.

use super::Options;
use crate::target::Target;
use leveret_api::{self as api, Overview};
use serde::Serialize;
use std::collections::BTreeMap;

/// The path of a node's name and listeners, which waits for no peer. Releases up to 0.4.0 ignore
/// `leveret-part`, and add the listeners of their peers.
pub(super) const OWN_OVERVIEW: &str = "/api/overview?columns=node,listeners&leveret-part=own";

/// A listener, with the fields that only rabbitmqctl has.
#[derive(Serialize)]
pub(super) struct Listener {
    #[serde(flatten)]
    pub(super) api: api::Listener,
    interface: String,
    purpose: String,
}

impl Listener {
    pub(super) fn line(&self) -> String {
        format!("Interface: {}", self.address())
    }

    /// Formats the address, followed by the other fields.
    pub(super) fn address(&self) -> String {
        let Self { api: api::Listener { port, protocol, .. }, interface, purpose } = self;
        format!("{interface}, port: {port}, protocol: {protocol}, purpose: {purpose}")
    }
}

/// Returns the name and the listeners of the target's node.
pub(super) async fn fetch(options: &Options) -> anyhow::Result<(String, Vec<Listener>)> {
    let overview = options.target.read(OWN_OVERVIEW).await?;
    let listeners = own(&overview);
    Ok((overview.node.unwrap_or_default(), listeners))
}

/// Returns the listeners of the node that responded. An overview has those of all nodes.
pub(super) fn own(overview: &Overview) -> Vec<Listener> {
    all(overview).filter(|listener| Some(&listener.api.node) == overview.node.as_ref()).collect()
}

/// Returns the listeners of each node.
pub(super) fn by_node(overview: &Overview) -> BTreeMap<String, Vec<Listener>> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for listener in all(overview) {
        nodes.entry(listener.api.node.clone()).or_default().push(listener);
    }
    nodes
}

fn all(overview: &Overview) -> impl Iterator<Item = Listener> {
    overview.listeners.iter().flatten().map(|listener| {
        let ip = &listener.ip_address;
        let interface = if ip.contains(':') { format!("[{ip}]") } else { ip.clone() };
        Listener {
            api: listener.clone(),
            interface,
            purpose: purpose(&listener.protocol).to_owned(),
        }
    })
}

fn purpose(protocol: &str) -> &str {
    match protocol {
        "amqp" => "AMQP 0-9-1",
        "amqp/ssl" => "AMQP 0-9-1 over TLS",
        "mqtt" => "MQTT",
        "mqtt/ssl" => "MQTT over TLS",
        "stomp" => "STOMP",
        "stomp/ssl" => "STOMP over TLS",
        "stream/ssl" => "stream over TLS",
        "http/web-amqp" => "AMQP 1.0 over WebSockets",
        "https/web-amqp" => "AMQP 1.0 over WebSockets and TLS (HTTPS)",
        "http/web-mqtt" => "MQTT over WebSockets",
        "https/web-mqtt" => "MQTT over WebSockets and TLS (HTTPS)",
        "http/web-stomp" => "STOMP over WebSockets",
        "https/web-stomp" => "STOMP over WebSockets and TLS (HTTPS)",
        "http" => "HTTP API",
        "https" => "HTTP API over TLS (HTTPS)",
        "http/prometheus" => "Prometheus exporter API over HTTP",
        "https/prometheus" => "Prometheus exporter API over TLS (HTTPS)",
        "clustering" => "inter-node and CLI tool communication",
        other => other,
    }
}

/// Returns the node name of the target broker.
pub(super) async fn node_name(target: &Target) -> anyhow::Result<String> {
    Ok(target.read::<Overview>(OWN_OVERVIEW).await?.node.unwrap_or_default())
}
