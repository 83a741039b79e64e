//! How a broker begins as a node of a cluster, or finds the one that it is to join.

use super::folder::{self, FolderError, Remembered};
use super::mutual_tls::MutualTls;
use crate::clock::Clock;
use crate::config::{ClusterRole, ClusterTls, Config};
use crate::net::listener::{self, ListenError, address};
use crate::net::tls::TlsError;
use leveret_cluster::replication::wire::{ClusterId, Refused};
use leveret_cluster::replication::{Incarnation, NodeId, NodeRole, StoreMark};
use leveret_cluster::transport::{GreetError, Identity, Transport, Wrap};
use leveret_cluster::{Join, JoinError, Member, join};
use leveret_node::Membership;
use leveret_store::{MessageStore as _, RocksStore};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// How long a node waits before it asks its seeds again.
const SEEDS_EVERY: Duration = Duration::from_millis(500);

/// Nodes that may connect before they are accepted; there are few.
const BACKLOG: u32 = 64;

/// Why a broker does not begin as a node. The text is for the person who starts it.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// What the data directory remembers cannot be read.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The data directory belongs to a cluster, and the configuration does not say how to reach it.
    #[error(
        "this data directory belongs to node {0} of a cluster; set `cluster.listen` and `cluster.secret` as they were, or start with another directory"
    )]
    NotConfigured(NodeId),
    /// There is no secret.
    #[error(
        "`cluster.listen` needs `cluster.secret` or `cluster.secret_file`: the same text on all nodes, at least 8 characters"
    )]
    NoSecret,
    /// The secret cannot be read.
    #[error("cluster.secret_file: {path}: {reason}")]
    SecretFile {
        /// Which file.
        path: String,
        /// What the system said.
        reason: String,
    },
    /// Connections cannot be encrypted.
    #[error("cluster.tls: {0}")]
    Tls(#[from] TlsError),
    /// The listener cannot be opened.
    #[error("cluster.listen: {0}")]
    Listen(#[from] ListenError),
}

/// Characters of a secret, at least.
const SECRET_MIN: usize = 8;

/// What of the configuration concerns the cluster, checked.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) identity: Identity,
    /// Where the others reach this node.
    pub(crate) address: Arc<str>,
    pub(crate) role: NodeRole,
    seeds: Vec<String>,
    nodes_min: usize,
}

/// The cluster side of a broker that starts.
pub(crate) struct Started {
    pub(crate) settings: Settings,
    pub(crate) transport: Arc<Transport>,
    pub(crate) remembered: Option<Remembered>,
}

impl Started {
    /// What the agreement needs to know of this node.
    pub(crate) fn member(&self, store: &Arc<RocksStore>) -> Option<Member> {
        let remembered = self.remembered.as_ref()?;
        let disk = Arc::clone(store);
        Some(Member {
            transport: Arc::clone(&self.transport),
            address: Arc::clone(&self.settings.address),
            role: self.settings.role,
            others: remembered.others(),
            store: StoreMark(store.id().0),
            durable: Arc::new(move || disk.durable().0),
        })
    }

    /// What this node is, once it has registered.
    pub(crate) fn membership(&self, incarnation: Option<Incarnation>) -> Option<Membership> {
        let node = self.remembered.as_ref()?.node();
        incarnation.map(|incarnation| Membership { node, incarnation })
    }
}

/// Opens the listener for other nodes, if there is to be one, and finds the cluster to which this node belongs.
pub(crate) async fn begin(
    config: &Config,
    data_dir: &Path,
    clock: &Arc<Clock>,
) -> Result<Option<Started>, ClusterError> {
    let is_new = folder::is_new(data_dir);
    let mut remembered = folder::settle(data_dir)?;
    if config.cluster.listen.is_empty() {
        return match remembered {
            Some(remembered) => Err(ClusterError::NotConfigured(remembered.node())),
            None => Ok(None),
        };
    }
    let mut settings = settings(config, clock)?;
    let listen = std::slice::from_ref(&config.cluster.listen);
    // A name with several addresses: the first is where the others find it.
    let Some(listen) = address::resolve(listen)?.into_iter().next() else { return Ok(None) };
    let socket = listener::bind(listen.address, listen.ipv6_only)?.listen(BACKLOG)?;
    if let Ok(local) = socket.local_addr()
        && settings.address.ends_with(":0")
    {
        // Port 0 is for tests: the system has chosen.
        settings.address = local.to_string().into();
    }
    let seeks = remembered.is_none() && !settings.seeds.is_empty();
    if seeks && !is_new {
        warn!(
            "this broker has run before and does not look for a cluster by itself: `leveret cluster init` founds one with what \
             it has, `leveret cluster join` lets it join one"
        );
    }
    let socket = if seeks && is_new {
        // Others that wait as well are told that there is no cluster here yet.
        let waiting = Transport::new(settings.identity.clone());
        let std = socket.into_std().map_err(failed)?;
        let twin = std.try_clone().map_err(failed)?;
        waiting.listen(tokio::net::TcpListener::from_std(twin).map_err(failed)?);
        let found = find(&settings).await;
        folder::will_join(data_dir, &found)?;
        waiting.end();
        remembered = folder::settle(data_dir)?;
        tokio::net::TcpListener::from_std(std).map_err(failed)?
    } else {
        socket
    };
    if let Some(remembered) = &remembered {
        settings.identity.cluster = remembered.cluster();
        settings.identity.node = remembered.node();
        settings.address = Arc::clone(&remembered.address);
        settings.role = remembered.role();
    }
    let transport = Transport::new(settings.identity.clone());
    transport.listen(socket);
    Ok(Some(Started { settings, transport, remembered }))
}

fn failed(source: std::io::Error) -> ClusterError {
    ClusterError::Folder(FolderError::of("the cluster's listener", &source))
}

fn settings(config: &Config, clock: &Arc<Clock>) -> Result<Settings, ClusterError> {
    let cluster = &config.cluster;
    let secret = if cluster.secret_file.is_empty() {
        cluster.secret.0.clone()
    } else {
        std::fs::read_to_string(&cluster.secret_file).map_err(|error| ClusterError::SecretFile {
            path: cluster.secret_file.clone(),
            reason: error.to_string(),
        })?
    };
    let secret = secret.trim();
    if secret.chars().count() < SECRET_MIN {
        return Err(ClusterError::NoSecret);
    }
    let clock = Arc::clone(clock);
    let identity = Identity {
        cluster: ClusterId::default(),
        node: NodeId::default(),
        name: config.node_name.as_str().into(),
        secret: secret.as_bytes().into(),
        wrap: wrap(&cluster.tls)?,
        clock: Arc::new(move || clock.now()),
        draw: crate::startup::random,
    };
    let address =
        if cluster.advertise.is_empty() { reached_at(config) } else { cluster.advertise.clone() };
    let role = match cluster.role {
        ClusterRole::Data => NodeRole::Data,
        ClusterRole::Witness => NodeRole::Witness,
    };
    let seeds = cluster.seeds.iter().filter(|seed| **seed != address).cloned().collect();
    let nodes_min = cluster.seed_nodes;
    Ok(Settings { identity, address: address.into(), role, seeds, nodes_min })
}

/// What encrypts connections to other nodes, where that is wanted.
fn wrap(tls: &ClusterTls) -> Result<Option<Arc<dyn Wrap>>, ClusterError> {
    let wanted = [&tls.certfile, &tls.keyfile, &tls.cacertfile].iter().any(|file| file.is_some());
    Ok(if wanted { Some(Arc::new(MutualTls::new(tls)?)) } else { None })
}

/// Where others reach a node that says nothing of it: at its listener, or by its host name where that takes all addresses.
fn reached_at(config: &Config) -> String {
    let listen = &config.cluster.listen;
    let (host, port) = listen.rsplit_once(':').unwrap_or((listen, ""));
    let everywhere = matches!(host, "" | "0.0.0.0" | "[::]" | "*");
    if !everywhere {
        return listen.clone();
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{host}:{port}")
}

impl Settings {
    /// Asks a node to let this one join.
    pub(crate) async fn join(&self, seed: &str) -> Result<Remembered, JoinError> {
        let (name, address) = (Arc::clone(&self.identity.name), Arc::clone(&self.address));
        let wants = Join { name, address, role: self.role };
        let stranger = Identity {
            cluster: ClusterId::default(),
            node: NodeId::default(),
            ..self.identity.clone()
        };
        let (joined, cluster) = join(&stranger, seed, wants).await?;
        Ok(Remembered::new(cluster, joined.node, &self.address, self.role, &joined.others))
    }

    /// A new cluster with this node as its first.
    pub(crate) fn found(&self) -> Remembered {
        let cluster = ClusterId(u128::from_le_bytes(crate::startup::random()));
        Remembered::new(cluster, NodeId(1), &self.address, self.role, &[])
    }
}

/// A seed as it is found now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Found {
    /// Where.
    address: String,
    /// Whether that is this node, as far as that shows in the address.
    own: bool,
}

/// The seeds, each name that has several addresses in their place. A name that is not known stays what it is: to ask it says
/// what is wrong.
async fn found(seeds: &[String]) -> Vec<Found> {
    let mut all = Vec::new();
    for seed in seeds {
        let addresses = tokio::net::lookup_host(&**seed).await;
        let mut addresses: Vec<_> = addresses.map(Iterator::collect).unwrap_or_default();
        addresses.sort_unstable();
        addresses.dedup();
        match &addresses[..] {
            [] | [_] => all.push(Found { address: seed.clone(), own: false }),
            several => all.extend(
                several
                    .iter()
                    .map(|address| Found { address: address.to_string(), own: is_own(*address) }),
            ),
        }
    }
    all
}

/// Whether an address is one of this machine: what is sent there comes from there.
fn is_own(address: std::net::SocketAddr) -> bool {
    let any: std::net::IpAddr = match address {
        std::net::SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        std::net::SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    // Nothing is sent: the system only chooses the way.
    let from = std::net::UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    from.is_ok_and(|from| from.ip() == address.ip())
}

/// Whether this node is the one that founds a cluster when no seed has one: the first by its address, of all that are to be
/// there.
fn founds(own_address: &str, seeds: &[Found], nodes_min: usize) -> bool {
    if let Some(own) = seeds.iter().find(|seed| seed.own) {
        // A name may have few of its addresses at first: two nodes that do not see each other would found two clusters.
        return seeds.len() >= nodes_min && seeds.iter().all(|seed| own <= seed);
    }
    seeds.iter().all(|seed| *own_address < *seed.address)
}

/// Joins the cluster of the first seed that has one. The node whose name comes first founds one when all others have said
/// that there is none.
async fn find(settings: &Settings) -> Remembered {
    let mut told = String::new();
    loop {
        let mut without = 0;
        let seeds = found(&settings.seeds).await;
        for Found { address: seed, own } in &seeds {
            if *own {
                without += 1;
                continue;
            }
            match settings.join(seed).await {
                Ok(remembered) => {
                    info!(%seed, node = %remembered.node(), "joined the cluster");
                    return remembered;
                }
                Err(JoinError::Greet(GreetError::Refused {
                    refused: Refused::NoCluster { .. },
                    ..
                })) => without += 1,
                Err(error) => {
                    let reason = error.to_string();
                    if reason != told {
                        warn!(%reason, "not joined yet");
                        told = reason;
                    }
                }
            }
        }
        let first = founds(&settings.address, &seeds, settings.nodes_min);
        if first && without == seeds.len() {
            info!("no seed belongs to a cluster: this node founds one");
            return settings.found();
        }
        tokio::time::sleep(SEEDS_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seed(address: &str, own: bool) -> Found {
        Found { address: address.into(), own }
    }

    #[test]
    fn the_first_of_the_seeds_founds_a_cluster_and_waits_until_a_name_has_enough_addresses() {
        let named = [seed("n2:1", false), seed("n3:1", false)];
        assert!(founds("n1:1", &named, 3));
        assert!(!founds("n2:5", &named, 3));
        let (a, b, c) = ("10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1");
        let all = |own| [a, b, c].map(|address| seed(address, address == own));
        assert!(founds("n9:1", &all(a), 3));
        assert!(!founds("n9:1", &all(b), 3));
        assert!(!founds("n9:1", &all(a)[..1], 3));
        assert!(founds("n9:1", &all(a)[..1], 1));
    }

    #[test]
    fn this_machine_knows_its_own_addresses() {
        assert!(is_own("127.0.0.1:5672".parse().unwrap()));
        // Of a net for documents: nobody has it.
        assert!(!is_own("192.0.2.7:5672".parse().unwrap()));
    }
}
