//! The cluster configuration of this node, validated and with its secret and certificates read.

use std::sync::Arc;

use axum::routing::post;
use axum::{Json, Router};
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::NodeRole;
use leveret_cluster::transport::Identity;
use leveret_cluster::wire::ClusterId;
use leveret_cluster::{JoinError, JoinRequest, join};
use leveret_config::Config;
use leveret_management::decode_text;
use tracing::warn;

use super::membership::{MemberRecord, MembershipFileError};
use super::mutual_tls::MutualTls;
use super::sources::Sources;
use super::standing::{Rank, Role, STANDING, Standing};
use crate::clock::Clock;
use crate::config::ClusterRole;
use crate::config::formation::SECRET_MIN;
use crate::net::listener::ListenError;
use crate::net::tls::TlsError;
use crate::random::random;

/// An error in starting as a cluster node.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The membership files cannot be read or written.
    #[error(transparent)]
    Folder(#[from] MembershipFileError),
    /// The data directory belongs to a cluster node, but clustering is not configured.
    #[error(
        "this data directory belongs to node {0} of a cluster; restore its Erlang cookie or `cluster.listen` and `cluster.secret`, or use another directory"
    )]
    NotConfigured(NodeId),
    /// The cluster secret is missing or too short.
    #[error(
        "`cluster.listen` needs an Erlang cookie, or `cluster.secret` or `cluster.secret_file` with at least 8 characters, identical on all nodes"
    )]
    NoSecret,
    /// The secret file cannot be read.
    #[error("cluster.secret_file: {path}: {reason}")]
    SecretFile {
        /// The file's path.
        path: String,
        /// The system error.
        reason: String,
    },
    /// The `cluster.tls` files are missing or invalid.
    #[error("cluster.tls: {0}")]
    Tls(#[from] TlsError),
    /// The peer listener cannot be opened.
    #[error("cluster.listen: {0}")]
    Listen(#[from] ListenError),
}

/// The validated cluster configuration.
#[derive(Clone)]
pub(crate) struct ClusterSettings {
    pub(crate) identity: Identity,
    /// The address at which peers reach this node.
    pub(crate) address: Arc<str>,
    pub(crate) role: NodeRole,
    /// The TLS layer of `identity`, for reloads.
    pub(crate) tls: Option<Arc<MutualTls>>,
    pub(super) sources: Arc<Sources>,
    /// Whether this process has found its cluster by discovery.
    pub(super) is_first_start: bool,
}

/// Reads the secret and the certificates.
pub(super) fn settings(
    config: &Config,
    clock: &Arc<Clock>,
) -> Result<ClusterSettings, ClusterError> {
    let cluster = &config.cluster;
    let secret = if cluster.secret_file.is_empty() {
        cluster.secret.0.clone()
    } else {
        std::fs::read(&cluster.secret_file).map(decode_secret).map_err(|error| {
            ClusterError::SecretFile {
                path: cluster.secret_file.clone(),
                reason: error.to_string(),
            }
        })?
    };
    let secret = secret.trim();
    if secret.chars().count() < SECRET_MIN {
        return Err(ClusterError::NoSecret);
    }
    let clock = Arc::clone(clock);
    let tls = MutualTls::new(&cluster.tls)?.map(Arc::new);
    let identity = Identity {
        cluster: ClusterId::default(),
        node: NodeId::default(),
        name: config.node_name.as_str().into(),
        secret: secret.as_bytes().into(),
        wrap: tls.clone().map(|tls| tls as _),
        clock: Arc::new(move || clock.now()),
        draw: random,
    };
    let address = if cluster.advertise.is_empty() {
        default_advertise(config)
    } else {
        cluster.advertise.clone()
    };
    let role = match cluster.role {
        ClusterRole::Data => NodeRole::Data,
        ClusterRole::Witness => NodeRole::Witness,
    };
    let sources = Arc::new(Sources::new(config, &address));
    let address = address.into();
    Ok(ClusterSettings { identity, address, role, tls, sources, is_first_start: false })
}

/// Returns the default for `cluster.advertise`: the listen address, with the host name in place of
/// a wildcard.
fn default_advertise(config: &Config) -> String {
    let listen = &config.cluster.listen;
    let (host, port) = listen.rsplit_once(':').unwrap_or((listen, ""));
    let is_wildcard = matches!(host, "" | "0.0.0.0" | "[::]" | "*");
    if !is_wildcard {
        return listen.clone();
    }
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{host}:{port}")
}

impl ClusterSettings {
    /// Takes on the identity of a member. The address stays the configured one.
    pub(super) fn adopt(&mut self, record: Option<&MemberRecord>) {
        if let Some(record) = record {
            self.identity.cluster = record.cluster();
            self.identity.node = record.node();
            self.role = record.role();
        }
    }

    pub(super) fn rank(&self) -> Rank {
        let address = self.address.to_string();
        let name = self.identity.name.to_string();
        Rank { is_unlisted: !self.sources.lists_this_node(), address, name }
    }

    /// Returns the route that tells other nodes this one's `role`.
    pub(super) fn standing_router(&self, role: Role) -> Router {
        let standing = Standing { rank: self.rank(), role };
        Router::new().route(STANDING, post(async move || Json(standing)))
    }

    /// Joins the cluster that `seed` belongs to.
    pub(crate) async fn join(&self, seed: &str) -> Result<MemberRecord, JoinError> {
        let name = Arc::clone(&self.identity.name);
        let address = Arc::clone(&self.address);
        let request = JoinRequest { name, address, role: self.role };
        let non_member = Identity {
            cluster: ClusterId::default(),
            node: NodeId::default(),
            ..self.identity.clone()
        };
        let (joined, cluster) = join(&non_member, seed, request).await?;
        let mut record =
            MemberRecord::new(cluster, joined.node, &self.address, self.role, &joined.others);
        record.seed = Some(seed.to_owned());
        Ok(record)
    }

    /// Returns the membership of the first node of a new cluster.
    pub(crate) fn create_cluster(&self) -> MemberRecord {
        let cluster = ClusterId(u128::from_le_bytes(random()));
        MemberRecord::new(cluster, NodeId(1), &self.address, self.role, &[])
    }
}

/// Decodes `cluster.secret_file`. UTF-8 is taken as it is, even with a byte order mark: older
/// releases count the mark as part of the secret, and an upgraded node must still match them.
fn decode_secret(bytes: Vec<u8>) -> String {
    let text =
        String::from_utf8(bytes).unwrap_or_else(|it| decode_text(it.as_bytes()).into_owned());
    if text.starts_with('\u{feff}') || text.contains('\0') {
        warn!(
            "cluster.secret_file has a UTF-8 byte order mark or NUL bytes, which count as part of \
             the secret; save it in the same way on every node"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_and_utf8_is_unchanged() {
        let text = "\u{feff}sécret\r\n";
        assert_eq!(
            decode_secret(text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            "sécret\n"
        );
        assert_eq!(decode_secret(text.into()), text);
    }
}
