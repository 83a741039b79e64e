//! Raft entries and snapshots below feature level 2, and the released types that mirror them.

use std::borrow::Cow;

use leveret_model::{BrokerError, Command, Timestamp, TopologyCommand};
use serde::{Deserialize, Serialize};

use crate::consensus::{ApplyResult, DurableState, LogCommand, OpenError, RaftOptions, RaftState};
use crate::ids::NodeId;
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};

/// Returns whether topology commands are stored and sent in their older forms at `level`.
pub(crate) fn has_older_forms(level: FeatureLevel) -> bool {
    level < FeatureLevel::V2
}

/// A change as a log entry has it. The first two variants encode like [`MetadataEntry`].
///
/// The variant decides the meaning, not the level at the entry's position. An entry that was
/// proposed before the level rose therefore has the same effect after it. The proposer, too,
/// applies this form, so it reaches the same state as a node that has only the bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoredChange {
    /// A topology command in its older form.
    Topology(Command),
    /// A cluster command, which has one form at every level.
    Cluster(ClusterCommand),
    /// Any other command, from feature level 2 on.
    Current(LogCommand),
}

impl StoredChange {
    /// Returns the form of `command` that every member can read at `level`.
    pub(crate) fn new(command: LogCommand, level: FeatureLevel) -> Result<Self, BrokerError> {
        if level < FeatureLevel::V3 && matches!(command, LogCommand::Room(_)) {
            return Err(room_needs_level_3());
        }
        if let LogCommand::Topology(command) = &command {
            level.check_command(command)?;
        }
        if !has_older_forms(level) && !matches!(command, LogCommand::Cluster(_)) {
            return Ok(Self::Current(command));
        }
        Ok(match command.into_legacy()? {
            MetadataEntry::Topology(command) => Self::Topology(command),
            MetadataEntry::Cluster(command) => Self::Cluster(command),
        })
    }

    /// Returns the feature level that the change raises the cluster to, if any.
    pub(crate) fn raises_to(&self) -> Option<FeatureLevel> {
        match self {
            Self::Cluster(ClusterCommand::RaiseFeatureLevel { level, .. }) => Some(*level),
            _ => None,
        }
    }

    /// See [`TopologyCommand::is_visible`].
    pub(crate) fn is_visible(&self) -> bool {
        !matches!(self, Self::Current(LogCommand::Topology(command)) if !command.is_visible())
    }

    /// Returns the command to apply.
    pub(crate) fn read(&self) -> Cow<'_, LogCommand> {
        let entry = match self {
            Self::Topology(command) => MetadataEntry::Topology(command.clone()),
            Self::Cluster(command) => MetadataEntry::Cluster(command.clone()),
            Self::Current(command) => return Cow::Borrowed(command),
        };
        Cow::Owned(LogCommand::from_legacy(entry))
    }
}

/// One change in the Raft log, in the form of feature levels 0 and 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MetadataEntry {
    /// A change of the topology.
    Topology(Command),
    /// A change of the cluster metadata.
    Cluster(ClusterCommand),
}

impl LogCommand {
    /// Converts an entry of feature level 0 or 1.
    #[must_use]
    pub fn from_legacy(entry: MetadataEntry) -> Self {
        match entry {
            MetadataEntry::Topology(command) => {
                Self::Topology(TopologyCommand::from_legacy(command))
            }
            MetadataEntry::Cluster(command) => Self::Cluster(command),
        }
    }

    /// Returns the command in the form of feature levels 0 and 1.
    ///
    /// # Errors
    /// [`BrokerError::Validation`] for a command that has no such form.
    pub fn into_legacy(self) -> Result<MetadataEntry, BrokerError> {
        match self {
            Self::Topology(command) => command.into_legacy().map(MetadataEntry::Topology),
            Self::Cluster(command) => Ok(MetadataEntry::Cluster(command)),
            Self::Room(_) => Err(room_needs_level_3()),
        }
    }
}

fn room_needs_level_3() -> BrokerError {
    BrokerError::Validation("a report on disk space needs feature level 3".into())
}

/// A snapshot of the durable state, in the form of feature levels 0 and 1.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateSnapshot {
    /// The commands that rebuild the topology from an empty one.
    pub commands: Vec<Command>,
    /// The cluster metadata.
    pub metadata: Metadata,
}

impl DurableState {
    /// Converts a snapshot of feature level 0 or 1.
    #[must_use]
    pub fn from_legacy(StateSnapshot { commands, metadata }: StateSnapshot) -> Self {
        let commands = commands.into_iter().map(TopologyCommand::from_legacy).collect();
        Self { commands, metadata }
    }

    /// Returns the state in the form of feature levels 0 and 1.
    ///
    /// # Errors
    /// As [`TopologyCommand::into_legacy`].
    pub fn into_legacy(self) -> Result<StateSnapshot, BrokerError> {
        Ok(StateSnapshot { commands: older_forms(self.commands)?, metadata: self.metadata })
    }
}

impl RaftState {
    /// Applies a committed entry. Queue assignments are updated for a topology change before the
    /// next entry is applied.
    pub fn apply(&mut self, entry: &MetadataEntry, from: NodeId, _now: Timestamp) -> ApplyResult {
        let command = LogCommand::from_legacy(entry.clone());
        if let LogCommand::Topology(command) = &command {
            self.topology.release_names_of(command);
        }
        self.apply_command(&command, from)
    }

    /// Returns a snapshot of the durable state.
    ///
    /// # Panics
    /// As [`Topology::snapshot_commands`](leveret_model::Topology::snapshot_commands).
    #[must_use]
    pub fn snapshot(&self) -> StateSnapshot {
        let commands = self.topology.snapshot_commands();
        let metadata = self.metadata.clone();
        StateSnapshot { commands, metadata }
    }
}

impl RaftOptions {
    /// Sets the bootstrap commands. A new broker may be held at any level, so each must have
    /// an older form.
    ///
    /// # Errors
    /// [`OpenError::First`] for a command that has none.
    #[doc(hidden)]
    pub fn with_bootstrap(self, commands: Vec<TopologyCommand>) -> Result<Self, OpenError> {
        Ok(Self { first: older_forms(commands).map_err(OpenError::First)?, ..self })
    }
}

fn older_forms(commands: Vec<TopologyCommand>) -> Result<Vec<Command>, BrokerError> {
    commands.into_iter().map(TopologyCommand::into_legacy).collect()
}
