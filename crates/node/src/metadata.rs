//! The topology on this node: commands are applied, and what they changed is acted on before anyone can see it.

mod changes;
mod difference;
mod fencing;
#[cfg(test)]
mod tests;
mod transient;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, Metadata, MetadataChanges};
use leveret_cluster::{ApplyResult, MetadataEntry, StateMachine, StateSnapshot, TopologyOutcome};
use leveret_engine::command::Outcome;
use leveret_engine::event::changes::AppliedCommand;
use leveret_engine::{Applied, BindingSpec, BrokerError, Command, Timestamp, Topology};

use self::changes::FollowUp;
use self::difference::{install_snapshot, verify_snapshot};
use crate::events::forgotten;
use crate::node::Node;

#[cfg(test)]
pub(crate) use self::transient::EXPECTED_MS;
pub(crate) use self::transient::Transients;

/// Where a command comes from.
#[derive(Clone, Copy)]
enum CommandSource {
    /// From this node, which it concerns alone.
    Local,
    /// It is agreed on, and was proposed on this node.
    Committed(NodeId),
}

impl StateMachine for Node {
    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        self.change(command, CommandSource::Local, now, |topology| {
            topology.submit(command, now).transpose()
        })
    }

    fn apply(&self, agreed: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        match agreed {
            MetadataEntry::Topology(command)
                if self.with_metadata(|all| all.supersedes(command)) =>
            {
                self.change_transients(now, |update| update.committed(command, from, None));
                ApplyResult::Topology(TopologyOutcome::skipped())
            }
            MetadataEntry::Topology(command) => {
                let mut collected = None;
                let settled =
                    self.change(command, CommandSource::Committed(from), now, |topology| {
                        let applied = topology.apply_committed(command, now);
                        collected = applied
                            .as_ref()
                            .ok()
                            .and_then(|it| it.prematurely_deleted_exchange(command));
                        Some(applied)
                    });
                if let Some((declare, bindings)) = collected {
                    self.keep_exchange(declare, bindings, now);
                }
                let gone = || Err(BrokerError::ShuttingDown).into();
                ApplyResult::Topology(settled.unwrap_or_else(gone))
            }
            MetadataEntry::Cluster(command) => {
                let forgotten = forgotten(command, &self.peers.metadata());
                let (reply, changes) = self.peers.decide(command, &self.topology.read());
                self.apply_assignments(&changes, now);
                self.note_fenced(command, now);
                self.record_cluster_events(&changes.notices, forgotten.as_ref(), now);
                if !changes.touched.is_empty() {
                    self.abort_superseded(&mut self.topology.write());
                }
                let mut is_fenced = false;
                self.change_transients(now, |update| is_fenced = update.cluster_changed(command));
                if is_fenced {
                    self.disconnect_subscribers();
                }
                if let (ClusterCommand::Forget { node }, Ok(_)) = (command, &reply) {
                    self.forget_producers_of(*node, now);
                }
                ApplyResult::Cluster(reply)
            }
        }
    }

    fn snapshot(&self) -> StateSnapshot {
        let commands = self.topology.read().snapshot_commands();
        StateSnapshot { commands, metadata: self.peers.metadata().clone() }
    }

    fn restore(&self, state: &StateSnapshot, now: Timestamp) {
        if let Err(difference) = self.try_restore(state, now) {
            panic!("the topology differs from the Raft snapshot after installing it: {difference}");
        }
    }

    fn try_restore(&self, state: &StateSnapshot, now: Timestamp) -> Result<(), String> {
        let mut records = MetadataChanges::default();
        let mut verdict = Ok(());
        self.change_quietly(now, |topology| {
            records = self.peers.replace(&state.metadata);
            let steps = install_snapshot(topology, &state.commands, now);
            verdict = verify_snapshot(topology, &state.commands);
            self.abort_superseded(topology);
            let repairs = self.with_transients(topology, now, |update| update.restored(&steps));
            steps.into_iter().flat_map(|(_, applied)| applied.changes).chain(repairs).collect()
        });
        verdict?;
        self.refetch_keys();
        self.apply_assignments(&records, now);
        self.disconnect_subscribers();
        Ok(())
    }

    fn entry_applied(&self, index: u64, now: Timestamp) {
        self.change_transients(now, |update| update.entry_applied(index));
    }

    fn with_metadata(&self, look: &mut dyn FnMut(&Metadata)) {
        look(&self.peers.metadata());
    }
}

impl Node {
    /// Declares a durable auto-delete exchange again that another node took for unused while this one bound something
    /// non-durable to it. The bindings wait in the registry of every node meanwhile.
    fn keep_exchange(&self, declare: Command, bindings: Vec<BindingSpec>, now: Timestamp) {
        let is_own = |spec| self.remote_transient_queue(&Command::Bind(spec)).is_none();
        if self.membership().is_some() && bindings.into_iter().any(is_own) {
            // Nobody waits for the outcome.
            let _ = self.propose(declare, now, Box::new(|_| {}));
        }
    }

    /// Changes the topology and acts on it: before anyone can see it what must be, the rest at once afterwards.
    fn change(
        &self,
        command: &Command,
        source: CommandSource,
        now: Timestamp,
        change: impl FnOnce(&mut Topology) -> Option<Result<Applied, BrokerError>>,
    ) -> Option<TopologyOutcome> {
        let (settled, follow_ups, records) = {
            let mut topology = self.topology.write();
            let applied = change(&mut topology)?;
            let records = match (source, &applied) {
                (CommandSource::Committed(from), Ok(applied)) => {
                    self.peers.follow(&applied.changes, from)
                }
                _ => MetadataChanges::default(),
            };
            let repairs =
                self.with_transients(&mut topology, now, |update| match (source, &applied) {
                    (CommandSource::Committed(from), _) => {
                        update.committed(command, from, applied.as_ref().ok())
                    }
                    (CommandSource::Local, Ok(applied)) => update.local(command, applied),
                    (CommandSource::Local, Err(_)) => {}
                });
            // What follows of it on one node alone.
            let is_own = match source {
                CommandSource::Local => true,
                CommandSource::Committed(from) => {
                    self.membership().is_none_or(|me| me.node == from)
                }
            };
            let changes = applied.as_ref().map(|applied| applied.changes.clone());
            let changes = changes.unwrap_or_default();
            for change in changes.iter().filter(|_| is_own) {
                self.warn_of_two_replicas(change);
                self.warn_of_no_mirrors(change);
            }
            let mut follow_ups: Vec<_> = changes
                .into_iter()
                .chain(repairs)
                .filter_map(|change| self.apply_change(change, command.actor(), now))
                .collect();
            let was_listened = self.watched.is_listened();
            self.watched.update(&topology);
            if is_own
                && (was_listened || self.watched.is_listened())
                && let Ok(applied) = &applied
            {
                let node = &self.node_of_events(&applied.changes);
                let events =
                    AppliedCommand { command, applied, topology: &topology, node }.events();
                follow_ups.extend(events.into_iter().map(FollowUp::Publish));
            }
            let bound = is_own
                && matches!(&applied, Ok(applied)
                if matches!(applied.outcome, Outcome::Bound { created: true }));
            if bound && let Command::Bind(spec) = command.inner() {
                follow_ups.extend(self.replay_of(&topology, spec).map(FollowUp::Replay));
            }
            (TopologyOutcome::from(applied), follow_ups, records)
        };
        self.apply_assignments(&records, now);
        self.record_cluster_events(&records.notices, None, now);
        for rest in follow_ups {
            self.follow_up(rest, now);
        }
        Some(settled)
    }

    /// Records of queues have changed: whoever has a copy learns its record, whoever works with one led elsewhere finds
    /// its leader.
    pub(crate) fn apply_assignments(&self, changes: &MetadataChanges, now: Timestamp) {
        if self.peers.membership.is_none() || changes.touched.is_empty() {
            return;
        }
        self.before_leader_change(changes, now);
        self.follow_changes(changes, now);
        self.after_leader_change(changes, now);
    }
}
