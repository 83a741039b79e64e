//! The names in a data directory that show whether a broker has run there, and in which role.

use std::fs;
use std::path::Path;

/// The message store's directory.
pub const MESSAGES: &str = "messages";

/// The metadata store's directory.
pub const META: &str = "meta";

/// The directory of the timeline and the week's samples.
#[doc(hidden)]
pub const HISTORY: &str = "history";

/// The file with the cluster and node identity of a member.
pub const MEMBER: &str = "cluster.json";

/// The file with the identity to adopt at the next start.
pub const JOINING: &str = "cluster.joining";

/// The file that makes the broker start standalone next time.
pub const LEAVING: &str = "cluster.leaving";

/// The file that keeps a broker out of service after it has left its cluster.
#[doc(hidden)]
pub const LEFT: &str = "cluster.left";

/// The file with a member's last reading of the cluster time.
#[doc(hidden)]
pub const CLUSTER_TIME: &str = "cluster-time";

/// The contents of [`LEAVING`] that make the directory a new one, which uses its seeds again.
pub const RESET: &[u8] = b"reset";

/// Returns whether no broker has run in this directory. Only a new node uses seed discovery: an
/// existing broker keeps its data, and one that has left a cluster must not rejoin it.
pub fn is_new(data_dir: &Path) -> bool {
    match fs::read(data_dir.join(LEAVING)) {
        Ok(contents) => contents == RESET,
        Err(_) => ![META, LEAVING, LEFT].iter().any(|name| data_dir.join(name).exists()),
    }
}

/// Returns whether the directory belongs to a cluster node.
pub fn is_member(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).exists()
}
