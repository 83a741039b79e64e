//! An in-memory, single-node [`MetaConsensus`] for tests and simulations.

use std::sync::{Arc, OnceLock, Weak};

use leveret_model::{BrokerError, Command, Timestamp, TopologyCommand};

use super::{
    ClusterCallback, ClusterCommandError, EntryTimes, LogCommand, MetaConsensus, Offer,
    ProposalCallback, ProposalResult, StateMachine, TopologyOutcome,
};
use crate::ids::NodeId;
use crate::metadata::ClusterCommand;

/// The id of a standalone node.
const STANDALONE_NODE: NodeId = NodeId(1);

/// Applies every command at once and stores nothing.
#[derive(Default)]
pub struct LocalConsensus {
    machine: OnceLock<Weak<dyn StateMachine>>,
}

impl LocalConsensus {
    fn machine(&self) -> Option<Arc<dyn StateMachine>> {
        self.machine.get().and_then(Weak::upgrade)
    }
}

impl MetaConsensus for LocalConsensus {
    fn attach(&self, machine: Weak<dyn StateMachine>) {
        // A node attaches once; later calls are ignored.
        let _ = self.machine.set(machine);
    }

    fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_command(TopologyCommand::from_legacy(command), now, done)
    }

    fn propose_command(
        &self,
        command: TopologyCommand,
        now: Timestamp,
        _done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let Some(machine) = self.machine() else { return Some(Err(BrokerError::ShuttingDown)) };
        let apply = |command: TopologyCommand| match machine.offer_command(&command, now) {
            Offer::Done(outcome) => outcome,
            Offer::Propose(_names) => {
                let command = LogCommand::Topology(command);
                let times = EntryTimes::at_once(now);
                machine.apply_command(&command, STANDALONE_NODE, times).into_topology()
            }
        };
        let TopologyOutcome { outcome, mut next } = apply(command);
        while let Some(command) = next.pop() {
            next.extend(apply(command.into()).next);
        }
        Some(outcome)
    }

    fn decide(&self, command: ClusterCommand, now: Timestamp, done: ClusterCallback) {
        self.decide_command(LogCommand::Cluster(command), now, done);
    }

    fn decide_command(&self, command: LogCommand, now: Timestamp, done: ClusterCallback) {
        let Some(machine) = self.machine() else {
            return done(Err(ClusterCommandError::NotAgreed(BrokerError::ShuttingDown)));
        };
        done(
            machine
                .apply_command(&command, STANDALONE_NODE, EntryTimes::at_once(now))
                .into_cluster(),
        );
    }
}
