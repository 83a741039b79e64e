//! The cluster membership files in the data directory.
//!
//! | File | Meaning |
//! |---|---|
//! | `cluster.json` | the cluster and node identity of a member |
//! | `cluster.joining` | the identity to adopt at the next start |
//! | `cluster.leaving` | the broker becomes standalone at the next start |

use crate::startup::{MESSAGES, META};
use crate::storage::data_dir::write_atomically;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::NodeRole;
use leveret_cluster::wire::ClusterId;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tracing::info;

const MEMBER: &str = "cluster.json";
const JOINING: &str = "cluster.joining";
const LEAVING: &str = "cluster.leaving";

/// The suffix for retired store directories, as in `meta.before-1`.
const RETIRED_SUFFIX: &str = "before";

/// The contents of `cluster.json`: this node's identity in its cluster. The field names are the
/// file's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberRecord {
    /// The cluster id in hexadecimal, because JSON numbers cannot hold 128 bits.
    cluster: String,
    node: u64,
    /// The address at which peers reach this node.
    pub(crate) address: Arc<str>,
    pub(crate) witness: bool,
    /// The peers at the time this node joined. Empty for the node that created the cluster.
    others: Vec<(u64, Arc<str>)>,
}

/// An error in reading or writing the membership files.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct MembershipFileError {
    path: PathBuf,
    reason: String,
}

impl MembershipFileError {
    pub(crate) fn new(what: &str, error: &io::Error) -> Self {
        Self { path: what.into(), reason: error.to_string() }
    }
}

impl MemberRecord {
    pub(crate) fn new(
        cluster: ClusterId,
        node: NodeId,
        address: &str,
        role: NodeRole,
        others: &[(NodeId, Arc<str>)],
    ) -> Self {
        Self {
            cluster: cluster.to_string(),
            node: node.0,
            address: address.into(),
            witness: role == NodeRole::Witness,
            others: others.iter().map(|(node, address)| (node.0, Arc::clone(address))).collect(),
        }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId(u128::from_str_radix(&self.cluster, 16).unwrap_or_default())
    }

    pub(crate) fn node(&self) -> NodeId {
        NodeId(self.node)
    }

    pub(crate) fn role(&self) -> NodeRole {
        if self.witness { NodeRole::Witness } else { NodeRole::Data }
    }

    pub(crate) fn peers(&self) -> Vec<(NodeId, Arc<str>)> {
        let others = self.others.iter();
        others.map(|(node, address)| (NodeId(*node), Arc::clone(address))).collect()
    }
}

/// Returns whether no broker has run in this directory. Only a new node uses seed discovery: an
/// existing broker keeps its data, and one that has left a cluster must not rejoin it.
pub(crate) fn is_new(data_dir: &Path) -> bool {
    ![META, LEAVING].iter().any(|name| data_dir.join(name).exists())
}

/// Returns whether the directory belongs to a cluster node.
pub(crate) fn is_member(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).exists()
}

/// Completes a pending join or leave, and returns the resulting membership.
pub(crate) fn apply_pending(data_dir: &Path) -> Result<Option<MemberRecord>, MembershipFileError> {
    let (member, joining) = (data_dir.join(MEMBER), data_dir.join(JOINING));
    if data_dir.join(LEAVING).exists() {
        retire_stores(data_dir)?;
        let removed = if member.exists() { fs::remove_file(&member) } else { Ok(()) };
        removed.map_err(|error| failed(&member, &error))?;
        let leaving = data_dir.join(LEAVING);
        fs::remove_file(&leaving).map_err(|error| failed(&leaving, &error))?;
        info!("left the cluster; starting as an empty standalone broker");
    }
    if joining.exists() {
        let record = read(&joining)?;
        if !record.others.is_empty() {
            // The standalone Raft log and its queue ids would conflict with those of the cluster.
            retire_stores(data_dir)?;
        }
        fs::rename(&joining, &member).map_err(|error| failed(&member, &error))?;
    }
    if member.exists() { read(&member).map(Some) } else { Ok(None) }
}

/// Records that the broker joins a cluster at the next start.
pub(crate) fn schedule_join(
    data_dir: &Path,
    record: &MemberRecord,
) -> Result<(), MembershipFileError> {
    let path = data_dir.join(JOINING);
    let bytes = serde_json::to_vec_pretty(record).unwrap_or_default();
    write(&path, &bytes)
}

/// Records that the broker becomes an empty standalone broker at the next start.
pub(crate) fn schedule_leave(data_dir: &Path) -> Result<(), MembershipFileError> {
    write(&data_dir.join(LEAVING), b"")
}

/// Renames the stores so that the broker starts empty. Deleting them is left to the operator.
fn retire_stores(data_dir: &Path) -> Result<(), MembershipFileError> {
    for name in [META, MESSAGES] {
        let from = data_dir.join(name);
        if !from.exists() {
            continue;
        }
        let mut n = 1;
        let to = loop {
            let to = data_dir.join(format!("{name}.{RETIRED_SUFFIX}-{n}"));
            if !to.exists() {
                break to;
            }
            n += 1;
        };
        fs::rename(&from, &to).map_err(|error| failed(&to, &error))?;
        info!(folder = %to.display(), "store directory is no longer used and can be deleted");
    }
    Ok(())
}

fn read(path: &Path) -> Result<MemberRecord, MembershipFileError> {
    let bytes = fs::read(path).map_err(|error| failed(path, &error))?;
    serde_json::from_slice(&bytes)
        .map_err(|error| MembershipFileError { path: path.to_owned(), reason: error.to_string() })
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), MembershipFileError> {
    write_atomically(path, bytes).map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &io::Error) -> MembershipFileError {
    MembershipFileError { path: path.to_owned(), reason: error.to_string() }
}
