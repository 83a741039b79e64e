//! The Raft state machine: applies topology and cluster commands, and updates the node's queues,
//! replicas and connections to match.

mod backlog;
mod changes;
mod closing;
mod difference;
mod mirroring;
mod recent;
mod schedule_queues;
#[cfg(test)]
mod tests;
mod transient;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{
    ClusterCommand, Metadata, MetadataChanges, MetadataEvent, NodeState as Liveness,
};
use leveret_cluster::rare::Rare;
use leveret_cluster::{
    ApplyResult, DurableState, EntryTimes, LogCommand, MetadataEntry, Offer, SnapshotCommands,
    StateMachine, StateSnapshot, TopologyOutcome,
};
use leveret_engine::command::Outcome;
use leveret_engine::timeline::Note;
use leveret_engine::topology::ReservedNames;
use leveret_engine::{
    Applied, BindingSpec, BrokerError, Command, ConnectionId, Timestamp, Topology, TopologyCommand,
};
use leveret_frontend::contract::Event;

use self::backlog::AssignmentBacklog;
use self::changes::{ChangeHandler, FollowUp};
use self::difference::{install_snapshot, verify_snapshot};
use self::mirroring::Mirroring;
use self::recent::RecentObjects;
use self::schedule_queues::ScheduleQueues;
use self::transient::TransientSync;
use crate::dedup::Deduplicator;
use crate::dispatch::Dispatcher;
use crate::events::{Cause, ClusterEvents, Events};
use crate::executor::QueueExecutor;
use crate::proposals::{Deletions, MetadataProposer, PeerAcks};
use crate::proxy::{LeaderProxy, ProxyCoordinator};
use crate::replication::ReplicaManager;
use crate::routing::Router;
use crate::state::{NodeState, Peers, is_created_by};
use crate::stats::Stats;

/// The reply text, with code 320, for the clients of a fenced node's non-durable queues.
const FENCED_TEXT: &str = "this node was cut off from its cluster; its exclusive and \
                                      non-durable queues may have missed messages";

/// The Raft state machine of a node: applies committed entries and snapshots.
pub(crate) struct MetadataApplier {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    events: Arc<Events>,
    cluster_events: Arc<ClusterEvents>,
    proposer: Arc<MetadataProposer>,
    deletions: Arc<Deletions>,
    dedup: Arc<Deduplicator>,
    backlog: AssignmentBacklog,
    leader: Arc<LeaderProxy>,
    coordinator: Arc<ProxyCoordinator>,
    router: Arc<Router>,
    recent: RecentObjects,
    changes: Arc<ChangeHandler>,
    transient: Arc<TransientSync>,
    mirroring: Mirroring,
    schedule_queues: ScheduleQueues,
}

/// The source of a topology command.
#[derive(Clone, Copy)]
enum CommandSource {
    /// A command that is applied on this node without Raft, such as a transient declare.
    Local,
    /// A committed Raft entry, with the node that proposed it.
    Committed(NodeId),
}

impl StateMachine for MetadataApplier {
    fn offer_command(&self, command: &TopologyCommand, now: Timestamp) -> Offer {
        if let Some(Command::Bind(spec)) = command.basic().map(Command::inner)
            && let Err(error) = self.router.check_replay(spec)
        {
            return Offer::Done(Err(error).into());
        }
        if command.basic().is_some_and(|basic| !self.mirroring.admit(basic)) {
            return Offer::Done(TopologyOutcome { outcome: Ok(Outcome::Done), next: Vec::new() });
        }
        // The write lock would stop the routing of all other connections.
        let repeated = self.state.topology().read().repeated_outcome(command);
        if let Some(outcome) = repeated
            // rabbitmq: a repeated bind has an event
            && !self.events.is_listened()
            && !command.basic().is_some_and(|basic| self.recent.contains(basic))
        {
            return Offer::Done(TopologyOutcome { outcome: Ok(outcome), next: Vec::new() });
        }
        let mut follow_ups = Vec::new();
        if let Some(&Command::DeleteOwned { connection }) = command.basic().map(Command::inner) {
            // Other clients use the topology between the steps.
            let step = |topology: &mut Topology| topology.delete_owned_step(connection).map(Ok);
            let mut delete_some = || {
                let outcome =
                    self.change(command, CommandSource::Local, EntryTimes::at_once(now), step);
                outcome.map(|outcome| follow_ups.extend(outcome.next)).is_some()
            };
            if delete_some() {
                self.state.run_blocking(&mut || while delete_some() {});
            }
        }
        let mut names = ReservedNames::default();
        let submit = |topology: &mut Topology| {
            let submitted = self.submit(command, topology);
            if submitted.is_none() {
                names = topology.reserve_names(command);
            }
            submitted
        };
        let outcome = self.change(command, CommandSource::Local, EntryTimes::at_once(now), submit);
        let Some(mut outcome) = outcome else { return Offer::Propose(names) };
        outcome.next.append(&mut follow_ups);
        Offer::Done(outcome)
    }

    fn apply_command(&self, command: &LogCommand, from: NodeId, times: EntryTimes) -> ApplyResult {
        let EntryTimes { proposed_at, now } = times;
        if let LogCommand::Topology(command) = command {
            // The proposing node has done this already, unless the policies have changed since.
            let rehearse = |command: &TopologyCommand| {
                let rehearsal = self.state.topology().read().rehearsal(command);
                if let Some(rehearsal) = &rehearsal {
                    rehearsal.run();
                }
            };
            rehearse(command);
            command.parts().for_each(|part| rehearse(&part));
        }
        let _applying = self.backlog.lock();
        match command {
            LogCommand::Topology(command) => {
                ApplyResult::Topology(self.apply_topology(command, from, times))
            }
            LogCommand::Cluster(command) => {
                let cause = Cause::of(command, &self.peers.metadata());
                let (reply, changes) = self.peers.decide(command, &self.state.topology().read());
                self.delete_lost_queues(command, from, times);
                self.mirroring.note_cluster_command(command);
                self.schedule_queues.note_cluster_command(command);
                self.backlog.follow(&changes.touched, now);
                self.leader.roll_call().note_fenced(command, now);
                self.cluster_events.record_cluster_events(&changes.notices, &cause, proposed_at);
                if may_change_epochs(command, &changes) {
                    self.deletions.abort_superseded(&mut self.state.topology().write());
                }
                if may_move_links(command, &changes) {
                    self.state.link_watch().note_placement();
                }
                if let ClusterCommand::Unfence { node, .. } = *command
                    && node == self.peers.me()
                    && self.transient.is_down()
                {
                    // Input that has arrived during the fence is still unread.
                    self.state.note_interruption();
                }
                let mut is_fenced = false;
                self.transient
                    .change_transients(now, |update| is_fenced = update.cluster_changed(command));
                if is_fenced && !self.is_own_stop(command, from) {
                    self.on_fenced(now);
                }
                if let (ClusterCommand::Forget { node }, Ok(_)) = (command, &reply) {
                    self.coordinator.forget_producers_of(*node, now);
                }
                ApplyResult::Cluster(reply)
            }
            LogCommand::Room(report) => {
                let mut changes = MetadataChanges::default();
                let reply = self.peers.apply_room_report(report, &mut changes);
                self.backlog.follow(&changes.touched, now);
                ApplyResult::Cluster(reply)
            }
        }
    }

    fn durable_state(&self) -> DurableState {
        let commands = self.state.topology().read().snapshot();
        DurableState { commands, metadata: self.durable_metadata() }
    }

    fn durable_metadata(&self) -> Metadata {
        self.peers.metadata().clone()
    }

    fn visit_snapshot(&self, visit: &mut dyn FnMut(TopologyCommand)) {
        self.state.topology().read().visit_snapshot(visit);
    }

    fn install_state(&self, state: &DurableState, now: Timestamp) -> Result<(), String> {
        let DurableState { commands, metadata } = state;
        self.install_commands(metadata, &|visit| commands.iter().cloned().for_each(visit), now)
    }

    fn install_commands(
        &self,
        metadata: &Metadata,
        commands: SnapshotCommands<'_>,
        now: Timestamp,
    ) -> Result<(), String> {
        let _applying = self.backlog.lock();
        let mut metadata_changes = MetadataChanges::default();
        let mut verified = Ok(());
        let down = metadata.recently_down_or_forgotten(&self.peers.metadata());
        self.changes.change_quietly(now, |topology| {
            metadata_changes = self.peers.replace(metadata);
            let steps = install_snapshot(topology, commands);
            verified = verify_snapshot(topology, commands);
            self.deletions.abort_superseded(topology);
            let repairs = self
                .transient
                .with_transients(topology, now, |update| update.restored(&steps, &down));
            steps.into_iter().flat_map(|(_, applied)| applied.changes).chain(repairs).collect()
        });
        verified?;
        self.recent.note_snapshot();
        self.state.link_watch().note_placement();
        self.mirroring.request_scan();
        self.schedule_queues.request_scan();
        self.dedup.sharing().refetch_keys();
        self.backlog.follow_now(&metadata_changes.touched, now);
        self.on_fenced(now);
        self.leader.roll_call().recheck_unmirrored(now);
        Ok(())
    }

    fn entry_applied(&self, index: u64, now: Timestamp) {
        self.transient.change_transients(now, |update| update.entry_applied(index));
    }

    fn with_metadata(&self, read: &mut dyn FnMut(&Metadata)) {
        read(&self.peers.metadata_for_heartbeats());
    }

    // The released methods, which Raft does not call.

    fn offer(&self, command: &Command, now: Timestamp) -> Option<TopologyOutcome> {
        match self.offer_command(&TopologyCommand::from_legacy(command.clone()), now) {
            Offer::Done(outcome) => Some(outcome),
            Offer::Propose(names) => {
                names.keep();
                None
            }
        }
    }

    fn apply(&self, entry: &MetadataEntry, from: NodeId, now: Timestamp) -> ApplyResult {
        let command = LogCommand::from_legacy(entry.clone());
        let result = self.apply_command(&command, from, EntryTimes::at_once(now));
        if let LogCommand::Topology(command) = &command {
            self.state.topology().read().release_names_of(command);
        }
        result
    }

    fn snapshot(&self) -> StateSnapshot {
        let snapshot = self.durable_state().into_legacy();
        snapshot.unwrap_or_else(|error| panic!("cannot take a snapshot as commands: {error}"))
    }

    fn restore(&self, state: &StateSnapshot, now: Timestamp) {
        if let Err(difference) = self.try_restore(state, now) {
            panic!("the topology differs from the Raft snapshot after installing it: {difference}");
        }
    }

    fn try_restore(&self, state: &StateSnapshot, now: Timestamp) -> Result<(), String> {
        self.install_state(&DurableState::from_legacy(state.clone()), now)
    }
}

impl MetadataApplier {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        events: &Arc<Events>,
        cluster_events: &Arc<ClusterEvents>,
        proposer: &Arc<MetadataProposer>,
        deletions: &Arc<Deletions>,
        acks: &Arc<PeerAcks>,
        dedup: &Arc<Deduplicator>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        leader: &Arc<LeaderProxy>,
        coordinator: &Arc<ProxyCoordinator>,
        router: &Arc<Router>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        let changes = ChangeHandler::new(
            state,
            stats,
            events,
            dedup,
            executor,
            coordinator,
            router,
            dispatcher,
        );
        let transient = TransientSync::new(state, deletions, acks, coordinator, &changes);
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            events: Arc::clone(events),
            cluster_events: Arc::clone(cluster_events),
            proposer: Arc::clone(proposer),
            deletions: Arc::clone(deletions),
            dedup: Arc::clone(dedup),
            backlog: AssignmentBacklog::new(state, replicas, coordinator),
            leader: Arc::clone(leader),
            coordinator: Arc::clone(coordinator),
            router: Arc::clone(router),
            recent: RecentObjects::new(state.peers().membership().is_some()),
            changes,
            transient,
            mirroring: Mirroring::new(state, proposer, deletions),
            schedule_queues: ScheduleQueues::new(state, proposer),
        })
    }

    pub(crate) fn schedule_queues(&self) -> &ScheduleQueues {
        &self.schedule_queues
    }

    pub(crate) fn recent(&self) -> &RecentObjects {
        &self.recent
    }

    pub(crate) fn backlog(&self) -> &AssignmentBacklog {
        &self.backlog
    }

    pub(crate) fn changes(&self) -> &ChangeHandler {
        &self.changes
    }

    pub(crate) fn transient(&self) -> &TransientSync {
        &self.transient
    }

    /// Attaches the state machine to Raft, as the last step of the node's construction.
    pub(crate) fn attach(&self, machine: Weak<dyn StateMachine>, now: Timestamp) {
        self.proposer.attach_machine(machine);
        self.mirroring.delete_leftovers(now);
    }

    /// Proposes mirrors for the transient queues that need them. Call it after a lease renewal.
    pub(crate) fn convert_due(&self, now: Timestamp) {
        self.mirroring.convert_due(now);
    }

    /// Submits a command to the topology. Returns `None` if it has to go through Raft.
    fn submit(
        &self,
        command: &TopologyCommand,
        topology: &mut Topology,
    ) -> Option<Result<Applied, BrokerError>> {
        let basic = command.basic();
        if basic.is_some_and(|basic| self.mirroring.deletes_converting(basic, topology)) {
            return None;
        }
        let submitted = topology.submit_command(command).transpose()?;
        let repeats = |basic| self.recent.contains(basic) && topology.is_durable_change(basic);
        (submitted.is_err() || !basic.is_some_and(repeats)).then_some(submitted)
    }

    /// Applies a committed topology command.
    fn apply_topology(
        &self,
        command: &TopologyCommand,
        from: NodeId,
        times: EntryTimes,
    ) -> TopologyOutcome {
        let now = times.now;
        let basic = command.basic();
        if let Some(outcome) = self.peers.with_metadata(|all| all.outcome_if_late(command, from)) {
            self.transient.change_transients(now, |update| update.committed(command, from, None));
            return outcome;
        }
        let mut auto_deleted = None;
        let mut converted = Vec::new();
        let outcome = self.change(command, CommandSource::Committed(from), times, |topology| {
            let applied = topology.execute_command(command);
            if let (Some(basic), Ok(applied)) = (basic, &applied) {
                auto_deleted = applied.prematurely_deleted_exchange(basic);
                if basic.mirrored().is_some() {
                    converted.clone_from(&applied.changes);
                }
            }
            Some(applied)
        });
        if let Some(basic) = basic {
            converted.iter().for_each(|it| self.mirroring.delete_if_revived(basic, it, now));
        }
        if let Some((declare, bindings)) = auto_deleted {
            self.redeclare_exchange(declare, bindings, now);
        }
        outcome.unwrap_or_else(|| Err(BrokerError::ShuttingDown).into())
    }

    /// Deletes the mirrored non-durable queues that `command` has left without a leader.
    fn delete_lost_queues(&self, command: &ClusterCommand, from: NodeId, times: EntryTimes) {
        let lost = {
            let topology = self.state.topology().read();
            self.peers.metadata().lost_queues(command, &topology)
        };
        for queue in lost {
            self.stats.drops().record_lost_queue(&queue, times.proposed_at);
            self.apply_command(&LogCommand::Topology(queue.removal().into()), from, times);
        }
    }

    /// Redeclares a durable auto-delete exchange that another node deleted as unused while this
    /// node added a transient binding to it. Meanwhile the bindings wait in every node's registry.
    fn redeclare_exchange(&self, declare: Command, bindings: Vec<BindingSpec>, now: Timestamp) {
        let is_own = |spec| self.transient.remote_transient_queue(&Command::Bind(spec)).is_none();
        if self.peers.membership().is_some() && bindings.into_iter().any(is_own) {
            // The outcome is ignored.
            let _ = self.proposer.propose(declare, now, Box::new(|_| {}));
        }
    }

    /// Runs `change` under the topology's write lock, together with the updates that must precede
    /// its visibility. The follow-ups run right after the lock is released. Returns `None` if
    /// `change` does.
    fn change(
        &self,
        command: &TopologyCommand,
        source: CommandSource,
        EntryTimes { proposed_at, now }: EntryTimes,
        change: impl FnOnce(&mut Topology) -> Option<Result<Applied, BrokerError>>,
    ) -> Option<TopologyOutcome> {
        let (outcome, follow_ups, metadata_changes) = {
            let mut topology = self.state.topology().write();
            let applied = change(&mut topology)?;
            if let (CommandSource::Committed(_), Ok(applied), Some(_)) =
                (source, &applied, self.peers.membership())
            {
                for basic in command.basic_commands() {
                    self.recent.note_applied(basic, applied);
                }
            }
            let metadata_changes = match (source, &applied) {
                (CommandSource::Committed(from), Ok(applied)) => {
                    self.peers.follow((command.basic(), &applied.changes), &topology, from)
                }
                _ => MetadataChanges::default(),
            };
            let repairs = self.transient.with_transients(&mut topology, now, |update| {
                match (source, &applied) {
                    (CommandSource::Committed(from), _) => {
                        update.committed(command, from, applied.as_ref().ok())
                    }
                    (CommandSource::Local, Ok(applied)) => update.local(command, applied),
                    (CommandSource::Local, Err(_)) => {}
                }
            });
            // Only the proposing node logs warnings, publishes events and replays history.
            let is_own = match source {
                CommandSource::Local => true,
                CommandSource::Committed(from) => {
                    self.peers.membership().is_none_or(|me| me.node == from)
                }
            };
            let changes = applied.as_ref().map(|applied| applied.changes.clone());
            let changes = changes.unwrap_or_default();
            if is_own {
                for change in &changes {
                    self.cluster_events.warn_of_two_replicas(change);
                    self.state.queues().churn().count(change);
                }
            }
            changes.iter().for_each(|change| self.mirroring.note_change(change));
            let mut follow_ups: Vec<_> = changes
                .into_iter()
                .chain(repairs)
                .filter_map(|change| self.changes.apply_change(change, command.actor(), now))
                .collect();
            if let Some(note) =
                applied.as_ref().ok().and_then(|it| command.note(it, &topology, proposed_at))
            {
                // Every node notes a committed change, so the entry outlives the proposer.
                let is_local = matches!(source, CommandSource::Local);
                let node = is_local.then(|| Arc::clone(self.state.name()));
                self.state.timeline().note(Note { node, ..note });
            }
            let was_listened = self.events.is_listened();
            self.events.update(&topology);
            if is_own
                && (was_listened || self.events.is_listened())
                && let Ok(applied) = &applied
            {
                let node = &self.events.node_of_events(&applied.changes);
                let events = command.events(applied, &topology, node);
                follow_ups.extend(events.into_iter().map(FollowUp::Publish));
            }
            let bound = is_own
                && matches!(&applied, Ok(applied)
                if matches!(applied.outcome, Outcome::Bound { created: true }));
            if bound && let Some(Command::Bind(spec)) = command.basic().map(Command::inner) {
                follow_ups.extend(self.router.begin_replay(&topology, spec).map(FollowUp::Replay));
            }
            let changes = applied.iter().flat_map(|applied| &applied.changes);
            let declares = changes.filter_map(|change| self.schedule_queues.follow_up(change));
            let declares = Vec::from_iter(declares);
            let mut outcome = TopologyOutcome::from(applied);
            outcome.next.extend(declares);
            (outcome, follow_ups, metadata_changes)
        };
        self.backlog.follow(&metadata_changes.touched, now);
        self.cluster_events.record_cluster_events(
            &metadata_changes.notices,
            &Cause::Topology,
            proposed_at,
        );
        for follow_up in follow_ups {
            self.changes.follow_up(follow_up, now);
        }
        Some(outcome)
    }
}

/// Returns whether a command may have started a new epoch. Most ISR changes do not, and there is
/// one for each queue when a node returns.
fn may_change_epochs(command: &ClusterCommand, changes: &MetadataChanges) -> bool {
    let is_move = |event: &_| matches!(event, MetadataEvent::LeaderChanged { .. });
    match command {
        ClusterCommand::Alter(_) => changes.notices.iter().any(is_move),
        _ => !changes.touched.is_empty(),
    }
}

/// Returns whether a command may have changed the members, a queue's leader or the feature level.
fn may_move_links(command: &ClusterCommand, changes: &MetadataChanges) -> bool {
    match command {
        ClusterCommand::NoteDurable { .. } | ClusterCommand::NoteLog { .. } => false,
        ClusterCommand::Alter(_) => may_change_epochs(command, changes),
        _ => true,
    }
}

/// Disconnects the clients that read a non-durable queue of this node, once the node learns that it
/// was fenced.
///
/// Peers do not route to the queues of a fenced node, but keep confirming publishes. A subscriber
/// that stayed connected would silently miss those messages.
impl MetadataApplier {
    /// Ends the subscriptions and locks that a fence of this node may have made stale.
    fn on_fenced(&self, now: Timestamp) {
        self.disconnect_subscribers();
        self.coordinator.end_locks(now);
    }

    /// Returns whether an applied command ends this node's shutdown, which has closed its clients.
    fn is_own_stop(&self, command: &ClusterCommand, from: NodeId) -> bool {
        let state = self.peers.with_metadata(|all| all.node(from).map(|node| node.state));
        matches!(command, ClusterCommand::Fence { lease_over: true, .. })
            && from == self.peers.me()
            && state == Some(Liveness::Stopped)
    }

    /// Closes the connections that own, consume from or poll a non-durable queue of this node.
    fn disconnect_subscribers(&self) {
        let Some(me) = self.peers.membership() else { return };
        self.state.note_interruption();
        let cells = self.state.queues().all();
        let mut readers = BTreeSet::<ConnectionId>::new();
        let mut n_queues = 0;
        let is_unmirrored = |queue| {
            is_created_by(queue, me.incarnation) && self.peers.metadata().queue(queue).is_none()
        };
        for cell in cells.iter().filter(|cell| is_unmirrored(cell.id)) {
            n_queues += 1;
            readers.extend(self.state.queue_meta(cell.id).and_then(|meta| meta.exclusive_owner));
            let queue = cell.queue.lock();
            readers.extend(queue.consumers().map(|view| view.spec.channel.connection));
        }
        if n_queues == 0 || Regression::SubscriberMissesGap.is_planted() {
            return;
        }
        let mut handles = self.state.connections().all();
        handles.retain(|handle| readers.contains(&handle.id) || handle.polls_transient());
        tracing::warn!(
            n_queues,
            n_connections = handles.len(),
            "this node was unreachable for longer than cluster.node_timeout; its non-durable \
             queues may have missed messages, and their clients are disconnected"
        );
        for handle in handles {
            Rare::SubscribersDisconnected.reached();
            handle.mailbox.post(Event::forced_close(FENCED_TEXT));
        }
    }
}
