//! The door through which every durable change of topology goes, and every change of what nodes agree on besides it.

mod encoding;
mod local;
mod raft;
mod state;

use std::sync::Weak;

use leveret_engine::{Applied, BrokerError, Change, Command, Outcome, Timestamp};

use crate::ids::NodeId;
use crate::metadata::{ClusterCommand, ClusterReply, Metadata, MetadataError};

pub use local::LocalConsensus;
pub use raft::{
    JoinError, JoinRequest, JoinResponse, LevelBlocker, MemberConfig, OpenError, OpenedRaft,
    RaftConsensus, RaftOptions, RaftStatus, join,
};
pub use state::{ApplyResult, MetadataEntry, RaftState, StateSnapshot};

/// What a proposal came to.
pub type ProposalResult = Result<Outcome, BrokerError>;

/// Told of the outcome of a proposal that was not applied at once.
pub type ProposalCallback = Box<dyn FnOnce(ProposalResult) + Send>;

/// What a proposal that concerns nodes and copies came to.
pub type ClusterResult = Result<ClusterReply, ClusterCommandError>;

/// Told of that.
pub type ClusterCallback = Box<dyn FnOnce(ClusterResult) + Send>;

/// Why a change of nodes and copies was not made.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ClusterCommandError {
    /// It does not fit what was agreed on before.
    #[error(transparent)]
    Refused(#[from] MetadataError),
    /// It could not be agreed on.
    #[error("{0}")]
    NotAgreed(BrokerError),
}

/// A command that was applied, and what has to be agreed on before its proposer is answered.
#[derive(Debug)]
pub struct TopologyOutcome {
    /// The answer.
    pub outcome: ProposalResult,
    /// The commands that follow from it.
    pub next: Vec<Command>,
}

impl TopologyOutcome {
    /// The result of a deletion that is [superseded](Metadata::supersedes).
    #[must_use]
    pub fn skipped() -> Self {
        Self { outcome: Ok(Outcome::Deleted { existed: false }), next: Vec::new() }
    }
}

impl From<Result<Applied, BrokerError>> for TopologyOutcome {
    fn from(applied: Result<Applied, BrokerError>) -> Self {
        match applied {
            Ok(Applied { outcome, changes }) => {
                let next = changes.iter().filter_map(Change::consequence).collect();
                Self { outcome: Ok(outcome), next }
            }
            Err(error) => Self { outcome: Err(error), next: Vec::new() },
        }
    }
}

/// The deterministic machine that commands change.
///
/// # Contract
/// - The same agreed changes in the same order lead to the same durable state on every node, whatever
///   else there is: `apply` reads no clock and no randomness but its arguments.
/// - Both methods act on what changed (queues created, consumers cancelled) before they return.
pub trait StateMachine: Send + Sync {
    /// Takes a command from this node, at the time `now`. `None`: it has to be agreed on. Otherwise it
    /// was refused, or it concerned this node alone and has been applied.
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome>;

    /// Applies an agreed change that was proposed on the node `from`, at the time that the proposer stamped on it.
    fn apply(&self, agreed: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult;

    /// What makes the durable state again.
    fn snapshot(&self) -> StateSnapshot;

    /// Replaces the durable state, on a node that was away for so long that the log no longer has what it missed. `now` is
    /// the time of the last change that was applied.
    fn restore(&self, state: &StateSnapshot, now: Timestamp);

    /// Like [`StateMachine::restore`], and checks the result.
    ///
    /// # Errors
    /// The difference, if the durable state is not the snapshot's afterwards. The node has to stop then.
    fn try_restore(&self, state: &StateSnapshot, now: Timestamp) -> Result<(), String> {
        self.restore(state, now);
        Ok(())
    }

    /// The log is applied up to and including the entry `index`. Called after each entry and snapshot, and once on attaching.
    fn entry_applied(&self, _index: u64, _now: Timestamp) {}

    /// Looks at nodes and copies.
    fn with_metadata(&self, look: &mut dyn FnMut(&Metadata));
}

/// Agreement on the order of changes.
///
/// # Contract
/// - What has to be agreed on is applied in one order, the same on every node, and not before it is
///   kept by as many nodes as it takes: what was answered survives any crash.
/// - `Some(outcome)`: the command has been applied (or refused) already and `done` is dropped.
/// - `None`: `done` is called exactly once, later, from any thread, once the command is applied
///   here or is known never to be.
/// - It never blocks the calling thread on a disk or on another node.
pub trait MetaConsensus: Send + Sync {
    /// Names the machine that commands are offered to and applied to from now on. It usually owns this
    /// value, hence the weak reference.
    fn attach(&self, machine: Weak<dyn StateMachine>);

    /// Proposes `command`, stamped with `now`.
    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult>;

    /// Proposes a change of nodes and copies, stamped with `now`. `done` is called exactly once.
    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback);
}
