//! The interface to Raft. Every durable change of the topology or the cluster metadata goes through
//! [`MetaConsensus`] and is applied by a [`StateMachine`].

mod encoding;
mod local;
mod raft;
mod state;

use std::sync::Weak;

use leveret_model::topology::ReservedNames;
use leveret_model::{Applied, BrokerError, Change, Command, Outcome, Timestamp, TopologyCommand};

use crate::ids::NodeId;
pub use crate::legacy::raft::{MetadataEntry, StateSnapshot};
use crate::metadata::{ClusterCommand, ClusterReply, Metadata, MetadataError};

pub use local::LocalConsensus;
pub use raft::{
    JoinError, JoinRequest, JoinResponse, LevelBlocker, MemberConfig, OpenError, OpenedRaft,
    RaftConsensus, RaftOptions, RaftStatus, join, stored_member_addresses, trim_salvaged_log,
};
pub use state::{ApplyResult, DurableState, LogCommand, RaftState};

/// The result of a proposed topology command.
pub type ProposalResult = Result<Outcome, BrokerError>;

/// Receives the result of a topology command that was not applied at once.
pub type ProposalCallback = Box<dyn FnOnce(ProposalResult) + Send>;

/// Returns whether a proposal is still wanted at the given time.
#[doc(hidden)]
pub type Interest = Box<dyn Fn(Timestamp) -> bool + Send + Sync>;

/// Calls its argument with each topology command of a snapshot, from the first one on every call.
#[doc(hidden)]
pub type SnapshotCommands<'a> = &'a dyn Fn(&mut dyn FnMut(TopologyCommand));

/// Returns a command as a snapshot of the current feature level has it.
#[doc(hidden)]
#[must_use]
#[expect(clippy::expect_used, reason = "every snapshot encodes these commands")]
pub fn command_bytes(command: &TopologyCommand) -> Vec<u8> {
    postcard::to_vec(command).expect("a command can be encoded")
}

/// The result of a proposed [`ClusterCommand`].
pub type ClusterResult = Result<ClusterReply, ClusterCommandError>;

/// Receives the result of a proposed [`ClusterCommand`].
pub type ClusterCallback = Box<dyn FnOnce(ClusterResult) + Send>;

/// Why a [`ClusterCommand`] did not take effect.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ClusterCommandError {
    /// The command was committed, and the state machine rejected it.
    #[error(transparent)]
    Refused(#[from] MetadataError),
    /// The command is not known to be committed, for example because there is no majority.
    #[error("{0}")]
    NotAgreed(BrokerError),
}

/// The result of an applied topology command, and the follow-up commands that must be applied
/// before the proposer gets that result.
#[derive(Debug)]
pub struct TopologyOutcome {
    /// The result for the proposer.
    pub outcome: ProposalResult,
    /// The follow-up commands, such as the deletion of an auto-delete exchange.
    pub next: Vec<Command>,
}

impl TopologyOutcome {
    /// Returns the result of a deletion that is [superseded](Metadata::supersedes).
    #[must_use]
    pub fn skipped() -> Self {
        Self { outcome: Ok(Outcome::Deleted { existed: false }), next: Vec::new() }
    }
}

impl From<Result<Applied, BrokerError>> for TopologyOutcome {
    fn from(applied: Result<Applied, BrokerError>) -> Self {
        match applied {
            Ok(Applied { outcome, changes }) => {
                let next = changes.iter().filter_map(Change::follow_up_command).collect();
                Self { outcome: Ok(outcome), next }
            }
            Err(error) => Self { outcome: Err(error), next: Vec::new() },
        }
    }
}

/// What a state machine has made of a command from this node.
#[doc(hidden)]
pub enum Offer {
    /// The command was rejected, or it was transient and has been applied.
    Done(TopologyOutcome),
    /// The command has to go through Raft. The consensus drops its names when it learns the
    /// outcome, and before it reports that. After a timeout, it keeps them until the command can no
    /// longer be applied.
    Propose(ReservedNames),
}

/// The times of a committed entry.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct EntryTimes {
    /// The proposer's time, which is the same on all nodes and may be long past. It dates records.
    pub proposed_at: Timestamp,
    /// This node's time, from which TTLs, leases and timers count.
    pub now: Timestamp,
}

impl EntryTimes {
    /// Returns the times of an entry that is applied as it is proposed.
    #[must_use]
    pub fn at_once(now: Timestamp) -> Self {
        Self { proposed_at: now, now }
    }
}

/// The deterministic state machine that Raft drives.
///
/// # Contract
/// - The same committed entries in the same order produce the same durable state on every node,
///   whatever the transient state is. `apply` uses no clock or randomness except its arguments.
/// - `offer` and `apply` carry out the side effects of a change (creating queues, cancelling
///   consumers) before they return.
///
/// Raft calls hidden methods that take the current types. Their defaults convert to the released
/// types, and refuse a command that has no such form.
pub trait StateMachine: Send + Sync {
    /// Validates a command from this node. Returns `None` if it has to go through Raft. Otherwise
    /// the command was rejected, or it was transient and has been applied.
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome>;

    /// Applies a committed entry. `from` is the proposing node and `now` is the proposer's
    /// timestamp.
    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult;

    /// Returns a snapshot of the durable state.
    fn snapshot(&self) -> StateSnapshot;

    /// Replaces the durable state with a snapshot, on a node that has fallen behind the compacted
    /// log. `now` is this node's time.
    fn restore(&self, state: &StateSnapshot, now: Timestamp);

    /// Like [`StateMachine::restore`], but verifies the result.
    ///
    /// # Errors
    /// Returns the difference if the durable state does not equal the snapshot afterwards. The node
    /// must then stop.
    fn try_restore(&self, state: &StateSnapshot, now: Timestamp) -> Result<(), String> {
        self.restore(state, now);
        Ok(())
    }

    /// Reports that the log is applied up to and including `index`. Called after each entry and
    /// snapshot, and once on attaching.
    fn entry_applied(&self, _index: u64, _now: Timestamp) {}

    /// Calls `read` with the cluster metadata.
    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata));

    /// [`StateMachine::offer`] for any command.
    #[doc(hidden)]
    fn offer_command(&self, command: &TopologyCommand, now: Timestamp) -> Offer {
        match command.clone().into_legacy().map(|command| self.offer(&command, now)) {
            Ok(Some(outcome)) => Offer::Done(outcome),
            Ok(None) => Offer::Propose(ReservedNames::default()),
            Err(error) => Offer::Done(Err(error).into()),
        }
    }

    /// [`StateMachine::apply`] for any command. The default panics, which stops the node, instead
    /// of skipping a committed command.
    #[doc(hidden)]
    fn apply_command(&self, command: &LogCommand, from: NodeId, times: EntryTimes) -> ApplyResult {
        match command.clone().into_legacy() {
            Ok(entry) => self.apply(&entry, from, times.proposed_at),
            Err(error) => panic!("this state machine cannot apply a committed command: {error}"),
        }
    }

    /// [`StateMachine::snapshot`] for any state.
    #[doc(hidden)]
    fn durable_state(&self) -> DurableState {
        DurableState::from_legacy(self.snapshot())
    }

    /// Returns the metadata of [`StateMachine::durable_state`].
    #[doc(hidden)]
    fn durable_metadata(&self) -> Metadata {
        self.durable_state().metadata
    }

    /// Calls `visit` with each command of [`StateMachine::durable_state`].
    #[doc(hidden)]
    fn visit_snapshot(&self, visit: &mut dyn FnMut(TopologyCommand)) {
        self.durable_state().commands.into_iter().for_each(visit);
    }

    /// [`StateMachine::try_restore`] for any state.
    ///
    /// # Errors
    /// As [`StateMachine::try_restore`].
    #[doc(hidden)]
    fn install_state(&self, state: &DurableState, now: Timestamp) -> Result<(), String> {
        self.try_restore(&state.clone().into_legacy().map_err(|error| error.to_string())?, now)
    }

    /// [`StateMachine::install_state`] for commands that are decoded one at a time.
    ///
    /// # Errors
    /// As [`StateMachine::try_restore`].
    #[doc(hidden)]
    fn install_commands(
        &self,
        metadata: &Metadata,
        commands: SnapshotCommands<'_>,
        now: Timestamp,
    ) -> Result<(), String> {
        let mut state = DurableState { commands: Vec::new(), metadata: metadata.clone() };
        commands(&mut |command| state.commands.push(command));
        self.install_state(&state, now)
    }
}

/// Orders and replicates metadata changes.
///
/// # Contract
/// - Durable commands are applied in the same order on every node, and only after a majority has
///   stored them. An acknowledged command survives any crash.
/// - If `propose` returns `Some`, the command has already been applied or rejected and `done` is
///   dropped.
/// - If it returns `None`, `done` is called exactly once, later and from any thread, when the
///   command has been applied on this node or has failed.
/// - No method blocks the calling thread on a disk or a peer.
pub trait MetaConsensus: Send + Sync {
    /// Sets the state machine that commands are offered and applied to. The reference is weak
    /// because the state machine usually owns this value.
    fn attach(&self, machine: Weak<dyn StateMachine>);

    /// Proposes a topology command, stamped with `now`.
    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult>;

    /// Proposes a cluster command, stamped with `now`. `done` is called exactly once.
    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback);

    /// [`MetaConsensus::propose`] for any command. The default passes on the command's older form,
    /// and fails if it has none.
    #[doc(hidden)]
    fn propose_command(
        &self,
        command: TopologyCommand,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        match command.into_legacy() {
            Ok(command) => self.propose(command, now, done),
            Err(error) => Some(Err(error)),
        }
    }

    /// Like [`MetaConsensus::propose_command`], but the command fails instead of being sent, or
    /// sent again, once `interest` has ended. The default suits a consensus that never waits.
    #[doc(hidden)]
    fn propose_while(
        &self,
        command: TopologyCommand,
        _interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_command(command, now, done)
    }

    /// [`MetaConsensus::decide`] for any command whose result is [`ApplyResult::Cluster`]. The
    /// default fails for all but a [`ClusterCommand`].
    #[doc(hidden)]
    fn decide_command(&self, command: LogCommand, now: Timestamp, done: ClusterCallback) {
        if let LogCommand::Cluster(command) = command {
            return self.decide(command, now, done);
        }
        let error = BrokerError::Internal("this consensus cannot commit the command".into());
        done(Err(ClusterCommandError::NotAgreed(error)));
    }
}
