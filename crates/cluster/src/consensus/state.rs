//! The Raft log's entries and state. One log orders the changes of both the topology and the
//! cluster metadata.

use leveret_model::{BrokerError, Command, Topology, TopologyCommand, TopologyConfig};
use serde::{Deserialize, Serialize};

use super::{ClusterCommandError, ClusterResult, TopologyOutcome};
use crate::ids::NodeId;
use crate::metadata::{
    ClusterCommand, ClusterReply, Metadata, MetadataChanges, MetadataError, RoomReport,
    late_request_error,
};

/// One change in the Raft log. Variants are encoded by position, so add new ones at the end. A new
/// cluster command is such a variant, because [`ClusterCommand`] is released and cannot grow.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LogCommand {
    /// A change of the topology.
    Topology(TopologyCommand),
    /// A change of the cluster metadata.
    Cluster(ClusterCommand),
    /// A report on the disk space for a replica, from feature level 3 on.
    Room(RoomReport),
}

/// The result of applying a change in the Raft log.
#[derive(Debug)]
pub enum ApplyResult {
    /// The result of a topology command.
    Topology(TopologyOutcome),
    /// The result of a cluster command.
    Cluster(Result<ClusterReply, MetadataError>),
}

impl ApplyResult {
    /// Returns the result of a topology command.
    pub(super) fn into_topology(self) -> TopologyOutcome {
        match self {
            Self::Topology(outcome) => outcome,
            Self::Cluster(_) => Err(wrong_kind()).into(),
        }
    }

    /// Returns the result of a cluster command.
    pub(super) fn into_cluster(self) -> ClusterResult {
        match self {
            Self::Cluster(result) => result.map_err(ClusterCommandError::from),
            Self::Topology(_) => Err(ClusterCommandError::NotAgreed(wrong_kind())),
        }
    }
}

fn wrong_kind() -> BrokerError {
    BrokerError::Internal("the result of a Raft entry has the wrong kind".into())
}

/// A snapshot of the durable state.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DurableState {
    /// The commands that rebuild the topology from an empty one.
    pub commands: Vec<TopologyCommand>,
    /// The cluster metadata.
    pub metadata: Metadata,
}

/// A snapshot command that this build rejects. Skipping it would drop a queue and then its
/// messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "command {number} of the Raft snapshot is refused ({reason}); run the release of leveret that wrote the snapshot"
)]
pub(super) struct SnapshotRefused {
    /// The command's position, from 1. The command is not included because it may contain a
    /// password hash.
    number: usize,
    reason: String,
}

impl Metadata {
    /// Returns whether `command` is a queue deletion decided by a leader of an earlier epoch, or
    /// would mirror a transient queue of a node that has failed since. Such a command is skipped.
    #[must_use]
    pub fn supersedes(&self, command: &Command) -> bool {
        let Command::InEpoch { epoch, command } = command else {
            return self.is_late_conversion(command);
        };
        let Command::DeleteQueue { id: Some(queue), .. } = **command else { return false };
        self.queue(queue).is_some_and(|assignment| assignment.epoch.0 > *epoch)
    }

    /// Returns the outcome of a committed command that has come too late to be applied.
    #[doc(hidden)]
    #[must_use]
    pub fn outcome_if_late(
        &self,
        command: &TopologyCommand,
        from: NodeId,
    ) -> Option<TopologyOutcome> {
        let basic = command.basic()?;
        if self.supersedes(basic) {
            return Some(TopologyOutcome::skipped());
        }
        self.is_late_request(basic, from).then(|| Err(late_request_error()).into())
    }
}

/// The state that the Raft log produces: topology and cluster metadata.
#[derive(Debug)]
pub struct RaftState {
    /// The topology.
    pub topology: Topology,
    /// The cluster metadata.
    pub metadata: Metadata,
}

impl RaftState {
    pub(super) fn new(config: TopologyConfig) -> Self {
        Self { topology: Topology::new(config), metadata: Metadata::default() }
    }

    /// Rebuilds the state from a snapshot.
    #[cfg(test)]
    pub(super) fn from_snapshot(
        config: TopologyConfig,
        state: &DurableState,
    ) -> Result<Self, SnapshotRefused> {
        let mut restored = Self { metadata: state.metadata.clone(), ..Self::new(config) };
        for (number, command) in (1..).zip(&state.commands) {
            restored.restore_command(number, command)?;
        }
        Ok(restored)
    }

    /// Applies the command at position `number` of a snapshot.
    pub(super) fn restore_command(
        &mut self,
        number: usize,
        command: &TopologyCommand,
    ) -> Result<(), SnapshotRefused> {
        let refused = |error: BrokerError| SnapshotRefused { number, reason: error.to_string() };
        self.topology.execute_command(command).map_err(refused)?;
        Ok(())
    }

    /// Applies a committed entry. Queue assignments are updated for a topology change before the
    /// next entry is applied.
    #[doc(hidden)]
    pub fn apply_command(&mut self, command: &LogCommand, from: NodeId) -> ApplyResult {
        match command {
            LogCommand::Topology(command) => {
                ApplyResult::Topology(self.apply_topology(command, from))
            }
            LogCommand::Cluster(command) => {
                let mut changes = MetadataChanges::default();
                let reply =
                    self.metadata.apply_with_topology(command, &self.topology, &mut changes);
                for queue in self.metadata.lost_queues(command, &self.topology) {
                    self.apply_topology(&queue.removal().into(), from);
                }
                ApplyResult::Cluster(reply)
            }
            LogCommand::Room(report) => {
                let mut changes = MetadataChanges::default();
                ApplyResult::Cluster(self.metadata.apply_room_report(report, &mut changes))
            }
        }
    }

    fn apply_topology(&mut self, command: &TopologyCommand, from: NodeId) -> TopologyOutcome {
        if let Some(outcome) = self.metadata.outcome_if_late(command, from) {
            return outcome;
        }
        let applied = self.topology.execute_command(command);
        if let Ok(applied) = &applied {
            let mut changes = MetadataChanges::default();
            self.metadata.apply_topology_changes(&applied.changes, from, &mut changes);
            if let Some(basic) = command.basic() {
                self.metadata.place_mirrored(basic, &self.topology, from, &mut changes);
            }
        }
        applied.into()
    }

    /// Returns a snapshot of the durable state.
    #[doc(hidden)]
    #[must_use]
    pub fn durable_state(&self) -> DurableState {
        DurableState { commands: self.topology.snapshot(), metadata: self.metadata.clone() }
    }
}
