//! The stored formats of Raft log entries, votes and snapshots. They do not use openraft's types,
//! so they survive an openraft upgrade.
//!
//! Every value starts with a format version byte, followed by postcard: varints, enum variants by
//! position, no self-description. Changing a type here requires a new version, and the old version
//! must stay readable.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use leveret_model::{Command, Timestamp, TopologyCommand};
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[cfg(test)]
use super::state::DurableState;
use crate::legacy::raft::{self as legacy, StoredChange};
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};

/// The format version of everything except snapshots.
const VERSION: u8 = 1;

/// The version of an entry that raises the feature level. The layout is that of [`VERSION`]; the
/// different number makes 0.1.0 report a newer format instead of corruption.
const ENTRY_WITH_LEVEL: u8 = 2;

/// The version of an entry with a [`StoredChange::Current`]. Its layout is that of [`VERSION`] too,
/// and the number has the same purpose for 0.2.0.
const ENTRY_WITH_CURRENT: u8 = 3;

/// The version of snapshots above feature level 0: the level, followed by the layout of
/// [`SNAPSHOT_VERSION`]. The level decides the form of the topology commands.
/// From level 2 on, the replica section follows the log watermarks, and from level 3 on the
/// restoration section follows that.
const SNAPSHOT_WITH_LEVEL: u8 = 4;

/// The version of snapshots at feature level 0. Version 1 has only topology commands, and version 2
/// lacks the log watermarks.
const SNAPSHOT_VERSION: u8 = 3;
const SNAPSHOT_WITHOUT_WATERMARKS: u8 = 2;

/// Why stored bytes cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FormatError {
    /// A later release wrote them.
    #[error(
        "version {0} of the format is not known: a later release of leveret wrote it, so run that release"
    )]
    Version(u8),
    /// The cluster's feature level is higher than this build supports.
    #[error(
        "the cluster is at feature level {0}, and this release of leveret supports levels up to {max}: run a later release",
        max = FeatureLevel::SUPPORTED
    )]
    Level(FeatureLevel),
    /// They are not a valid encoding of the type.
    #[error("malformed bytes: a value is invalid or cut short ({0})")]
    Malformed(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    /// The value has no encoding.
    #[error("cannot encode a value: {0}")]
    Unencodable(#[from] SerializerError<Infallible, Infallible>),
    /// They are empty, or have trailing bytes.
    #[error("malformed bytes: wrong length")]
    Length,
    /// The state has no form at its own feature level.
    #[error("cannot encode the state at its feature level: {0}")]
    TooNew(String),
}

/// A change with its proposer's timestamp.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct StampedEntry {
    pub(super) at: Timestamp,
    pub(super) change: StoredChange,
}

/// Identifies a batch, for deduplication. A proposer resends a batch whose outcome it does not
/// know, so the log may contain it twice. A batch is skipped unless its id is higher than the last
/// one applied for that node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BatchId {
    /// The proposing node.
    pub(super) node: u64,
    /// The start count of that node's process.
    pub(super) start: u64,
    /// The batch's sequence number within that start, from 1. Batches with number 0 are never
    /// deduplicated.
    pub(super) number: u64,
}

/// The changes of one Raft log entry, with their encoded form.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    batch_id: BatchId,
    /// Decoded on first use: openraft reads all entries of a replay before it applies one, and
    /// small changes take several times their encoded size.
    changes: OnceLock<Arc<[StampedEntry]>>,
    bytes: Arc<[u8]>,
}

/// A Raft log id: the leader's term and node, and the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredLogId {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) index: u64,
}

/// A node's Raft vote. `committed` means that a majority has granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredVote {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) committed: bool,
}

/// The Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMembers {
    /// The voters; two sets during joint consensus.
    pub(super) voters: Vec<Vec<u64>>,
    /// All voters and learners, with their addresses.
    pub(super) nodes: Vec<(u64, String)>,
}

/// The payload of a log entry.
#[derive(Clone, Debug)]
pub(super) enum EntryBody {
    Blank,
    Changes(Batch),
    Members(StoredMembers),
}

/// The contents of a snapshot other than the topology commands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotExtras {
    /// The cluster metadata.
    pub(super) metadata: Metadata,
    /// The last applied batch of each node.
    pub(super) applied: Vec<BatchId>,
}

/// Pairs of a node id and a log index that the node is known to have stored.
pub(super) type WatermarkList = Vec<(u64, u64)>;

/// The log position and membership of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    /// The last entry that the snapshot includes.
    pub(super) last: Option<StoredLogId>,
    /// The entry that set `members`.
    pub(super) members_at: Option<StoredLogId>,
    pub(super) members: StoredMembers,
}

const BLANK: u8 = 0;
/// A legacy entry kind with only topology commands. It is read but never written.
const COMMANDS: u8 = 1;
const MEMBERS: u8 = 2;
const CHANGES: u8 = 3;

impl Batch {
    /// Takes at most `changes_max` changes from `waiting`, and stops once the batch has reached
    /// `bytes_max`.
    pub(super) fn collect(
        batch_id: BatchId,
        waiting: &mut impl Iterator<Item = StampedEntry>,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<Self, FormatError> {
        let mut changes = Vec::new();
        let mut bytes = postcard::to_vec(&batch_id)?;
        while changes.len() < changes_max && bytes.len() < bytes_max {
            let Some(stamped) = waiting.next() else { break };
            postcard::to_extend(&stamped, &mut bytes)?;
            changes.push(stamped);
        }
        let changes: Arc<[StampedEntry]> = changes.into();
        Ok(Self { batch_id, changes: OnceLock::from(changes), bytes: bytes.into() })
    }

    /// Returns a batch with the same id and no changes.
    pub(super) fn emptied(&self) -> Result<Self, FormatError> {
        Self::collect(self.batch_id, &mut std::iter::empty(), 0, 0)
    }

    /// Decodes a batch.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (batch_id, rest) = postcard::take_from_bytes(bytes)?;
        let changes: Vec<StampedEntry> = decode_sequence(rest)?;
        let level = changes.iter().filter_map(|one| one.change.raises_to()).max();
        level.map(supported).transpose()?;
        Ok(Self { batch_id, changes: OnceLock::new(), bytes: bytes.into() })
    }

    fn decode_changes(&self) -> Result<Arc<[StampedEntry]>, FormatError> {
        let rest = postcard::take_from_bytes::<BatchId>(&self.bytes)?.1;
        Ok(decode_sequence::<StampedEntry>(rest)?.into())
    }

    /// Decodes a legacy batch of the kind [`COMMANDS`].
    fn decode_commands(bytes: &[u8]) -> Result<Self, FormatError> {
        let commands: Vec<(Timestamp, Command)> = decode_sequence(bytes)?;
        let stamped = |(at, command)| StampedEntry { at, change: StoredChange::Topology(command) };
        let mut waiting = commands.into_iter().map(stamped);
        Self::collect(BatchId::default(), &mut waiting, usize::MAX, usize::MAX)
    }

    pub(super) fn batch_id(&self) -> BatchId {
        self.batch_id
    }

    #[expect(clippy::expect_used, reason = "`decode` has decoded the same bytes")]
    pub(super) fn changes(&self) -> &[StampedEntry] {
        self.changes.get_or_init(|| self.decode_changes().expect("the batch is valid"))
    }

    /// Returns whether the batch only records log watermarks.
    pub(super) fn has_only_watermarks(&self) -> bool {
        let is_watermark = |one: &StampedEntry| {
            matches!(one.change, StoredChange::Cluster(ClusterCommand::NoteLog { .. }))
        };
        self.changes().iter().all(is_watermark)
    }

    /// Returns whether the batch adds or registers a node.
    pub(super) fn adds_or_registers_node(&self) -> bool {
        use ClusterCommand::{AddNode, Register};
        let adds_node = |one: &StampedEntry| {
            matches!(one.change, StoredChange::Cluster(AddNode { .. } | Register { .. }))
        };
        self.changes().iter().any(adds_node)
    }

    /// Returns the format version of the batch's entry.
    fn version(&self) -> u8 {
        if self.changes().iter().any(|one| matches!(one.change, StoredChange::Current(_))) {
            ENTRY_WITH_CURRENT
        } else if self.raises_to().is_some() {
            ENTRY_WITH_LEVEL
        } else {
            VERSION
        }
    }

    /// Returns the feature level that the batch raises the cluster to, if any.
    fn raises_to(&self) -> Option<FeatureLevel> {
        self.changes().iter().filter_map(|one| one.change.raises_to()).max()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

fn supported(level: FeatureLevel) -> Result<FeatureLevel, FormatError> {
    if level <= FeatureLevel::SUPPORTED { Ok(level) } else { Err(FormatError::Level(level)) }
}

/// Decodes values until the input ends.
fn decode_sequence<T: DeserializeOwned>(mut rest: &[u8]) -> Result<Vec<T>, FormatError> {
    let mut values = Vec::new();
    while !rest.is_empty() {
        let (value, after) = postcard::take_from_bytes(rest)?;
        values.push(value);
        rest = after;
    }
    Ok(values)
}

/// Encodes a log entry.
pub(super) fn entry(log_id: StoredLogId, body: &EntryBody) -> Result<Vec<u8>, FormatError> {
    let version = if let EntryBody::Changes(batch) = body { batch.version() } else { VERSION };
    let mut out = vec![version];
    postcard::to_extend(&log_id, &mut out)?;
    match body {
        EntryBody::Blank => out.push(BLANK),
        EntryBody::Changes(batch) => {
            out.push(CHANGES);
            out.extend_from_slice(batch.bytes());
        }
        EntryBody::Members(members) => {
            out.push(MEMBERS);
            postcard::to_extend(members, &mut out)?;
        }
    }
    Ok(out)
}

pub(super) fn read_entry(bytes: &[u8]) -> Result<(StoredLogId, EntryBody), FormatError> {
    let bytes = match bytes {
        [ENTRY_WITH_LEVEL | ENTRY_WITH_CURRENT, rest @ ..] => rest,
        _ => strip_version(bytes, VERSION)?,
    };
    let (log_id, rest): (StoredLogId, _) = postcard::take_from_bytes(bytes)?;
    let (kind, rest) = rest.split_first().ok_or(FormatError::Length)?;
    let body = match *kind {
        BLANK if rest.is_empty() => EntryBody::Blank,
        COMMANDS => EntryBody::Changes(Batch::decode_commands(rest)?),
        CHANGES => EntryBody::Changes(Batch::decode(rest)?),
        MEMBERS => EntryBody::Members(decode_exact(rest)?),
        _ => return Err(FormatError::Length),
    };
    Ok((log_id, body))
}

/// Encodes a small value, such as a vote.
pub(super) fn value<T: Serialize>(value: &T) -> Result<Vec<u8>, FormatError> {
    let mut out = vec![VERSION];
    postcard::to_extend(value, &mut out)?;
    Ok(out)
}

pub(super) fn read_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FormatError> {
    decode_exact(strip_version(bytes, VERSION)?)
}

/// Encodes a snapshot, one topology command at a time.
pub(super) struct SnapshotWriter {
    level: FeatureLevel,
    /// The bytes so far, or the first error.
    out: Result<Vec<u8>, FormatError>,
}

impl SnapshotWriter {
    /// Starts a snapshot in a buffer of `capacity` bytes, since growing it would copy it.
    pub(super) fn new(
        extras: &SnapshotExtras,
        watermarks: &WatermarkList,
        capacity: usize,
    ) -> Self {
        let out = encode_snapshot_head(extras, watermarks, Vec::with_capacity(capacity));
        Self { level: extras.metadata.feature_level(), out }
    }

    pub(super) fn push(&mut self, command: TopologyCommand) {
        if let Ok(out) = &mut self.out
            && let Err(error) = encode_command(command, self.level, out)
        {
            self.out = Err(error);
        }
    }

    pub(super) fn finish(self) -> Result<Vec<u8>, FormatError> {
        self.out
    }
}

fn encode_snapshot_head(
    extras: &SnapshotExtras,
    watermarks: &WatermarkList,
    mut out: Vec<u8>,
) -> Result<Vec<u8>, FormatError> {
    let level = extras.metadata.feature_level();
    match level {
        FeatureLevel::V0 => out.push(SNAPSHOT_VERSION),
        FeatureLevel(level) => out.extend([SNAPSHOT_WITH_LEVEL, level]),
    }
    postcard::to_extend(extras, &mut out)?;
    postcard::to_extend(watermarks, &mut out)?;
    if level >= FeatureLevel::V2 {
        postcard::to_extend(&extras.metadata.replica_section(), &mut out)?;
    }
    if level >= FeatureLevel::V3 {
        postcard::to_extend(&extras.metadata.restoration_section(), &mut out)?;
    }
    Ok(out)
}

fn encode_command(
    command: TopologyCommand,
    level: FeatureLevel,
    out: &mut Vec<u8>,
) -> Result<(), FormatError> {
    if legacy::has_older_forms(level) {
        let older = command.into_legacy().map_err(|it| FormatError::TooNew(it.to_string()))?;
        postcard::to_extend(&older, out)?;
    } else {
        postcard::to_extend(&command, out)?;
    }
    Ok(())
}

/// Encodes a whole state as a snapshot.
#[cfg(test)]
pub(super) fn snapshot(
    state: &DurableState,
    applied: &[BatchId],
    watermarks: &WatermarkList,
) -> Result<Vec<u8>, FormatError> {
    let extras = SnapshotExtras { metadata: state.metadata.clone(), applied: applied.to_vec() };
    let mut writer = SnapshotWriter::new(&extras, watermarks, 0);
    for command in &state.commands {
        writer.push(command.clone());
    }
    writer.finish()
}

/// A snapshot whose topology commands are still encoded.
pub(super) struct OpenSnapshot<'a> {
    pub(super) extras: SnapshotExtras,
    pub(super) watermarks: WatermarkList,
    pub(super) commands: CommandReader<'a>,
}

/// Decodes the topology commands of a snapshot one at a time, and ends after an error.
#[derive(Clone)]
pub(super) struct CommandReader<'a> {
    level: FeatureLevel,
    rest: &'a [u8],
}

impl CommandReader<'_> {
    fn decode<T: DeserializeOwned>(&mut self) -> Result<T, FormatError> {
        let (value, rest) = postcard::take_from_bytes(std::mem::take(&mut self.rest))?;
        self.rest = rest;
        Ok(value)
    }
}

impl Iterator for CommandReader<'_> {
    type Item = Result<TopologyCommand, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            None
        } else if legacy::has_older_forms(self.level) {
            Some(self.decode().map(TopologyCommand::from_legacy))
        } else {
            Some(self.decode())
        }
    }
}

/// Decodes a snapshot into the state, each node's last applied batch, and the log watermarks.
#[cfg(test)]
pub(super) fn read_snapshot(
    bytes: &[u8],
) -> Result<(DurableState, Vec<BatchId>, WatermarkList), FormatError> {
    let OpenSnapshot { extras, watermarks, commands } = open_snapshot(bytes)?;
    let commands = commands.collect::<Result<_, _>>()?;
    Ok((DurableState { commands, metadata: extras.metadata }, extras.applied, watermarks))
}

/// Decodes a snapshot up to its topology commands.
pub(super) fn open_snapshot(bytes: &[u8]) -> Result<OpenSnapshot<'_>, FormatError> {
    let mut level = FeatureLevel::V0;
    let ((extras, watermarks), mut rest) = match bytes.split_first() {
        Some((&SNAPSHOT_WITH_LEVEL, [found, rest @ ..])) => {
            level = supported(FeatureLevel(*found))?;
            postcard::take_from_bytes(rest)?
        }
        // Version 1 has only topology commands.
        Some((&VERSION, rest)) => (<(SnapshotExtras, WatermarkList)>::default(), rest),
        Some((&SNAPSHOT_WITHOUT_WATERMARKS, rest)) => {
            let (extras, rest) = postcard::take_from_bytes(rest)?;
            ((extras, WatermarkList::new()), rest)
        }
        _ => postcard::take_from_bytes(strip_version(bytes, SNAPSHOT_VERSION)?)?,
    };
    let SnapshotExtras { metadata, applied } = extras;
    let mut metadata = metadata.with_feature_level(level);
    if level >= FeatureLevel::V2 {
        let (section, after) = postcard::take_from_bytes(rest)?;
        (metadata, rest) = (metadata.with_replica_section(section), after);
    }
    if level >= FeatureLevel::V3 {
        let (section, after) = postcard::take_from_bytes(rest)?;
        metadata = metadata.with_restoration_section(section);
        rest = after;
    }
    let extras = SnapshotExtras { metadata, applied };
    Ok(OpenSnapshot { extras, watermarks, commands: CommandReader { level, rest } })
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
