//! The bytes of what is kept: entries of the log, votes, snapshots. They are our own, so that another
//! version of openraft reads them as well.
//!
//! Every value starts with the version of its format. What follows is postcard: integers of variable
//! length, enums by the number of their variant, nothing that describes itself. A change of a type
//! in here is a new version, and the old one stays readable.

use std::sync::Arc;

use leveret_engine::{Command, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::state::{MetadataEntry, StateSnapshot};
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};

/// The version of all formats in here but snapshots.
const VERSION: u8 = 1;

/// The version of an entry that raises the feature level. Its layout is that of [`VERSION`]; the number makes 0.1.0 report a
/// later format instead of damaged bytes.
const ENTRY_WITH_LEVEL: u8 = 2;

/// The version of snapshots above feature level 0: the level, followed by the layout of [`SNAPSHOT_VERSION`].
const SNAPSHOT_WITH_LEVEL: u8 = 4;

/// The version of snapshots at feature level 0. Those of version 1 are commands of the topology and nothing else; those of version 2 do not say
/// how far nodes had the log.
const SNAPSHOT_VERSION: u8 = 3;
const SNAPSHOT_WITHOUT_WATERMARKS: u8 = 2;

/// Bytes that are not what they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FormatError {
    /// They were written by a later leveret.
    #[error(
        "version {0} of the format is not known: a later release of leveret wrote it, so run that release"
    )]
    Version(u8),
    /// They belong to a cluster whose feature level is above that of this build.
    #[error(
        "the cluster is at feature level {0}, and this release of leveret supports levels up to {max}: run a later release",
        max = FeatureLevel::SUPPORTED
    )]
    Level(FeatureLevel),
    /// They are no value of the type.
    #[error("malformed bytes: {0}")]
    Malformed(#[from] postcard::Error),
    /// Something follows the value, or nothing is there.
    #[error("malformed bytes: wrong length")]
    Length,
}

/// A change and the time at which it was proposed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StampedEntry {
    pub(super) at: Timestamp,
    pub(super) change: MetadataEntry,
}

/// Who has proposed a batch. A batch may stand in the log twice, since its proposer sends it again when it does not hear
/// what became of it: what a proposer has numbered lower than what was applied of it is not applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BatchId {
    /// The node.
    pub(super) node: u64,
    /// Counts the starts of its process.
    pub(super) start: u64,
    /// Counts the batches of that start, from 1 on; 0 is not counted.
    pub(super) number: u64,
}

/// Changes that are agreed on together, and their bytes.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    batch_id: BatchId,
    changes: Arc<[StampedEntry]>,
    bytes: Arc<[u8]>,
}

/// A place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLogId {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) index: u64,
}

/// Whom a node has voted for, and whether a majority has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredVote {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) committed: bool,
}

/// Who takes part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMembers {
    /// The voters; two groups while membership changes.
    pub(super) voters: Vec<Vec<u64>>,
    /// Everybody with an address.
    pub(super) nodes: Vec<(u64, String)>,
}

/// What an entry of the log says.
#[derive(Clone, Debug)]
pub(super) enum EntryBody {
    Blank,
    Changes(Batch),
    Members(StoredMembers),
}

/// What a snapshot holds besides the commands of the topology.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotExtras {
    /// Nodes and copies.
    pub(super) metadata: Metadata,
    /// The last batch of each node that was applied.
    pub(super) applied: Vec<BatchId>,
}

/// By node, an entry of the log that it had.
pub(super) type WatermarkList = Vec<(u64, u64)>;

/// What a snapshot is a snapshot of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    /// The last entry that is in it.
    pub(super) last: Option<StoredLogId>,
    /// The entry that made the members.
    pub(super) members_at: Option<StoredLogId>,
    pub(super) members: StoredMembers,
}

const BLANK: u8 = 0;
/// Commands of the topology alone: what was written before there were clusters.
const COMMANDS: u8 = 1;
const MEMBERS: u8 = 2;
const CHANGES: u8 = 3;

impl Batch {
    /// Takes changes from `waiting`, but not more than `changes_max`, and not many more bytes than
    /// `bytes_max`.
    pub(super) fn collect(
        batch_id: BatchId,
        waiting: &mut impl Iterator<Item = StampedEntry>,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<Self, FormatError> {
        let (mut changes, mut bytes) = (Vec::new(), postcard::to_extend(&batch_id, Vec::new())?);
        while changes.len() < changes_max && bytes.len() < bytes_max {
            let Some(stamped) = waiting.next() else { break };
            bytes = postcard::to_extend(&stamped, bytes)?;
            changes.push(stamped);
        }
        Ok(Self { batch_id, changes: changes.into(), bytes: bytes.into() })
    }

    /// A batch from its bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (batch_id, rest) = postcard::take_from_bytes(bytes)?;
        let batch = Self { batch_id, changes: decode_sequence(rest)?.into(), bytes: bytes.into() };
        batch.raises_to().map(supported).transpose()?;
        Ok(batch)
    }

    /// A batch from the bytes of one that was written before there were clusters.
    fn decode_commands(bytes: &[u8]) -> Result<Self, FormatError> {
        let commands: Vec<(Timestamp, Command)> = decode_sequence(bytes)?;
        let stamped = |(at, command)| StampedEntry { at, change: MetadataEntry::Topology(command) };
        let mut waiting = commands.into_iter().map(stamped);
        Self::collect(BatchId::default(), &mut waiting, usize::MAX, usize::MAX)
    }

    pub(super) fn batch_id(&self) -> BatchId {
        self.batch_id
    }

    pub(super) fn changes(&self) -> &[StampedEntry] {
        &self.changes
    }

    /// Whether it only notes how far nodes have the log.
    pub(super) fn has_only_watermarks(&self) -> bool {
        let note = |one: &StampedEntry| {
            matches!(one.change, MetadataEntry::Cluster(ClusterCommand::NoteLog { .. }))
        };
        self.changes.iter().all(note)
    }

    /// Whether it adds or registers a node.
    pub(super) fn adds_or_registers_node(&self) -> bool {
        use ClusterCommand::{AddNode, Register};
        let arrives = |one: &StampedEntry| {
            matches!(one.change, MetadataEntry::Cluster(AddNode { .. } | Register { .. }))
        };
        self.changes.iter().any(arrives)
    }

    /// The feature level that it raises the cluster to, if it does.
    fn raises_to(&self) -> Option<FeatureLevel> {
        let level = |one: &StampedEntry| match one.change {
            MetadataEntry::Cluster(ClusterCommand::RaiseFeatureLevel { level, .. }) => Some(level),
            _ => None,
        };
        self.changes.iter().filter_map(level).max()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

fn supported(level: FeatureLevel) -> Result<FeatureLevel, FormatError> {
    if level <= FeatureLevel::SUPPORTED { Ok(level) } else { Err(FormatError::Level(level)) }
}

/// Values until the bytes end.
fn decode_sequence<T: DeserializeOwned>(mut rest: &[u8]) -> Result<Vec<T>, FormatError> {
    let mut values = Vec::new();
    while !rest.is_empty() {
        let (value, after) = postcard::take_from_bytes(rest)?;
        values.push(value);
        rest = after;
    }
    Ok(values)
}

/// The bytes of an entry.
pub(super) fn entry(stored_log_id: StoredLogId, body: &EntryBody) -> Result<Vec<u8>, FormatError> {
    let raises = matches!(body, EntryBody::Changes(batch) if batch.raises_to().is_some());
    let version = if raises { ENTRY_WITH_LEVEL } else { VERSION };
    let mut out = postcard::to_extend(&stored_log_id, vec![version])?;
    match body {
        EntryBody::Blank => out.push(BLANK),
        EntryBody::Changes(batch) => {
            out.push(CHANGES);
            out.extend_from_slice(batch.bytes());
        }
        EntryBody::Members(members) => {
            out.push(MEMBERS);
            out = postcard::to_extend(members, out)?;
        }
    }
    Ok(out)
}

pub(super) fn read_entry(bytes: &[u8]) -> Result<(StoredLogId, EntryBody), FormatError> {
    let bytes =
        strip_version(bytes, ENTRY_WITH_LEVEL).or_else(|_| strip_version(bytes, VERSION))?;
    let (stored_log_id, rest): (StoredLogId, _) = postcard::take_from_bytes(bytes)?;
    let (kind, rest) = rest.split_first().ok_or(FormatError::Length)?;
    let body = match *kind {
        BLANK if rest.is_empty() => EntryBody::Blank,
        COMMANDS => EntryBody::Changes(Batch::decode_commands(rest)?),
        CHANGES => EntryBody::Changes(Batch::decode(rest)?),
        MEMBERS => EntryBody::Members(decode_exact(rest)?),
        _ => return Err(FormatError::Length),
    };
    Ok((stored_log_id, body))
}

/// The bytes of a small value.
pub(super) fn value<T: Serialize>(value: &T) -> Result<Vec<u8>, FormatError> {
    Ok(postcard::to_extend(value, vec![VERSION])?)
}

pub(super) fn read_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    decode_exact(strip_version(bytes, VERSION)?)
}

/// The bytes of what makes the state again.
pub(super) fn snapshot(
    state: &StateSnapshot,
    applied: &[BatchId],
    watermarks: &WatermarkList,
) -> Result<Vec<u8>, FormatError> {
    let extras = SnapshotExtras { metadata: state.metadata.clone(), applied: applied.to_vec() };
    let head = match state.metadata.feature_level() {
        FeatureLevel::V0 => vec![SNAPSHOT_VERSION],
        FeatureLevel(level) => vec![SNAPSHOT_WITH_LEVEL, level],
    };
    let mut out = postcard::to_extend(&extras, head)?;
    out = postcard::to_extend(watermarks, out)?;
    for command in &state.commands {
        out = postcard::to_extend(command, out)?;
    }
    Ok(out)
}

/// What makes the state again, the last batch of each node that is in it, and how far nodes had the log.
pub(super) fn read_snapshot(
    bytes: &[u8],
) -> Result<(StateSnapshot, Vec<BatchId>, WatermarkList), FormatError> {
    let mut level = FeatureLevel::V0;
    let ((extras, watermarks), rest) = match bytes.split_first() {
        Some((&SNAPSHOT_WITH_LEVEL, [found, rest @ ..])) => {
            level = supported(FeatureLevel(*found))?;
            postcard::take_from_bytes(rest)?
        }
        // Written before there were clusters.
        Some((&VERSION, rest)) => (<(SnapshotExtras, WatermarkList)>::default(), rest),
        Some((&SNAPSHOT_WITHOUT_WATERMARKS, rest)) => {
            let (extras, rest) = postcard::take_from_bytes(rest)?;
            ((extras, WatermarkList::new()), rest)
        }
        _ => postcard::take_from_bytes(strip_version(bytes, SNAPSHOT_VERSION)?)?,
    };
    let SnapshotExtras { metadata, applied } = extras;
    let metadata = metadata.with_feature_level(level);
    Ok((StateSnapshot { commands: decode_sequence(rest)?, metadata }, applied, watermarks))
}

fn strip_version(bytes: &[u8], version: u8) -> Result<&[u8], FormatError> {
    match bytes.split_first() {
        Some((&found, rest)) if found == version => Ok(rest),
        Some((&other, _)) => Err(FormatError::Version(other)),
        None => Err(FormatError::Length),
    }
}

fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    match postcard::take_from_bytes(bytes)? {
        (value, []) => Ok(value),
        _ => Err(FormatError::Length),
    }
}

#[cfg(test)]
mod tests;
