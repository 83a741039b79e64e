//! What is agreed on: one log for changes of the topology and for those of nodes and copies, one state of two halves.

use leveret_engine::{BrokerError, Command, Timestamp, Topology, TopologyConfig};
use serde::{Deserialize, Serialize};

use super::{ClusterCommandError, ClusterResult, TopologyOutcome};
use crate::ids::NodeId;
use crate::metadata::{ClusterCommand, ClusterReply, Metadata, MetadataChanges, MetadataError};

/// One change. What is written down has the variants by their number: new ones go to the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MetadataEntry {
    /// Of the topology.
    Topology(Command),
    /// Of nodes and copies.
    Cluster(ClusterCommand),
}

/// What came of one.
#[derive(Debug)]
pub enum ApplyResult {
    /// Of a change of the topology.
    Topology(TopologyOutcome),
    /// Of a change of nodes and copies.
    Cluster(Result<ClusterReply, MetadataError>),
}

impl ApplyResult {
    /// What a change of the topology came to.
    pub(super) fn into_topology(self) -> TopologyOutcome {
        match self {
            Self::Topology(settled) => settled,
            Self::Cluster(_) => Err(wrong_kind()).into(),
        }
    }

    /// What a change of nodes and copies came to.
    pub(super) fn into_cluster(self) -> ClusterResult {
        match self {
            Self::Cluster(decided) => decided.map_err(ClusterCommandError::from),
            Self::Topology(_) => Err(ClusterCommandError::NotAgreed(wrong_kind())),
        }
    }
}

fn wrong_kind() -> BrokerError {
    BrokerError::Internal("a change was applied as one of another kind".into())
}

/// What makes the durable state again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateSnapshot {
    /// The topology, from nothing.
    pub commands: Vec<Command>,
    /// Nodes and copies.
    pub metadata: Metadata,
}

/// A command of a snapshot that this build refuses. Going on without it would drop a queue and then its messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "command {number} of the Raft snapshot is refused ({reason}); run the release of leveret that wrote the snapshot"
)]
pub(super) struct SnapshotRefused {
    /// Its position, from 1. The command itself may contain a password hash.
    number: usize,
    reason: String,
}

impl Metadata {
    /// Whether a command is a deletion that an earlier leader of its queue decided on. Applying it changes nothing.
    #[must_use]
    pub fn supersedes(&self, command: &Command) -> bool {
        let Command::InEpoch { epoch, command } = command else { return false };
        let Command::DeleteQueue { id: Some(queue), .. } = **command else { return false };
        self.queue(queue).is_some_and(|record| record.epoch.0 > *epoch)
    }
}

/// Both halves of the state, for whoever has both.
#[derive(Debug)]
pub struct RaftState {
    /// The topology.
    pub topology: Topology,
    /// Nodes and copies.
    pub metadata: Metadata,
}

impl RaftState {
    pub(super) fn new(config: TopologyConfig) -> Self {
        Self { topology: Topology::new(config), metadata: Metadata::default() }
    }

    /// The state that was kept.
    pub(super) fn from_snapshot(
        config: TopologyConfig,
        state: &StateSnapshot,
    ) -> Result<Self, SnapshotRefused> {
        let mut topology = Topology::new(config);
        for (number, command) in (1..).zip(&state.commands) {
            let refused =
                |error: BrokerError| SnapshotRefused { number, reason: error.to_string() };
            topology.apply_agreed(command, Timestamp(0)).map_err(refused)?;
        }
        Ok(Self { topology, metadata: state.metadata.clone() })
    }

    /// Applies a change. What it changed of queues is followed before the next.
    pub fn apply(&mut self, agreed: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        let mut changes = MetadataChanges::default();
        match agreed {
            MetadataEntry::Topology(command) if self.metadata.supersedes(command) => {
                ApplyResult::Topology(TopologyOutcome::skipped())
            }
            MetadataEntry::Topology(command) => {
                let applied = self.topology.apply_agreed(command, now);
                if let Ok(applied) = &applied {
                    self.metadata.apply_topology_changes(&applied.changes, from, &mut changes);
                }
                ApplyResult::Topology(applied.into())
            }
            MetadataEntry::Cluster(command) => ApplyResult::Cluster(
                self.metadata.apply_with_topology(command, &self.topology, &mut changes),
            ),
        }
    }

    /// What makes it again.
    #[must_use]
    pub fn snapshot(&self) -> StateSnapshot {
        let (commands, metadata) = (self.topology.snapshot_commands(), self.metadata.clone());
        StateSnapshot { commands, metadata }
    }
}
