//! Derives the `[cluster]` section from RabbitMQ's settings: the Erlang cookie, the distribution
//! port and `cluster_formation.*`. leveret's own keys win. Nothing here uses the network.

mod cookie;
mod pods;

#[cfg(test)]
mod tests;

pub use pods::Pod;

use super::error::ConfigError;
use super::model::Config;
use super::process::host_name;
use crate::data_files;
pub use crate::model::NODE_TIMEOUT_MS_MIN;
use leveret_settings::values::Secret;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const COOKIE: &str = "distributed_cookie";
const INTERFACE: &str = "distribution.listener.interface";
/// After [`apply`], this key is present only if the peer listener was derived.
const PORT: &str = "distribution.listener.port_range.min";
/// After [`apply`], this key is present only if the seeds were derived.
const BACKEND: &str = "peer_discovery_backend";
const SIZE_HINT: &str = "target_cluster_size_hint";
/// leveret's own key, for pods that start only once the previous one is ready.
const ORDERED_START: &str = "k8s.ordered_start";
const RETRY_LIMIT: &str = "discovery_retry_limit";
const RETRY_INTERVAL: &str = "discovery_retry_interval";

/// The other keys of `rabbitmq.conf` that are stored in [`Config::cluster_formation`].
pub(super) const DISTRIBUTION_KEYS: [&str; 3] = [COOKIE, INTERFACE, PORT];

/// The default port for connections between nodes.
pub const DEFAULT_PORT: u16 = 25_672;

/// The minimum length of the cluster secret in characters.
pub const SECRET_MIN: usize = 8;

/// The most nodes in a cluster. The server asserts that `leveret-cluster` agrees.
pub const NODES_MAX: usize = 64;

/// The distance between the AMQP port and the default distribution port.
// rabbitmq: RABBITMQ_DIST_PORT
const PORT_OFFSET: u16 = 20_000;

/// The defaults of the retry limit, and of the retry interval in milliseconds.
// rabbitmq: cluster_formation.discovery_retry_limit, discovery_retry_interval
const RETRY_DEFAULTS: (u32, u32) = (30, 1000);

/// The largest `amqp.max_message_size` of a cluster node, in bytes.
const MESSAGE_BYTES_MAX: u64 = 134_217_728;

type Keys = BTreeMap<String, String>;

/// The source of the addresses that a new node contacts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// `cluster.seeds`, as the operator wrote it.
    Seeds,
    /// A list of node names.
    Classic,
    /// The addresses of one DNS name.
    Dns,
    /// The pods of a Kubernetes service or stateful set.
    Kubernetes,
}

/// The peer discovery settings of a loaded configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Formation {
    pub backend: Backend,
    /// The number of nodes that the operator expects.
    pub size_hint: Option<usize>,
    /// Whether pods start one by one in spite of a size hint, so that the first cannot await them.
    pub is_ordered: bool,
    pub retry_interval: Duration,
    /// How long a new cluster waits for all of its nodes; `None` is for ever.
    pub patience: Option<Duration>,
    /// Whether `cluster.listen` was derived, and not set by the operator.
    pub is_listener_implied: bool,
}

impl Formation {
    pub fn of(config: &Config) -> Self {
        let keys = &config.cluster_formation;
        let backend = keys.get(BACKEND).and_then(|name| parse_backend(name).ok());
        let value = |key| number(keys, key).ok().flatten();
        let interval = value(RETRY_INTERVAL).unwrap_or(RETRY_DEFAULTS.1);
        let retry_interval = Duration::from_millis(interval.into());
        let limit = value(RETRY_LIMIT).unwrap_or(RETRY_DEFAULTS.0);
        let is_limited =
            backend.is_some() && keys.get(RETRY_LIMIT).is_none_or(|it| it != "unlimited");
        Self {
            backend: backend.unwrap_or(Backend::Seeds),
            size_hint: value(SIZE_HINT).map(|n| n as usize),
            is_ordered: keys.get(ORDERED_START).is_some_and(|it| it == "true"),
            retry_interval,
            patience: is_limited.then(|| retry_interval.saturating_mul(limit)),
            is_listener_implied: keys.contains_key(PORT),
        }
    }
}

/// The variables of the process. An empty value counts as unset.
#[derive(Clone, Copy)]
struct Variables<'a>(&'a [(String, String)]);

impl<'a> Variables<'a> {
    fn get(self, name: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().find(|(key, value)| key == name && !value.is_empty())?;
        Some(value)
    }
}

/// Completes `config.cluster`, and the node name if long names are used.
///
/// # Errors
/// Fails if a new node is configured for a cluster that it cannot form. A broker that has run
/// before gets a warning instead, so that its data stays available.
pub(super) fn apply(
    config: &mut Config,
    environment: &[(String, String)],
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    let variables = Variables(environment);
    let cookie = cookie::find(config.cluster_formation.remove(COOKIE), variables, warnings);
    use_long_name(config, variables, cookie.is_some());
    pods::read_variables(&mut config.cluster_formation, variables);
    let port = distribution_port(config, variables)?;
    let named = config.cluster_formation.remove(BACKEND);
    config.cluster_formation.remove(PORT);
    let can_authenticate = has_secret(config) || cookie.is_some();
    let discovery = if config.cluster.seeds.is_empty() {
        discover(config, named.as_deref(), port, can_authenticate)
    } else {
        Ok(None)
    };
    let discovery = match discovery {
        // A new node or a member is refused later, for the flag that has no effect.
        Ok(Some(_)) if is_standalone(config) && needs_tls(config, variables) => {
            warnings.push(
                "cluster_formation has no effect: -proto_dist asks for TLS; set cluster.tls".into(),
            );
            None
        }
        Err(reason) if data_files::is_new(&config.data_dir) => return Err(unusable(reason)),
        Err(reason) => {
            warnings.push(format!("cluster_formation has no effect: {reason}"));
            None
        }
        Ok(discovery) => discovery,
    };
    let is_needed = discovery.is_some() || data_files::is_member(&config.data_dir);
    let is_implied = config.cluster.listen.is_empty()
        && (discovery.is_some()
            || cookie.as_ref().is_some_and(|it| is_needed || may_listen(config, it, variables)));
    if is_implied {
        let interface = config.cluster_formation.get(INTERFACE).map_or("*", String::as_str);
        config.cluster.listen = join_address(interface, port);
        config.cluster_formation.insert(PORT.into(), port.to_string());
    }
    if is_implied || discovery.is_some() {
        config.cluster.advertise = own_address(config, port);
    }
    if !has_secret(config)
        && !config.cluster.listen.is_empty()
        && let Some(cookie) = cookie
    {
        config.cluster.secret = Secret(cookie.into_secret(warnings));
    }
    if let Some((name, seeds)) = discovery {
        config.cluster_formation.insert(BACKEND.into(), name.into());
        config.cluster.seeds = seeds;
        if config
            .cluster_formation
            .get("node_cleanup.only_log_warning")
            .is_some_and(|it| it == "false")
        {
            warnings.push(
                "cluster_formation.node_cleanup has no effect: remove a node that is gone for good \
                 with `leveret ctl forget_cluster_node`"
                    .into(),
            );
        }
    }
    Ok(())
}

/// Returns the backend's name and its seeds, or `None` if no other node is configured.
fn discover(
    config: &Config,
    named: Option<&str>,
    port: u16,
    can_authenticate: bool,
) -> Result<Option<(&'static str, Vec<String>)>, String> {
    let keys = &config.cluster_formation;
    let size_hint = number(keys, SIZE_HINT)?;
    number(keys, RETRY_INTERVAL)?;
    if keys.get(RETRY_LIMIT).is_some_and(|limit| limit != "unlimited") {
        number(keys, RETRY_LIMIT)?;
    }
    let found = match named.map_or(Ok(Backend::Classic), parse_backend)? {
        Backend::Seeds | Backend::Classic => {
            classic_seeds(config, port)?.map(|seeds| ("classic_config", seeds))
        }
        Backend::Dns => {
            let name = keys.get("dns.hostname").ok_or("the dns backend needs dns.hostname")?;
            Some(("dns", vec![join_address(name, port)]))
        }
        Backend::Kubernetes if size_hint == Some(1) && !can_authenticate => None,
        Backend::Kubernetes => {
            pods::validate(keys)?;
            Some(("k8s", Pod::of(config, port).map(|pod| pod.siblings).unwrap_or_default()))
        }
    };
    if found.is_some() && !can_authenticate {
        return Err("the nodes need a shared secret: set RABBITMQ_ERLANG_COOKIE, mount \
                    /var/lib/rabbitmq/.erlang.cookie, or set cluster.secret"
            .into());
    }
    if found.is_some() && config.amqp.max_message_size.0 > MESSAGE_BYTES_MAX {
        return Err(format!("max_message_size must be at most {MESSAGE_BYTES_MAX} in a cluster"));
    }
    Ok(found)
}

fn parse_backend(name: &str) -> Result<Backend, String> {
    let short = name.trim_matches(['\'', '"']).to_ascii_lowercase();
    let prefixes = ["rabbit_peer_discovery_", "rabbitmq_peer_discovery_"];
    match prefixes.iter().find_map(|prefix| short.strip_prefix(prefix)).unwrap_or(&short) {
        "classic_config" | "classic" | "config" => Ok(Backend::Classic),
        "dns" => Ok(Backend::Dns),
        "k8s" | "kubernetes" => Ok(Backend::Kubernetes),
        _ => Err(format!(
            "the peer discovery backend {name} is not supported; list the nodes in \
             cluster_formation.classic_config.nodes with the backend classic_config, or use dns or k8s"
        )),
    }
}

/// Returns the addresses of the listed nodes, or `None` if the list names no other node.
fn classic_seeds(config: &Config, port: u16) -> Result<Option<Vec<String>>, String> {
    let keys = config.cluster_formation.iter();
    let names = keys.filter(|(key, _)| key.starts_with("classic_config.nodes."));
    let mut names: Vec<&str> = names.map(|(_, name)| name.trim_matches(['\'', '"'])).collect();
    names.sort_unstable();
    names.dedup();
    if names.iter().all(|name| *name == config.node_name) {
        return Ok(None);
    }
    let mut seeds = Vec::new();
    for name in &names {
        let host = host_of(name);
        if host.is_empty() || host.contains(char::is_whitespace) {
            return Err(format!(
                "`{name}` in classic_config.nodes is not a name such as rabbit@host"
            ));
        }
        let n_on_host = names.iter().filter(|other| host_of(other) == host).count() as u16;
        if n_on_host > 1 {
            // Erlang asks epmd for the ports of a host's nodes. They are usually consecutive.
            let ports = DEFAULT_PORT..DEFAULT_PORT.saturating_add(n_on_host);
            if !ports.contains(&port) {
                return Err(format!(
                    "the {n_on_host} nodes on {host} must use the distribution ports from \
                     {DEFAULT_PORT} on, or be listed with their port, as in {name}:{port}"
                ));
            }
            seeds.extend(ports.map(|port| join_address(host, port)));
        } else if *name == config.node_name {
            seeds.push(own_address(config, port));
        } else {
            seeds.push(address_of(name, port));
        }
    }
    seeds.sort_unstable();
    seeds.dedup();
    Ok(Some(seeds))
}

/// Returns the port on which this node listens for peers. Its peers are assumed to use the same.
fn distribution_port(config: &Config, variables: Variables<'_>) -> Result<u16, ConfigError> {
    if let Some(port) = port_of(&config.cluster.listen) {
        return Ok(port);
    }
    let configured = config.cluster_formation.get(PORT).map(String::as_str);
    // Kubernetes sets the variable to a URL if a service is named `rabbitmq-dist`.
    let variable = variables.get("RABBITMQ_DIST_PORT").filter(|text| !text.contains("://"));
    if let Some(text) = configured.or(variable) {
        let invalid = |_| unusable(format!("the distribution port `{text}` is not a port number"));
        return text.trim().parse().map_err(invalid);
    }
    let amqp = variables.get("RABBITMQ_NODE_PORT").and_then(|port| port.parse::<u16>().ok());
    Ok(amqp.and_then(|port| port.checked_add(PORT_OFFSET)).unwrap_or(DEFAULT_PORT))
}

/// Returns whether a cookie alone opens the peer listener, so that `join_cluster` works. It must
/// not keep a standalone broker from starting, or expose one that is otherwise local.
fn may_listen(config: &Config, cookie: &cookie::Cookie, variables: Variables<'_>) -> bool {
    let is_loopback =
        |listen: &String| ["127.", "[::1]", "localhost:"].iter().any(|it| listen.starts_with(it));
    let is_local = config.amqp.listen.iter().chain(&config.amqp.tls_listen).all(is_loopback);
    let is_named =
        ["RABBITMQ_NODENAME", "RABBITMQ_DIST_PORT"].iter().any(|it| variables.get(it).is_some());
    (cookie.is_explicit || is_named || !is_local)
        && config.amqp.max_message_size.0 <= MESSAGE_BYTES_MAX
        && !needs_tls(config, variables)
}

/// Returns whether Erlang's flags ask for TLS between nodes, and nothing provides or waives it.
fn needs_tls(config: &Config, variables: Variables<'_>) -> bool {
    let wants_tls =
        |(_, value): &(String, String)| value.contains("proto_dist") && value.contains("_tls");
    config.cluster.tls.certfile.is_none()
        && variables.0.iter().any(wants_tls)
        && !config.ignore_unsupported.iter().any(|name| name == "proto_dist")
}

/// Returns whether the data directory is that of a broker that has run outside a cluster.
fn is_standalone(config: &Config) -> bool {
    !data_files::is_new(&config.data_dir) && !data_files::is_member(&config.data_dir)
}

fn has_secret(config: &Config) -> bool {
    !config.cluster.secret.0.is_empty() || !config.cluster.secret_file.is_empty()
}

/// Returns the address to advertise. As in Erlang, the node name says where the node is.
fn own_address(config: &Config, port: u16) -> String {
    let listen = &config.cluster.listen;
    let advertise = &config.cluster.advertise;
    let is_wildcard = ["*:", ":", "0.0.0.0:", "[::]:"].iter().any(|it| listen.starts_with(it));
    if !advertise.is_empty() {
        advertise.clone()
    } else if !listen.is_empty() && !is_wildcard && !config.cluster_formation.contains_key(PORT) {
        listen.clone()
    } else if config.node_name.contains('@') {
        address_of(&config.node_name, port)
    } else {
        join_address(&host_name(), port)
    }
}

/// Gives a node name without an explicit host the fully qualified host name.
// rabbitmq: RABBITMQ_USE_LONGNAME, which its image also sets for a host name with a dot
fn use_long_name(config: &mut Config, variables: Variables<'_>, has_cookie: bool) {
    let system = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let is_long = match variables.get("RABBITMQ_USE_LONGNAME") {
        Some(value) => matches!(value.to_ascii_lowercase().as_str(), "true" | "1" | "yes"),
        None => {
            has_cookie && system.contains('.') && variables.get(super::process::VOLUME).is_some()
        }
    };
    let local_part = variables.get("RABBITMQ_NODENAME").unwrap_or("rabbit");
    if is_long && config.node_name == format!("{local_part}@{}", host_name()) {
        let hosts = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
        config.node_name = format!("{local_part}@{}", qualified(&system, &hosts));
    }
}

/// Returns the name of `host` with its domain, from the text of `/etc/hosts`.
fn qualified<'a>(host: &'a str, hosts: &'a str) -> &'a str {
    let entries = hosts.lines().filter_map(|line| line.split('#').next());
    let mut names = entries.flat_map(|line| line.split_whitespace().skip(1));
    let has_domain = |name: &&str| name.split_once('.').is_some_and(|(first, _)| first == host);
    names.find(has_domain).unwrap_or(host)
}

/// Returns the host of a node name. A name without `@` is taken as a host.
pub fn host_of(name: &str) -> &str {
    name.rsplit_once('@').map_or(name, |(_, host)| host)
}

/// Returns the port of `HOST:PORT`.
pub fn port_of(address: &str) -> Option<u16> {
    address.parse::<IpAddr>().err()?;
    address.rsplit_once(':')?.1.parse().ok()
}

/// Returns the address of the node `NAME@HOST`, or `NAME@HOST:PORT` if its port is not `port`.
pub fn address_of(name: &str, port: u16) -> String {
    let host = host_of(name);
    if port_of(host).is_some() { host.to_owned() } else { join_address(host, port) }
}

/// Returns `HOST:PORT`, with brackets around an IPv6 address.
pub fn join_address(host: &str, port: u16) -> String {
    let is_bare = host.contains(':') && !host.starts_with('[');
    if is_bare { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Reads a positive number.
fn number(keys: &Keys, key: &str) -> Result<Option<u32>, String> {
    let parse = |text: &String| {
        let number = text.parse().ok().filter(|number| *number > 0);
        number.ok_or_else(|| format!("{key} must be a positive integer, not `{text}`"))
    };
    keys.get(key).map(parse).transpose()
}

fn unusable(reason: String) -> ConfigError {
    ConfigError::Unusable { key: "cluster_formation", reason }
}
