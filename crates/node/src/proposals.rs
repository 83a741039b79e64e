//! Proposes metadata changes to Raft, and delays replies until a change is safe to report.

mod acks;
mod deletions;
mod isr;

use std::sync::{Arc, Weak};

use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, IsrChange, RoomReport};
use leveret_cluster::{
    ClusterCallback, Interest, LogCommand, MetaConsensus, ProposalCallback, ProposalResult,
    StateMachine,
};
use leveret_engine::{BindingSpec, BrokerError, Command, Outcome, Timestamp, TopologyCommand};
use parking_lot::Mutex;

use self::isr::IsrProposals;
use crate::state::NodeState;

pub(crate) use self::acks::PeerAcks;
pub(crate) use self::deletions::{Deletions, check_delete, delete_counts, may_delete};

/// The node's only way to propose commands to Raft.
pub(crate) struct MetadataProposer {
    state: Arc<NodeState>,
    meta: Arc<dyn MetaConsensus>,
    isr: Arc<IsrProposals>,
    /// For callbacks that outlive a call.
    me: Weak<Self>,
}

impl MetadataProposer {
    pub(crate) fn new(state: &Arc<NodeState>, meta: Arc<dyn MetaConsensus>) -> Arc<Self> {
        let isr = IsrProposals::new(&meta);
        Arc::new_cyclic(|me| Self { state: Arc::clone(state), meta, isr, me: Weak::clone(me) })
    }

    /// Proposes a topology change. Returns the outcome if it is immediate; otherwise returns `None`
    /// and calls `done` later.
    pub(crate) fn propose(
        &self,
        command: impl Into<TopologyCommand>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        self.propose_while(command.into(), None, now, done)
    }

    /// Like [`Self::propose`]. A command that waits for Raft is withdrawn when `interest` ends.
    pub(crate) fn propose_while(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let strict =
            command.basic().filter(|basic| matches!(basic.inner(), Command::DeclareQueue(_)));
        let strict = strict.and_then(|basic| self.state.topology().read().strict_declare(basic));
        let command = strict.map_or(command, TopologyCommand::from);
        let level = self.state.peers().feature_level();
        if let Err(error) = level.check_command(&command) {
            return Some(Err(error));
        }
        if let Err(error) = command.parts().try_for_each(|part| self.rehearse(&part)) {
            return Some(Err(error));
        }
        let Some(basic) = command.basic() else {
            return self.meta.propose_while(command, interest, now, done);
        };
        let may_mirror = self.state.peers().is_cluster_at(FeatureLevel::V1);
        let may_have_old_peers = !may_mirror && self.state.peers().membership().is_some();
        if may_have_old_peers && let Some(key) = basic.new_policy_key() {
            let text = format!("{key} needs feature level 1, and the cluster is at level 0");
            return Some(Err(BrokerError::Validation(text.into())));
        }
        if let Some(feature) = basic.level_2_feature()
            && level < FeatureLevel::V2
        {
            let text = format!("{feature} needs feature level 2");
            return Some(Err(BrokerError::Validation(text.into())));
        }
        if let Err(error) = self.rehearse(&command) {
            return Some(Err(error));
        }
        let (pending, mirrored) = {
            let topology = self.state.topology().read();
            let mirrored = may_mirror.then(|| topology.mirrored_declare(basic)).flatten();
            (topology.pending_deletion(basic), mirrored)
        };
        // A conversion must not outlast the deletion of its queue.
        if pending.is_some() && basic.mirrored().is_some() {
            return Some(Ok(Outcome::Done));
        }
        if let Some(deletion) = pending {
            self.declare_after(deletion, command, now, done);
            return None;
        }
        if let Command::Bind(binding) = basic.inner()
            && self.state.exchanges().find(&binding.vhost, &binding.source).is_some()
        {
            let binding = binding.clone();
            let command = mirrored.map_or(command, Into::into);
            return self.propose_replaying(binding, command, interest, now, done);
        }
        self.meta.propose_while(mirrored.map_or(command, Into::into), interest, now, done)
    }

    /// Proposes a bind whose exchange may have a history, and reports it when that is replayed.
    fn propose_replaying(
        &self,
        binding: BindingSpec,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) -> Option<ProposalResult> {
        let state = Arc::downgrade(&self.state);
        let bound = binding.clone();
        let report = shareable(Box::new(move |outcome| match state.upgrade() {
            Some(state) => state.replays().answer_after(&bound, Box::new(|| done(outcome))),
            None => done(outcome),
        }));
        let outcome = self.meta.propose_while(command, interest, now, Box::new(report.clone()))?;
        if !self.state.replays().has_replay_for(&binding) {
            return Some(outcome);
        }
        report(outcome);
        None
    }

    /// Matches the policy patterns that a command needs, under no lock and without stalling other
    /// connections, so that neither the topology's lock nor Raft waits for them.
    fn rehearse(&self, command: &TopologyCommand) -> Result<(), BrokerError> {
        // The second round has the names that were declared during the first. Later declares
        // rehearse the pending change themselves.
        for _ in 0..2 {
            let Some(rehearsal) = self.state.topology().read().rehearsal(command) else { break };
            // A rehearsal keeps its results, so a command that will be refused must not get one.
            self.state.topology().read().check_bounds(command)?;
            // Without peers, a slow deletion delays nobody else.
            let is_free = rehearsal.is_deletion() && self.state.peers().membership().is_none();
            let mut result = Ok(());
            self.state.run_blocking(&mut || match is_free {
                true => rehearsal.run(),
                false => result = rehearsal.run_bounded(),
            });
            result?;
        }
        Ok(())
    }

    /// Proposes a change to the members or queue assignments, and calls `done` with the outcome.
    pub(crate) fn propose_cluster_command(
        &self,
        command: ClusterCommand,
        now: Timestamp,
        done: ClusterCallback,
    ) {
        self.meta.decide_command(LogCommand::Cluster(command), now, done);
    }

    /// Proposes a report on disk space. The caller repeats it until the metadata agrees.
    pub(crate) fn propose_room_report(&self, report: RoomReport, now: Timestamp) {
        self.meta.decide_command(LogCommand::Room(report), now, Box::new(drop));
    }

    /// Proposes an ISR change, unless it is pending. Its leader sees the outcome in the assignment,
    /// and proposes it again until then.
    pub(crate) fn propose_isr_change(&self, change: IsrChange, now: Timestamp) {
        self.isr.propose(change, now);
    }

    /// Proposes `declare` once `deletion` is complete. Proposing a deletion twice is harmless, so
    /// this needs no list of waiters.
    fn declare_after(
        &self,
        deletion: Command,
        declare: TopologyCommand,
        now: Timestamp,
        done: ProposalCallback,
    ) {
        let me = self.me.clone();
        let then = move |deleted: ProposalResult| match (deleted, me.upgrade()) {
            (Ok(_), Some(me)) => me.propose_then(declare, None, now, done),
            (Ok(_), None) => done(Err(BrokerError::ShuttingDown)),
            (Err(error), _) => done(Err(error)),
        };
        self.propose_then(deletion.into(), None, now, Box::new(then));
    }

    /// Like [`Self::propose_while`], but calls `done` for an immediate outcome too.
    fn propose_then(
        &self,
        command: TopologyCommand,
        interest: Option<Interest>,
        now: Timestamp,
        done: ProposalCallback,
    ) {
        let call = shareable(done);
        if let Some(outcome) = self.propose_while(command, interest, now, Box::new(call.clone())) {
            call(outcome);
        }
    }

    /// Sets the state machine to which Raft applies commands.
    pub(crate) fn attach_machine(&self, machine: Weak<dyn StateMachine>) {
        self.meta.attach(machine);
    }
}

/// Returns a callback whose clones together call `done` at most once.
fn shareable(done: ProposalCallback) -> impl Fn(ProposalResult) + Clone + Send {
    let slot = Arc::new(Mutex::new(Some(done)));
    move |outcome| {
        let done = slot.lock().take();
        if let Some(done) = done {
            done(outcome);
        }
    }
}
