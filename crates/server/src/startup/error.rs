//! [`StartError`]: the reasons why a broker does not start.

use crate::cluster::settings::ClusterError;
use crate::config::ConfigError;
use crate::config::definitions::DefinitionsError;
use crate::monitor::traces::TracesError;
use crate::monitor::webhook::WebhookError;
use crate::net::listener::ListenError;
use crate::net::tls::TlsError;
use crate::storage::data_dir::DataDirError;
use leveret_auth::oauth2::KeysError;
use leveret_cluster::OpenError;
use leveret_engine::BrokerError;
use leveret_node::RecoveryError;
use leveret_store::{MetaError, StoreError};
use std::path::PathBuf;

/// An error that prevents the broker from starting. The message says what to correct.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The broker cannot start as a cluster node.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A listener cannot be opened.
    #[error("{key}: {source}")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// The cause.
        source: ListenError,
    },
    /// The TLS files are missing or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The event webhook is misconfigured.
    #[error(transparent)]
    Webhook(#[from] WebhookError),
    /// The trace export is misconfigured.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// The OAuth 2 signing keys cannot be loaded.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// An authentication backend is misconfigured.
    #[error(transparent)]
    AuthBackends(ConfigError),
    /// The metadata store cannot be opened.
    #[error(transparent)]
    Kept(#[from] MetaError),
    /// The Raft state in the metadata store cannot be recovered, or the cluster refuses it.
    #[error("{}", describe_raft_error(.0))]
    Agreement(OpenError),
    /// The message store cannot be opened.
    #[error(transparent)]
    Messages(#[from] StoreError),
    /// The data directory has messages but no metadata store.
    #[error(
        "{} has messages, but its metadata directory `meta` is missing, and starting without it \
         would remove them. Put `meta` back, or run `leveret repair`, which keeps the messages",
        .0.display()
    )]
    NoQueues(PathBuf),
    /// The queues cannot be recovered from the message store.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The storage or connection threads cannot be spawned.
    #[error("cannot start the threads of the broker: {0}")]
    Threads(std::io::Error),
    /// A definitions file cannot be imported.
    #[error(transparent)]
    Definitions(#[from] DefinitionsError),
    /// The default user or vhost cannot be created.
    #[error("cannot create the default user and vhost: {0}")]
    Defaults(BrokerError),
}

fn describe_raft_error(error: &OpenError) -> String {
    match error {
        OpenError::Cluster(_) => error.to_string(),
        _ => format!("cannot read the metadata (vhosts, users, queues): {error}"),
    }
}
