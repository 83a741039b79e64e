//! Proposes metadata changes to Raft, and delays replies until a change is safe to report.

mod acks;
mod deletions;

use std::sync::Arc;

use leveret_cluster::metadata::ClusterCommand;
use leveret_cluster::{ClusterCallback, ProposalCallback, ProposalResult};
use leveret_engine::{BrokerError, Command, Timestamp};
use parking_lot::Mutex;

use crate::node::Node;

pub(crate) use self::acks::PeerAcks;
pub(crate) use self::deletions::{FailedDeletions, check_delete, may_delete};

impl Node {
    /// Proposes a change of the topology. `Some` is the outcome; with `None` it is told to `done`, later.
    pub fn propose(
        &self,
        command: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let pending = self.topology.read().pending_deletion(&command);
        if let Some(deletion) = pending {
            self.declare_after(deletion, command, now, done);
            return None;
        }
        self.meta.propose(command, now, done)
    }

    /// Proposes a change of nodes and copies; what came of it is told to `done`.
    pub fn propose_cluster_command(
        &self,
        command: ClusterCommand,
        now: Timestamp,
        done: ClusterCallback,
    ) {
        self.meta.decide(command, now, done);
    }

    /// Proposes `declare` once `deletion` is complete. Proposing a deletion twice is harmless, so this needs no list of waiters.
    pub(crate) fn declare_after(
        &self,
        deletion: Command,
        declare: Command,
        now: Timestamp,
        done: ProposalCallback,
    ) {
        let node = self.weak();
        let then = move |deleted: ProposalResult| match (deleted, node.upgrade()) {
            (Ok(_), Some(node)) => node.propose_then(declare, now, done),
            (Ok(_), None) => done(Err(BrokerError::ShuttingDown)),
            (Err(error), _) => done(Err(error)),
        };
        self.propose_then(deletion, now, Box::new(then));
    }

    /// Like [`Node::propose`], but calls `done` for an immediate outcome too.
    pub(crate) fn propose_then(&self, command: Command, now: Timestamp, done: ProposalCallback) {
        let slot = Arc::new(Mutex::new(Some(done)));
        let call = move |outcome| {
            let done = slot.lock().take();
            if let Some(done) = done {
                done(outcome);
            }
        };
        if let Some(outcome) = self.propose(command, now, Box::new(call.clone())) {
            call(outcome);
        }
    }
}
