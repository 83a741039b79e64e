//! Paths and bodies of the control socket's API, shared by the tools and the broker that serves it.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// File name of the control socket in the data directory.
pub const SOCKET: &str = "leveret.sock";

/// Prefix of the paths that are served only on the control socket.
pub const LOCAL_ONLY_PREFIX: &str = "/control/";

/// The path that creates a backup; takes a [`BackupRequest`] and returns a [`BackupDone`].
pub const BACKUP: &str = "/control/backup";

/// The path that reads the effective configuration (GET) and changes values at run time (POST).
pub const CONFIGURATION: &str = "/control/configuration";

/// The path that shuts the broker down.
pub const STOP: &str = "/control/stop";

/// The request body of [`BACKUP`].
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupRequest {
    /// Absolute path of the directory to create.
    pub to: PathBuf,
}

/// The response body of [`BACKUP`].
#[derive(Debug, Deserialize, Serialize)]
pub struct BackupDone {
    /// Message bytes in the backup.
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

/// The request body of [`JOIN`]: any current member of the cluster.
#[derive(Debug, Deserialize, Serialize)]
pub struct Seed {
    /// The member's cluster address, `HOST:PORT`.
    pub seed: String,
}
