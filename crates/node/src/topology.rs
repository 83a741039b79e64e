//! The topology on this node: commands are applied, and what they changed is acted on before anyone can see it.

mod deletions;
mod difference;
mod registry;
mod subscribers;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, Metadata, MetadataChanges};
use leveret_cluster::{ApplyResult, MetadataEntry, StateMachine, StateSnapshot, TopologyOutcome};
use leveret_engine::command::{Change, Outcome};
use leveret_engine::event::Event;
use leveret_engine::event::changes::AppliedCommand;
use leveret_engine::{Applied, BindingSpec, BrokerError, Command, QueueMeta, Timestamp, Topology};

use crate::connections::ConnectionDetails;
use crate::drops::report_deletion;
use crate::effects::Turn;
use crate::exchanges::Replay;
use crate::node::Node;
use crate::operators::forgotten;
use crate::queues::{DeliveredByKind, QueueCell, add_delivered};
use crate::remote::RegistryUpdate;
use crate::timers::Timer;

pub(crate) use self::deletions::{Deletion, FailedDeletions, check_delete, may_delete};
pub(crate) use self::registry::{Member, Registry, is_created_by};

/// What is left to do of a command's changes once the topology is unlocked.
enum FollowUp {
    /// A queue is gone, deleted by somebody or by the broker.
    Close(Arc<QueueCell>, Arc<QueueMeta>, Option<Arc<str>>),
    Reconfigure(Arc<QueueMeta>),
    Disconnect {
        who: Clients,
        text: String,
    },
    Replay(Replay),
    Publish(Event),
}

/// Where a command comes from.
#[derive(Clone, Copy)]
enum CommandSource {
    /// From this node, which it concerns alone.
    Local,
    /// It is agreed on, and was proposed on this node.
    Committed(NodeId),
}

enum Clients {
    Vhost(Arc<str>),
    User(Arc<str>),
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
            let steps = difference::install(topology, &state.commands, now);
            verdict = difference::verify(topology, &state.commands);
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
    /// Runs `work` on the registry of non-durable topology, and acts on the changes of the routing table that follow.
    pub(crate) fn change_transients(
        &self,
        now: Timestamp,
        work: impl FnOnce(&mut RegistryUpdate<'_>),
    ) {
        if self.membership().is_some() {
            self.change_quietly(now, |topology| self.with_transients(topology, now, work));
            self.release_waiters();
        }
    }

    /// Like [`Node::change`], for changes that another node reports on the event exchange.
    fn change_quietly(&self, now: Timestamp, change: impl FnOnce(&mut Topology) -> Vec<Change>) {
        let follow_ups: Vec<_> = {
            let mut topology = self.topology.write();
            let changes = change(&mut topology);
            self.watched.update(&topology);
            changes.into_iter().filter_map(|change| self.apply_change(change, None, now)).collect()
        };
        for rest in follow_ups {
            self.follow_up(rest, now);
        }
    }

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

    /// Makes the queues that the topology begins with, and watches their deadlines.
    pub(crate) fn open_queues(&self, now: Timestamp) {
        let topology = self.topology.read();
        self.watched.update(&topology);
        for exchange in topology.vhosts().flat_map(|vhost| vhost.exchanges()) {
            self.exchanges.add(exchange);
        }
        for queue in topology.vhosts().flat_map(|vhost| vhost.queues()) {
            let cell = self.queues.add(queue, now);
            let deadline = cell.queue.lock().next_deadline();
            self.timers.arm(Timer::Queue(cell.id), &cell.armed, deadline);
        }
    }

    /// Does what must be done before anyone sees the change: the topology is locked.
    fn apply_change(
        &self,
        change: Change,
        by: Option<&Arc<str>>,
        now: Timestamp,
    ) -> Option<FollowUp> {
        match change {
            Change::QueueAdded(queue) => {
                self.queues.add(&queue, now);
                None
            }
            Change::QueueRemoved(queue) => {
                let cell = self.queues.remove(queue.id)?;
                self.journal.forget(&cell);
                Some(FollowUp::Close(cell, queue, by.cloned()))
            }
            Change::QueueChanged(queue) => Some(FollowUp::Reconfigure(queue)),
            Change::ExchangeAdded(exchange) => {
                self.exchange_added(&exchange);
                None
            }
            Change::ExchangeRemoved(exchange) => {
                self.exchanges.remove(&exchange, now);
                self.published.forget(&exchange.vhost, &exchange.name);
                None
            }
            Change::VhostRemoved(name) => {
                self.published.forget_vhost(&name);
                let text = format!("vhost '{name}' is deleted");
                Some(FollowUp::Disconnect { who: Clients::Vhost(name), text })
            }
            Change::UserRemoved(name) => {
                let text = format!("user '{name}' is deleted");
                Some(FollowUp::Disconnect { who: Clients::User(name), text })
            }
            _ => None,
        }
    }

    fn follow_up(&self, rest: FollowUp, now: Timestamp) {
        let mut turn = Turn::new(now);
        match rest {
            FollowUp::Close(cell, meta, by) => {
                self.timers.retire(Timer::Queue(cell.id), &cell.armed);
                if self.has_lost_home(&meta) {
                    self.record_lost_queue(&Self::delete_command(&meta), now);
                }
                self.record_unsent_publishes(&meta, &mut turn);
                self.queue_deleted(cell.id, &mut turn);
                let (mut delivered, mut consumers) = (DeliveredByKind::default(), Vec::new());
                self.with_queue(&cell, &mut turn, |queue, fx| {
                    if self.watched.is_listened() {
                        consumers.extend(queue.consumers().map(|view| view.spec.clone()));
                    }
                    report_deletion(&cell, queue, fx);
                    queue.close(now, fx);
                    add_delivered(&mut delivered, queue);
                });
                self.retry_gets(&cell, &mut turn);
                self.queues.closed(&cell, &delivered);
                for spec in &consumers {
                    self.consumer_lost_queue((&meta, spec), by.as_deref(), &mut turn);
                }
            }
            FollowUp::Reconfigure(meta) => {
                if let Some(cell) = self.queues.get(meta.id) {
                    let settings = meta.settings.clone();
                    self.with_queue(&cell, &mut turn, |queue, fx| {
                        queue.set_settings(settings, now, fx);
                    });
                }
            }
            FollowUp::Publish(event) => self.publish_event(event, &mut turn),
            FollowUp::Replay(replay) => self.replay(&replay, &mut turn),
            FollowUp::Disconnect { who, text } => {
                self.close_where(&text, |shape| match &who {
                    Clients::Vhost(name) => shape.connection.vhost == *name,
                    Clients::User(name) => shape.connection.user == *name,
                });
            }
        }
        self.finish(&mut turn);
    }

    /// Closes the connections that `chosen` names: 320 with `text`.
    pub(crate) fn close_where(&self, text: &str, chosen: impl Fn(&ConnectionDetails) -> bool) {
        for handle in self.connections.all() {
            if handle.details().is_some_and(|shape| chosen(&shape)) {
                handle.mailbox.post(leveret_frontend::Event::forced_close(text));
            }
        }
    }
}
