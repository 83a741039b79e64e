//! The `cluster_formation.k8s.*` settings, and the pods that a stateful set's naming implies.

use super::{
    Formation, Keys, ORDERED_START, Variables, address_of, host_of, join_address, own_address,
};
use crate::formation::NODES_MAX;
use crate::model::Config;

/// The keys that a variable overrides: `K8S_HOST` sets `k8s.host`.
// rabbitmq: rabbitmq_peer_discovery_k8s, up to 4.0
const WITH_VARIABLE: [&str; 9] = [
    "address_type",
    "cert_path",
    "host",
    "hostname_suffix",
    "namespace_path",
    "port",
    "scheme",
    "service_name",
    "token_path",
];

/// The variables that Bitnami's chart always sets. It starts its pods one by one, and sets
/// `target_cluster_size_hint` if it loads definitions.
const BITNAMI_CHART: [&str; 2] = ["BITNAMI_DEBUG", "RABBITMQ_FORCE_BOOT"];

/// The number of pods to look for without `target_cluster_size_hint`.
const USUAL_SIZE: usize = 3;

/// This node as a pod of a stateful set, in which only the seed pod may create the cluster.
// rabbitmq: rabbitmq_peer_discovery_k8s, from 4.1
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    /// The address of the seed pod, or `None` if this is the seed.
    pub seed: Option<String>,
    /// The addresses of the set's pods, including this one.
    pub siblings: Vec<String>,
}

impl Pod {
    /// Returns `None` if the node name has no ordinal and no seed node is configured.
    pub fn of(config: &Config, port: u16) -> Option<Self> {
        let keys = &config.cluster_formation;
        let own = own_address(config, port);
        let first = keys.get("k8s.ordinal_start").and_then(|it| it.parse().ok()).unwrap_or(0);
        let size = Formation::of(config).size_hint.unwrap_or(USUAL_SIZE).min(NODES_MAX);
        let host = host_of(&config.node_name);
        // A host name without a domain does not resolve for other pods; the API has the suffix.
        let needs_api = !host.contains('.') && keys.contains_key("k8s.service_name");
        let mut siblings: Vec<String> = Vec::new();
        if !needs_api && let Some((set, own_ordinal, domain)) = split(host, first) {
            let other = |ordinal: usize| join_address(&format!("{set}-{ordinal}{domain}"), port);
            let address =
                |ordinal| if ordinal == own_ordinal { own.clone() } else { other(ordinal) };
            siblings.extend((first..(first + size).max(own_ordinal + 1)).map(address));
        }
        let seed = match keys.get("k8s.seed_node") {
            Some(name) if *name == config.node_name => own.clone(),
            Some(name) => address_of(name, port),
            None => siblings.first()?.clone(),
        };
        if !siblings.contains(&seed) {
            siblings.push(seed.clone());
        }
        Some(Self { seed: Some(seed).filter(|seed| *seed != own), siblings })
    }
}

/// Splits `SET-ORDINAL.DOMAIN`. The domain keeps its leading dot.
fn split(host: &str, first: usize) -> Option<(&str, usize, &str)> {
    let (pod, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
    let (set, ordinal) = pod.rsplit_once('-')?;
    let ordinal: usize = ordinal.parse().ok()?;
    // Pods also have names such as `10-0-0-7`, and a deployment's may end in five digits.
    let is_ip = pod.rsplit('-').take_while(|part| part.parse::<u8>().is_ok()).count() >= 4;
    (!is_ip && (first..first + NODES_MAX).contains(&ordinal)).then_some((set, ordinal, domain))
}

/// Derives keys from the `K8S_*` variables and Bitnami's, if peer discovery is configured.
pub(super) fn read_variables(keys: &mut Keys, variables: Variables<'_>) {
    if !keys.contains_key(super::BACKEND) {
        return;
    }
    for key in WITH_VARIABLE {
        if let Some(value) = variables.get(&format!("K8S_{}", key.to_ascii_uppercase())) {
            keys.insert(format!("k8s.{key}"), value.to_owned());
        }
    }
    if BITNAMI_CHART.iter().any(|name| variables.get(name).is_some()) {
        keys.entry(ORDERED_START.into()).or_insert_with(|| "true".into());
    }
}

/// Checks the values that discovery parses.
pub(super) fn validate(keys: &Keys) -> Result<(), String> {
    let check = |key: &str, expected: &str, is_valid: fn(&str) -> bool| match keys.get(key) {
        Some(value) if !is_valid(value) => Err(format!("{key} must be {expected}, not `{value}`")),
        _ => Ok(()),
    };
    check("k8s.address_type", "hostname or ip", |it| matches!(it, "hostname" | "ip"))?;
    check("k8s.scheme", "http or https", |it| matches!(it, "http" | "https"))?;
    check(ORDERED_START, "true or false", |it| matches!(it, "true" | "false"))?;
    check("k8s.port", "a port number", |it| it.parse::<u16>().is_ok())?;
    check("k8s.ordinal_start", "a number", |it| it.parse::<u16>().is_ok())
}
