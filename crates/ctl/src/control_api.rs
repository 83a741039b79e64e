//! Paths and bodies of the control socket's API, shared by the tools and the broker that serves it.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Its file in the data directory.
pub const SOCKET: &str = "leveret.sock";

/// How the paths begin that are served there only.
pub const HERE_ONLY: &str = "/control/";

/// The path of a backup.
pub const BACKUP: &str = "/control/backup";

/// The path of the configuration in force: it is read there, and values of it are changed.
pub const CONFIGURATION: &str = "/control/configuration";

/// The path that ends the broker.
pub const STOP: &str = "/control/stop";

/// A backup to be made.
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupRequest {
    /// The new directory, absolute.
    pub to: PathBuf,
}

/// The backup that was made.
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupDone {
    /// Bytes of messages in it.
    pub bytes: u64,
}

/// The path of the cluster status.
pub const STATUS: &str = "/control/cluster";

/// The path that creates a cluster.
pub const INIT: &str = "/control/cluster/init";

/// The path that joins a cluster; takes a [`Seed`].
pub const JOIN: &str = "/control/cluster/join";

/// The path that leaves the cluster.
pub const LEAVE: &str = "/control/cluster/leave";

/// The path that removes a stopped node; takes a [`Named`].
pub const FORGET: &str = "/control/cluster/forget";

/// The path that transfers Raft leadership; takes a [`Named`].
pub const TRANSFER: &str = "/control/cluster/transfer";

/// A node of the cluster, by name or number.
#[derive(Debug, Deserialize, Serialize)]
pub struct Named {
    /// The name or number.
    pub node: String,
}

/// Where a node is that belongs to the cluster.
#[derive(Debug, Deserialize, Serialize)]
pub struct Seed {
    /// Its cluster address, `HOST:PORT`.
    pub seed: String,
}
