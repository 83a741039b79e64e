//! The addresses at which a node looks for its peers, for each discovery backend.

mod kubernetes;

use leveret_cluster::admission::discovery::{List, Presence, Rule};
use leveret_cluster::metadata::NODES_MAX;
use leveret_config::Config;
use std::net::SocketAddr;
use std::time::Duration;

use crate::config::formation::{
    Backend, DEFAULT_PORT, Formation, Pod, host_of, join_address, port_of,
};
use kubernetes::Api;

/// How long a DNS lookup may take. The resolver waits 5 s for each name server that is down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(12);

/// An address at which another node may run.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) address: String,
    /// The IP address, for a name that may not resolve yet.
    pub(super) fallback: Option<String>,
    pub(super) presence: Presence,
}

/// The discovery settings of a node.
pub(super) struct Sources {
    pub(super) formation: Formation,
    seeds: Vec<String>,
    seed_nodes: usize,
    /// The address that this node advertises.
    own: String,
    uses_tls: bool,
    pod: Option<Pod>,
    api: Option<Api>,
}

impl Sources {
    pub(super) fn new(config: &Config, own: &str) -> Self {
        let formation = Formation::of(config);
        let cluster = &config.cluster;
        let mut pod = None;
        let mut api = None;
        if formation.backend == Backend::Kubernetes {
            let port = port_of(&cluster.listen).unwrap_or(DEFAULT_PORT);
            pod = Pod::of(config, port);
            let keys = &config.cluster_formation;
            let names_api =
                ["k8s.host", "k8s.service_name"].iter().any(|key| keys.contains_key(*key));
            api = (names_api || pod.is_none())
                .then(|| Api::new(keys, host_of(&config.node_name), port));
        }
        let seeds = cluster.seeds.clone();
        let seed_nodes = cluster.seed_nodes;
        let uses_tls = cluster.tls.certfile.is_some();
        Self { formation, seeds, seed_nodes, own: own.to_owned(), uses_tls, pod, api }
    }

    /// Returns whether the node is configured to have peers.
    pub(super) fn is_configured(&self) -> bool {
        self.formation.backend != Backend::Seeds || self.seeds.iter().any(|seed| *seed != self.own)
    }

    /// Returns whether the seeds include this node's own address.
    pub(super) fn lists_this_node(&self) -> bool {
        self.seeds.contains(&self.own)
    }

    pub(super) fn has_seed_pod(&self) -> bool {
        self.pod.is_some()
    }

    /// Returns the number of nodes that the configuration names, if it names one.
    pub(super) fn expected_size(&self) -> Option<usize> {
        let is_list = matches!(self.formation.backend, Backend::Seeds | Backend::Classic);
        self.formation.size_hint.or_else(|| Some(self.seeds.len()).filter(|n| is_list && *n > 1))
    }

    /// Returns every address at which a peer may run.
    pub(super) async fn addresses(&self) -> Vec<String> {
        let candidates = self.list().await.1.into_iter().filter(|it| it.address != self.own);
        candidates.flat_map(|it| [Some(it.address), it.fallback]).flatten().collect()
    }

    /// Returns the rule, at most [`NODES_MAX`] candidates, and the reason if some are missing.
    pub(super) async fn list(&self) -> (Rule, Vec<Candidate>, Option<String>) {
        let (list, mut candidates, error) = match self.formation.backend {
            Backend::Kubernetes => self.list_pods().await,
            _ => self.list_seeds().await,
        };
        candidates.truncate(NODES_MAX);
        let patience = self.formation.patience;
        let n_parallel = self.n_parallel();
        (Rule { list, patience, n_parallel }, candidates, error)
    }

    /// Returns the number of pods that start in parallel, if this pod has a way to ask them.
    fn n_parallel(&self) -> Option<usize> {
        let can_ask =
            self.api.is_some() || self.pod.as_ref().is_some_and(|pod| pod.siblings.len() > 1);
        if !can_ask || self.formation.is_ordered {
            return None;
        }
        self.formation.size_hint.map(|size| size.min(NODES_MAX))
    }

    async fn list_seeds(&self) -> (List, Vec<Candidate>, Option<String>) {
        let Formation { backend, size_hint, .. } = self.formation;
        let mut candidates = Vec::new();
        let mut is_dns = backend == Backend::Dns;
        for seed in &self.seeds {
            let is_single = backend == Backend::Classic
                || *seed == self.own
                || seed.parse::<SocketAddr>().is_ok();
            let addresses = if is_single { Vec::new() } else { resolve(seed).await };
            // A lone name with one address may be a service that lists only this node so far.
            let is_service = |address: &SocketAddr| self.seeds.len() == 1 && self.is_own(*address);
            if addresses.len() < 2 && !addresses.iter().any(|it| is_dns || is_service(it)) {
                candidates.push(Candidate::at(seed.clone(), Presence::Configured));
                continue;
            }
            is_dns = true;
            for address in addresses {
                candidates.push(self.named(address).await);
            }
        }
        let list = match backend {
            Backend::Dns => List::Dns { size: size_hint },
            _ if is_dns => List::Dns { size: Some(self.seed_nodes) },
            _ => List::Fixed { is_first: self.seeds.iter().min() == Some(&self.own) },
        };
        (list, candidates, None)
    }

    /// Returns whether an address has this node's port and belongs to this machine.
    fn is_own(&self, address: SocketAddr) -> bool {
        port_of(&self.own) == Some(address.port())
            && std::net::UdpSocket::bind((address.ip(), 0)).is_ok()
    }

    /// Returns the candidate at an address. TLS needs its host name, which the certificate has.
    async fn named(&self, address: SocketAddr) -> Candidate {
        let by_ip = Candidate::at(address.to_string(), Presence::Configured);
        if !self.uses_tls {
            return by_ip;
        }
        let lookup = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address.ip()));
        match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(Ok(host))) => Candidate {
                address: join_address(&host, address.port()),
                fallback: Some(by_ip.address),
                presence: Presence::Configured,
            },
            _ => by_ip,
        }
    }

    async fn list_pods(&self) -> (List, Vec<Candidate>, Option<String>) {
        let listing = match &self.api {
            Some(api) => Some(api.endpoints().await),
            None => None,
        };
        let error = listing.as_ref().and_then(|listing| listing.as_ref().err().cloned());
        let listing = listing.and_then(Result::ok);
        let lists_this_pod = listing.as_ref().is_some_and(|listing| listing.has_this_pod);
        let mut candidates = listing.map(|listing| listing.others).unwrap_or_default();
        let Some(pod) = &self.pod else {
            return (
                List::Pods { size: self.formation.size_hint, lists_this_pod },
                candidates,
                error,
            );
        };
        let unlisted = if lists_this_pod { Presence::Absent } else { Presence::Guessed };
        for sibling in &pod.siblings {
            // The API's suffix may be longer than the domain in the node names.
            let pod_of = |address: &str| address.split(['.', ':']).next().map(str::to_owned);
            let is_named = sibling.parse::<SocketAddr>().is_err();
            let is_same = |it: &&mut Candidate| is_named && pod_of(&it.address) == pod_of(sibling);
            match candidates.iter_mut().find(is_same) {
                Some(listed) => listed.address.clone_from(sibling),
                None => candidates.push(Candidate::at(sibling.clone(), unlisted)),
            }
        }
        (List::Ordinals { seed: pod.seed.clone() }, candidates, error)
    }
}

impl Candidate {
    fn at(address: String, presence: Presence) -> Self {
        Self { address, fallback: None, presence }
    }
}

/// Returns the addresses of `HOST:PORT`. A host with both families counts once, by IPv4.
pub(super) async fn resolve(name: &str) -> Vec<SocketAddr> {
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name)).await;
    let mut addresses: Vec<SocketAddr> =
        found.ok().and_then(Result::ok).into_iter().flatten().collect();
    if addresses.iter().any(SocketAddr::is_ipv4) {
        addresses.retain(SocketAddr::is_ipv4);
    }
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
