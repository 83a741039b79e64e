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

use super::agreed::{Agreed, State};
use crate::replication::{ClusterCommand, FeatureLevel, Metadata};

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
const SNAPSHOT_WITHOUT_REACHED: u8 = 2;

/// Bytes that are not what they should be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BytesError {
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
pub(super) struct Stamped {
    pub(super) at: Timestamp,
    pub(super) change: Agreed,
}

/// Who has proposed a batch. A batch may stand in the log twice, since its proposer sends it again when it does not hear
/// what became of it: what a proposer has numbered lower than what was applied of it is not applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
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
    origin: Origin,
    changes: Arc<[Stamped]>,
    bytes: Arc<[u8]>,
}

/// A place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) index: u64,
}

/// Whom a node has voted for, and whether a majority has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) committed: bool,
}

/// Who takes part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Members {
    /// The voters; two groups while membership changes.
    pub(super) voters: Vec<Vec<u64>>,
    /// Everybody with an address.
    pub(super) nodes: Vec<(u64, String)>,
}

/// What an entry of the log says.
#[derive(Clone, Debug)]
pub(super) enum Body {
    Blank,
    Changes(Batch),
    Members(Members),
}

/// What a snapshot holds besides the commands of the topology.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Besides {
    /// Nodes and copies.
    pub(super) metadata: Metadata,
    /// The last batch of each node that was applied.
    pub(super) applied: Vec<Origin>,
}

/// By node, an entry of the log that it had.
pub(super) type Reached = Vec<(u64, u64)>;

/// What a snapshot is a snapshot of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SnapshotHeader {
    /// The last entry that is in it.
    pub(super) last: Option<Place>,
    /// The entry that made the members.
    pub(super) members_at: Option<Place>,
    pub(super) members: Members,
}

const BLANK: u8 = 0;
/// Commands of the topology alone: what was written before there were clusters.
const COMMANDS: u8 = 1;
const MEMBERS: u8 = 2;
const CHANGES: u8 = 3;

impl Batch {
    /// Takes changes from `waiting`, but not more than `changes_max`, and not many more bytes than
    /// `bytes_max`.
    pub(super) fn gather(
        origin: Origin,
        waiting: &mut impl Iterator<Item = Stamped>,
        changes_max: usize,
        bytes_max: usize,
    ) -> Result<Self, BytesError> {
        let (mut changes, mut bytes) = (Vec::new(), postcard::to_extend(&origin, Vec::new())?);
        while changes.len() < changes_max && bytes.len() < bytes_max {
            let Some(stamped) = waiting.next() else { break };
            bytes = postcard::to_extend(&stamped, bytes)?;
            changes.push(stamped);
        }
        Ok(Self { origin, changes: changes.into(), bytes: bytes.into() })
    }

    /// A batch from its bytes.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, BytesError> {
        let (origin, rest) = postcard::take_from_bytes(bytes)?;
        let batch = Self { origin, changes: sequence(rest)?.into(), bytes: bytes.into() };
        batch.raises_to().map(supported).transpose()?;
        Ok(batch)
    }

    /// A batch from the bytes of one that was written before there were clusters.
    fn decode_commands(bytes: &[u8]) -> Result<Self, BytesError> {
        let commands: Vec<(Timestamp, Command)> = sequence(bytes)?;
        let stamped = |(at, command)| Stamped { at, change: Agreed::Topology(command) };
        let mut waiting = commands.into_iter().map(stamped);
        Self::gather(Origin::default(), &mut waiting, usize::MAX, usize::MAX)
    }

    pub(super) fn origin(&self) -> Origin {
        self.origin
    }

    pub(super) fn changes(&self) -> &[Stamped] {
        &self.changes
    }

    /// Whether it only notes how far nodes have the log.
    pub(super) fn is_notes(&self) -> bool {
        let note =
            |one: &Stamped| matches!(one.change, Agreed::Cluster(ClusterCommand::NoteLog { .. }));
        self.changes.iter().all(note)
    }

    /// Whether it adds or registers a node.
    pub(super) fn has_arrival(&self) -> bool {
        use ClusterCommand::{AddNode, Register};
        let arrives =
            |one: &Stamped| matches!(one.change, Agreed::Cluster(AddNode { .. } | Register { .. }));
        self.changes.iter().any(arrives)
    }

    /// The feature level that it raises the cluster to, if it does.
    fn raises_to(&self) -> Option<FeatureLevel> {
        let level = |one: &Stamped| match one.change {
            Agreed::Cluster(ClusterCommand::RaiseFeatureLevel { level, .. }) => Some(level),
            _ => None,
        };
        self.changes.iter().filter_map(level).max()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

fn supported(level: FeatureLevel) -> Result<FeatureLevel, BytesError> {
    if level <= FeatureLevel::SUPPORTED { Ok(level) } else { Err(BytesError::Level(level)) }
}

/// Values until the bytes end.
fn sequence<T: DeserializeOwned>(mut rest: &[u8]) -> Result<Vec<T>, BytesError> {
    let mut values = Vec::new();
    while !rest.is_empty() {
        let (value, after) = postcard::take_from_bytes(rest)?;
        values.push(value);
        rest = after;
    }
    Ok(values)
}

/// The bytes of an entry.
pub(super) fn entry(place: Place, body: &Body) -> Result<Vec<u8>, BytesError> {
    let raises = matches!(body, Body::Changes(batch) if batch.raises_to().is_some());
    let version = if raises { ENTRY_WITH_LEVEL } else { VERSION };
    let mut out = postcard::to_extend(&place, vec![version])?;
    match body {
        Body::Blank => out.push(BLANK),
        Body::Changes(batch) => {
            out.push(CHANGES);
            out.extend_from_slice(batch.bytes());
        }
        Body::Members(members) => {
            out.push(MEMBERS);
            out = postcard::to_extend(members, out)?;
        }
    }
    Ok(out)
}

pub(super) fn read_entry(bytes: &[u8]) -> Result<(Place, Body), BytesError> {
    let bytes = versioned(bytes, ENTRY_WITH_LEVEL).or_else(|_| versioned(bytes, VERSION))?;
    let (place, rest): (Place, _) = postcard::take_from_bytes(bytes)?;
    let (kind, rest) = rest.split_first().ok_or(BytesError::Length)?;
    let body = match *kind {
        BLANK if rest.is_empty() => Body::Blank,
        COMMANDS => Body::Changes(Batch::decode_commands(rest)?),
        CHANGES => Body::Changes(Batch::decode(rest)?),
        MEMBERS => Body::Members(whole(rest)?),
        _ => return Err(BytesError::Length),
    };
    Ok((place, body))
}

/// The bytes of a small value.
pub(super) fn value<T: Serialize>(value: &T) -> Result<Vec<u8>, BytesError> {
    Ok(postcard::to_extend(value, vec![VERSION])?)
}

pub(super) fn read_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BytesError> {
    whole(versioned(bytes, VERSION)?)
}

/// The bytes of what makes the state again.
pub(super) fn snapshot(
    state: &State,
    applied: &[Origin],
    reached: &Reached,
) -> Result<Vec<u8>, BytesError> {
    let besides = Besides { metadata: state.metadata.clone(), applied: applied.to_vec() };
    let head = match state.metadata.feature_level() {
        FeatureLevel::V0 => vec![SNAPSHOT_VERSION],
        FeatureLevel(level) => vec![SNAPSHOT_WITH_LEVEL, level],
    };
    let mut out = postcard::to_extend(&besides, head)?;
    out = postcard::to_extend(reached, out)?;
    for command in &state.commands {
        out = postcard::to_extend(command, out)?;
    }
    Ok(out)
}

/// What makes the state again, the last batch of each node that is in it, and how far nodes had the log.
pub(super) fn read_snapshot(bytes: &[u8]) -> Result<(State, Vec<Origin>, Reached), BytesError> {
    let mut level = FeatureLevel::V0;
    let ((besides, reached), rest) = match bytes.split_first() {
        Some((&SNAPSHOT_WITH_LEVEL, [found, rest @ ..])) => {
            level = supported(FeatureLevel(*found))?;
            postcard::take_from_bytes(rest)?
        }
        // Written before there were clusters.
        Some((&VERSION, rest)) => (<(Besides, Reached)>::default(), rest),
        Some((&SNAPSHOT_WITHOUT_REACHED, rest)) => {
            let (besides, rest) = postcard::take_from_bytes(rest)?;
            ((besides, Reached::new()), rest)
        }
        _ => postcard::take_from_bytes(versioned(bytes, SNAPSHOT_VERSION)?)?,
    };
    let Besides { metadata, applied } = besides;
    let metadata = metadata.with_feature_level(level);
    Ok((State { commands: sequence(rest)?, metadata }, applied, reached))
}

fn versioned(bytes: &[u8], version: u8) -> Result<&[u8], BytesError> {
    match bytes.split_first() {
        Some((&found, rest)) if found == version => Ok(rest),
        Some((&other, _)) => Err(BytesError::Version(other)),
        None => Err(BytesError::Length),
    }
}

fn whole<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BytesError> {
    match postcard::take_from_bytes(bytes)? {
        (value, []) => Ok(value),
        _ => Err(BytesError::Length),
    }
}

#[cfg(test)]
mod tests;
