//! The cluster membership files in the data directory.
//!
//! | File | Meaning |
//! |---|---|
//! | `cluster.json` | the cluster and node identity of a member |
//! | `cluster.joining` | the identity to adopt at the next start |
//! | `cluster.leaving` | the broker starts standalone next time, or as new if the file says `reset` |
//! | `cluster.left` | the broker has left its cluster, and starts in maintenance mode |
//! | `cluster.former` | the addresses of the cluster that the stores were taken from |

pub(crate) mod backup;

use crate::config::data_files::{
    CLUSTER_TIME, JOINING, LEAVING, LEFT, MEMBER, MESSAGES, META, RESET,
};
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

const FORMER: &str = "cluster.former";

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
    /// The peers and their last known addresses. Empty while a new cluster has one node.
    others: Vec<(u64, Arc<str>)>,
    /// The address through which this node joined. The peers' own may not resolve here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) seed: Option<String>,
    /// Whether discovery created this cluster, and no other node has joined it yet.
    #[serde(default, rename = "provisional", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_provisional: bool,
}

/// A [`MemberRecord`] as it is stored.
#[derive(Serialize, Deserialize)]
struct StoredRecord {
    #[serde(flatten)]
    record: MemberRecord,
    /// The record's [checksum](MemberRecord::checksum). Releases up to 0.3.0 write none.
    checksum: Option<u32>,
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
            seed: None,
            is_provisional: false,
        }
    }

    /// Returns the CRC-32C of the ids and the role. Addresses are only hints.
    fn checksum(&self) -> u32 {
        let peers: Vec<u64> = self.others.iter().map(|(node, _)| *node).collect();
        let identity = serde_json::json!([self.cluster, self.node, self.witness, peers]);
        crc32c::crc32c(identity.to_string().as_bytes())
    }

    pub(super) fn provisional(self) -> Self {
        Self { is_provisional: true, ..self }
    }

    /// Returns the record with the current peers. An address replaces the stored one only once it
    /// has worked, and this node's previous address is kept until all peers are found.
    pub(super) fn with_addresses(
        &self,
        own: &Arc<str>,
        peers: &[(NodeId, Arc<str>)],
        connected: &[NodeId],
    ) -> Self {
        let other = |(node, address): &(NodeId, Arc<str>)| {
            let stored =
                self.others.iter().find(|(id, _)| *id == node.0 && !connected.contains(node));
            stored.cloned().unwrap_or_else(|| (node.0, Arc::clone(address)))
        };
        let address = if peers.len() == connected.len() { own } else { &self.address };
        let others = peers.iter().map(other).collect();
        Self { address: Arc::clone(address), others, is_provisional: false, ..self.clone() }
    }

    /// Returns every address at which a node of the cluster has been.
    pub(super) fn known_addresses(&self) -> Vec<String> {
        let addresses = self.others.iter().map(|(_, address)| address).chain([&self.address]);
        addresses.map(ToString::to_string).chain(self.seed.clone()).collect()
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

/// Completes a pending join or leave, and returns the resulting membership.
pub(crate) fn apply_pending(data_dir: &Path) -> Result<Option<MemberRecord>, MembershipFileError> {
    let member = data_dir.join(MEMBER);
    let joining = data_dir.join(JOINING);
    if data_dir.join(LEAVING).exists() {
        retire_stores(data_dir)?;
        remove(&member)?;
        let leaving = data_dir.join(LEAVING);
        if fs::read(&leaving).map_err(|error| failed(&leaving, &error))? == RESET {
            clear_departure(data_dir)?;
        } else {
            write(&data_dir.join(LEFT), b"")?;
        }
        remove(&leaving)?;
        info!("left the cluster or was reset; the broker starts empty");
    }
    if joining.exists() {
        let record = read(&joining)?;
        if !record.others.is_empty() {
            // The standalone Raft log and its queue ids would conflict with those of the cluster.
            retire_stores(data_dir)?;
        }
        clear_departure(data_dir)?;
        fs::rename(&joining, &member).map_err(|error| failed(&member, &error))?;
    }
    read_member(data_dir)
}

/// Returns the stored membership.
pub(crate) fn read_member(data_dir: &Path) -> Result<Option<MemberRecord>, MembershipFileError> {
    let member = data_dir.join(MEMBER);
    if !member.exists() {
        return Ok(None);
    }
    read(&member).map(Some).map_err(|error| {
        let reason = format!("{}. If it is corrupt, run `leveret repair`", error.reason);
        MembershipFileError { reason, ..error }
    })
}

/// Replaces the stored membership.
pub(super) fn update(data_dir: &Path, record: &MemberRecord) -> Result<(), MembershipFileError> {
    write_record(&data_dir.join(MEMBER), record)?;
    backup::update_copy(data_dir, Some(record))
}

/// Records that the broker starts as a new one the next time.
pub(super) fn schedule_reset(data_dir: &Path) -> Result<(), MembershipFileError> {
    write(&data_dir.join(LEAVING), RESET)
}

/// Records that the broker joins a cluster at the next start.
pub(crate) fn schedule_join(
    data_dir: &Path,
    record: &MemberRecord,
) -> Result<(), MembershipFileError> {
    write_record(&data_dir.join(JOINING), record)
}

/// Records that the broker becomes an empty standalone broker at the next start.
pub(crate) fn schedule_leave(data_dir: &Path) -> Result<(), MembershipFileError> {
    write(&data_dir.join(LEAVING), b"")
}

/// Returns whether the broker has left a cluster, and has not been given a new role since.
pub(super) fn has_left(data_dir: &Path) -> bool {
    data_dir.join(LEFT).exists()
}

/// Records that a broker which has left its cluster may serve again.
pub(super) fn clear_departure(data_dir: &Path) -> Result<(), MembershipFileError> {
    remove(&data_dir.join(LEFT))
}

/// Records the addresses of the cluster that the stores were taken from.
pub(super) fn store_former_peers(
    data_dir: &Path,
    addresses: &[String],
) -> Result<(), MembershipFileError> {
    write(&data_dir.join(FORMER), addresses.join("\n").as_bytes())
}

/// Returns the addresses that [`store_former_peers`] has recorded.
pub(super) fn former_peers(data_dir: &Path) -> Result<Vec<String>, MembershipFileError> {
    let path = data_dir.join(FORMER);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(failed(&path, &error)),
    }
}

/// Renames the stores and the history so that the broker starts empty. Deleting them is left to the
/// operator.
fn retire_stores(data_dir: &Path) -> Result<(), MembershipFileError> {
    remove(&data_dir.join(FORMER))?;
    remove(&data_dir.join(CLUSTER_TIME))?;
    for name in [META, MESSAGES, crate::config::data_files::HISTORY] {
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

fn remove(path: &Path) -> Result<(), MembershipFileError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(path, &error)),
        _ => Ok(()),
    }
}

fn read(path: &Path) -> Result<MemberRecord, MembershipFileError> {
    let bytes = fs::read(path).map_err(|error| failed(path, &error))?;
    let corrupt = |reason: String| MembershipFileError { path: path.to_owned(), reason };
    let StoredRecord { record, checksum } =
        serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
    if checksum.is_some_and(|checksum| checksum != record.checksum()) {
        return Err(corrupt("checksum mismatch".to_owned()));
    }
    Ok(record)
}

fn write_record(path: &Path, record: &MemberRecord) -> Result<(), MembershipFileError> {
    let stored = StoredRecord { record: record.clone(), checksum: Some(record.checksum()) };
    write(path, &serde_json::to_vec_pretty(&stored).unwrap_or_default())
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), MembershipFileError> {
    // All these files are written through the same draft.
    static DRAFT: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _draft = DRAFT.lock();
    write_atomically(path, bytes).map_err(|error| failed(path, &error))
}

fn failed(path: &Path, error: &io::Error) -> MembershipFileError {
    MembershipFileError { path: path.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_config::testing::Tree;

    #[test]
    fn record_and_its_copy_keep_their_released_names_and_bytes() {
        let released = include_str!("../../fixtures/0.4.0-cluster.json");
        let cluster = ClusterId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        let others = [(NodeId(1), "h:1".into()), (NodeId(300), "h:3".into())];
        let record = MemberRecord::new(cluster, NodeId(2), "h:2", NodeRole::Witness, &others);
        let record = MemberRecord { seed: Some("seed:1".into()), ..record.provisional() };
        let stored = Tree::with(&[("cluster.json", released)]);
        assert_eq!(read_member(&stored.0).unwrap().as_ref(), Some(&record));
        let written = Tree::with(&[("messages/other", "")]);
        update(&written.0, &record).unwrap();
        for file in ["cluster.json", "messages/cluster.json"] {
            assert_eq!(fs::read_to_string(written.0.join(file)).unwrap(), released, "{file}");
        }
    }
}
