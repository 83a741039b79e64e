//! Health checks, with the texts of rabbitmq-diagnostics. A failed check exits with 69.

use super::{Options, app, listeners, path_segment, status};
use crate::control_api::{AppState, AppStatus};
use crate::failure::Failure;
use anyhow::Context as _;
use leveret_api::{Node, NodeAlarm, read_list};
use serde_json::{Value, json};
use tokio::net::TcpStream;

pub(super) async fn ping(options: &Options) -> anyhow::Result<()> {
    let node = options.node_name().await?;
    let timeout_ms = options.timeout.saturating_mul(1000);
    options.print_info(&format!(
        "Will ping {node}. This only checks if the OS process is running. Timeout: {timeout_ms} ms."
    ));
    let states = [AppState::Running, AppState::Waiting, AppState::Stopped];
    app::check_state(&options.target, &states).await?;
    options.print_result("Ping succeeded", json!({}));
    Ok(())
}

pub(super) async fn check_running(options: &Options) -> anyhow::Result<()> {
    let node = options.node_name().await?;
    options.print_info(&format!("Checking if RabbitMQ is running on node {node} ..."));
    app::check_state(&options.target, &[AppState::Running]).await?;
    let message = format!("RabbitMQ on node {node} is fully booted and running");
    options.print_result(&message, json!({"result": true}));
    Ok(())
}

pub(super) async fn is_booting(options: &Options) -> anyhow::Result<()> {
    let AppStatus { node, state } = app::status(&options.target).await?;
    options.print_info(&format!("Asking node {node} for its boot status ..."));
    let is_booting = matches!(state, AppState::Starting | AppState::Waiting);
    let state = if is_booting {
        "is booting"
    } else {
        "is fully booted (check with is_running), stopped or has not started booting yet"
    };
    options
        .print_result(&format!("RabbitMQ on node {node} {state}"), json!({"result": is_booting}));
    Ok(())
}

/// One of the API's health checks.
pub(super) enum Check<'a> {
    Alarms,
    VirtualHosts,
    Port(u16),
    Protocol(&'a str),
    Certificates { within: u32, unit: &'a str },
    QuorumCritical,
    MirrorSyncCritical,
}

impl Check<'_> {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let node = options.node_name().await?;
        let (path, banner, success) = self.texts(&node);
        options.print_info(&format!("{banner} ..."));
        let result = options.target.get(&format!("/api/health/checks/{path}")).await;
        result.map_err(Failure::check_failed)?;
        let mut fields = json!({"node": node});
        match self {
            Self::Port(port) => fields["port"] = json!(port.to_string()),
            Self::Protocol(protocol) => fields["protocol"] = json!(protocol),
            _ => {}
        }
        options.print_result(&success, fields);
        Ok(())
    }

    /// Returns the last part of the check's path, its banner and its message of success.
    fn texts(&self, node: &str) -> (String, String, String) {
        match self {
            Self::Alarms => (
                "alarms".to_owned(),
                format!("Asking node {node} to report any local resource alarms"),
                no_alarms(node),
            ),
            Self::VirtualHosts => (
                "virtual-hosts".to_owned(),
                format!("Checking if all vhosts are running on node {node}"),
                format!("Node {node} reported all vhosts as running"),
            ),
            Self::Port(port) => (
                format!("port-listener/{port}"),
                format!("Asking node {node} if there's an active listener on port {port}"),
                format!("A listener for port {port} is running on node {node}."),
            ),
            Self::Protocol(name) => (
                format!("protocol-listener/{}", path_segment(name)),
                format!("Asking node {node} if there's an active listener for protocol {name}"),
                format!("A listener for protocol {name} is running on node {node}."),
            ),
            Self::Certificates { within, unit } => (
                format!("certificate-expiration/{within}/{}", path_segment(unit)),
                format!("Checking certificate expiration for all certificates on node {node}"),
                format!("No certificates are expiring within {within} {unit}."),
            ),
            Self::QuorumCritical => (
                "node-is-quorum-critical".to_owned(),
                format!("Checking if node {node} is critical for quorum of any queues/streams"),
                format!("Node {node} reported no queues/streams with minimum quorum"),
            ),
            Self::MirrorSyncCritical => (
                "node-is-mirror-sync-critical".to_owned(),
                format!("Checking if node {node} is critical for any mirrored queues"),
                format!("Node {node} reported no mirrored queues without a synchronised mirror"),
            ),
        }
    }
}

pub(super) async fn check_ports(options: &Options, address: Option<&str>) -> anyhow::Result<()> {
    let (node, listeners) = listeners::fetch(options).await?;
    let using = address.map(|address| format!(" using {address}")).unwrap_or_default();
    options.print_info(&format!(
        "Testing TCP connections to all active listeners on node {node}{using} ..."
    ));
    let remote = options.target.remote_host();
    let mut ports = Vec::new();
    for listener in &listeners {
        let port = listener.api.port;
        let hosts = hosts_to_try(&listener.api.ip_address, remote.as_deref(), address);
        connect_to_any(&hosts, port).await.with_context(|| {
            Failure::unavailable(format!("cannot connect to {}, port {port}", hosts.join(" or ")))
        })?;
        ports.push(port.to_string());
    }
    let message = format!("Successfully connected to ports {} on node {node}", ports.join(", "));
    options.print_result(&message, json!({"node": node, "listeners": listeners}));
    Ok(())
}

/// Returns the hosts at which a listener on `ip` may accept connections. `remote` is the host of
/// the management URL.
fn hosts_to_try<'a>(ip: &'a str, remote: Option<&'a str>, named: Option<&'a str>) -> Vec<&'a str> {
    let without_brackets = |host: &'a str| host.trim_start_matches('[').trim_end_matches(']');
    match (named, remote, ip) {
        (Some(host), _, _) | (None, Some(host), "0.0.0.0" | "::") => vec![without_brackets(host)],
        (None, None, "0.0.0.0") => vec!["127.0.0.1"],
        // Such a socket also accepts IPv4, and a container may have it without the address ::1.
        (None, None, "::") => vec!["::1", "127.0.0.1"],
        (None, _, ip) => vec![ip],
    }
}

/// Connects to the first host that accepts. Returns the last error if none does.
async fn connect_to_any(hosts: &[&str], port: u16) -> std::io::Result<()> {
    let mut result = Err(std::io::ErrorKind::AddrNotAvailable.into());
    for host in hosts {
        result = TcpStream::connect((*host, port)).await.map(drop);
        if result.is_ok() {
            break;
        }
    }
    result
}

pub(super) async fn alarms(options: &Options) -> anyhow::Result<()> {
    let node = options.node_name().await?;
    options.print_info(&format!("Asking node {node} to report any known resource alarms ..."));
    let alarms = cluster_alarms(&options.target.get("/api/nodes").await?);
    let lines = |is_local: bool| {
        let selected = alarms.iter().filter(|alarm| (alarm.node == node) == is_local);
        selected.map(status::alarm_line).collect::<Vec<_>>()
    };
    let local = lines(true);
    let global = lines(false);
    if alarms.is_empty() {
        options.print_result(&no_alarms(&node), json!({"node": node, "alarms": []}));
    } else if options.is_json() {
        let all = Value::from_iter(alarms.iter().map(status::alarm_json));
        let fields = json!({"node": node, "alarms": all, "local": local, "global": global});
        options.print_result(&format!("Node {node} reported alarms"), fields);
    } else {
        local.iter().chain(&global).for_each(|line| options.print_result(line, json!({})));
    }
    Ok(())
}

fn no_alarms(node: &str) -> String {
    format!("Node {node} reported no alarms, local or clusterwide")
}

/// Returns each alarm once, whether reported by its node or by a peer whose publishers it blocks.
fn cluster_alarms(nodes: &Value) -> Vec<NodeAlarm> {
    let mut alarms = Vec::new();
    for alarm in read_list::<Node>(nodes).iter().flat_map(status::alarms) {
        if !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
    }
    alarms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listener_on_all_addresses_is_reached_without_ipv6_loopback() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        connect_to_any(&hosts_to_try("::", None, None), port).await.unwrap();
        connect_to_any(&hosts_to_try("::1", None, None), port).await.unwrap_err();
    }

    #[test]
    fn named_address_replaces_every_host_and_a_url_only_a_wildcard() {
        assert_eq!(hosts_to_try("10.0.0.1", Some("broker"), Some("[::2]")), ["::2"]);
        assert_eq!(hosts_to_try("::", Some("broker"), None), ["broker"]);
        assert_eq!(hosts_to_try("10.0.0.1", Some("broker"), None), ["10.0.0.1"]);
    }

    #[test]
    fn alarm_of_an_unreachable_node_is_listed_once() {
        let peer = |node| json!({"node": node, "resource": "memory"});
        let nodes = json!([
            {"name": "a", "mem_alarm": true, "leveret_peer_alarms": [peer("c")]},
            {"name": "b", "leveret_peer_alarms": [peer("a"), peer("c")]},
            {"name": "c", "running": false},
        ]);
        let lines: Vec<_> = cluster_alarms(&nodes).iter().map(status::alarm_line).collect();
        assert_eq!(lines, ["Memory alarm on node a", "Memory alarm on node c"]);
    }
}
