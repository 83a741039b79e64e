//! Keeps this node's transient (non-durable) topology consistent with its clients' commands, the
//! Raft log and its peers.
//!
//! A transient queue is lost with its node; exchanges and bindings last as long as any node runs.
//! Every change passes through the [`Registry`] under the topology's write lock, so a publisher
//! never sees a partial change. Changes reach the peers by [`gossip`], or as plain commands at
//! feature level 0. Work that grows with the number of queues runs in [steps](TransientSync::step).

mod expected;
mod gossip;
mod registry;
mod transfers;

use std::sync::Arc;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, Metadata};
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::TransientUpdate;
use leveret_cluster::wire::routing::LogPosition;
use leveret_engine::{
    Applied, Change, Command, Destination, QueueId, QueueMeta, Timestamp, Topology, TopologyCommand,
};
use parking_lot::Mutex;

use self::expected::Expected;
use self::gossip::Gossip;
use self::registry::{Member, Registry};
use self::transfers::Transfers;
use super::changes::ChangeHandler;
use crate::proposals::{Deletions, PeerAcks};
use crate::proxy::ProxyCoordinator;
use crate::state::{AT_ONCE, Armed, Leads, Membership, NodeState, Peers, Timer, is_created_by};

#[cfg(test)]
pub(super) use self::transfers::SNAPSHOT_RENEWALS;

/// Synchronizes the transient topology (non-durable queues, exchanges and bindings) with the peers.
pub(crate) struct TransientSync {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    deletions: Arc<Deletions>,
    acks: Arc<PeerAcks>,
    coordinator: Arc<ProxyCoordinator>,
    changes: Arc<ChangeHandler>,
    transients: Mutex<Transients>,
    armed: Armed,
}

/// This node's replica of the transient topology, and the state of its synchronization with peers.
#[derive(Default)]
pub(crate) struct Transients {
    registry: Registry,
    gossip: Gossip,
    transfers: Transfers,
    pub(super) expected: Expected,
    /// Whether this node is down or forgotten, also after a drain.
    is_fenced: bool,
    /// The log position of this node's last fencing or snapshot.
    interrupted_at: LogPosition,
    /// Whether a snapshot was installed whose log position is not known yet.
    is_restored: bool,
    /// Whether this node was in sync at its last lease renewal, and has not been fenced since.
    was_serving: bool,
    lease_until: Timestamp,
}

/// One change of the non-durable topology, with the topology locked.
pub(crate) struct RegistryUpdate<'a> {
    sync: &'a TransientSync,
    me: Membership,
    now: Timestamp,
    pub(super) topology: &'a mut Topology,
    pub(super) state: &'a mut Transients,
    /// The changes of the routing table so far.
    changes: Vec<Change>,
}

impl RegistryUpdate<'_> {
    /// Reconciles the routing table with the registry, and sends this node's own changes to the
    /// peers.
    fn reconcile(&mut self) {
        let n_contested = self.state.registry.n_contested();
        let changes = self.state.registry.reconcile(self.topology);
        self.state.gossip.owes_acks |= self.state.registry.n_contested() < n_contested;
        while let Some(delta) = self.state.registry.close_batch() {
            let number = self.sync.acks.next_number();
            assert_eq!(number, delta.batch, "batches and acknowledgements share their numbers");
            self.sync.send_delta(self.state, &delta);
        }
        self.send_own_queues(&changes);
        self.changes.extend(changes);
    }

    /// Merges about `budget` entries that have arrived from peers, and reconciles them.
    fn merge_some(&mut self, mut budget: usize) {
        let new = self.state.registry.merge_some(&mut budget);
        self.reconcile();
        self.state.registry.note_merged(self.topology, &new);
    }

    /// Does one step's worth of the registry's work.
    fn step(&mut self) {
        let mut budget = Limits::get().transient_entries_per_step;
        self.state.registry.touch_some(&mut budget);
        self.merge_some(if self.state.registry.should_merge() { budget } else { 0 });
        if !self.state.registry.is_merging() {
            self.sync.report_progress(self.state);
        }
    }

    /// Records a command that a client of this node has applied to the routing table.
    pub(crate) fn local(&mut self, command: &TopologyCommand, applied: &Applied) {
        let is_conditional = matches!(command, TopologyCommand::IfUnclaimed { .. });
        let Some(command) = command.basic() else {
            // The pause of a transient queue concerns only the queue's node.
            let is_local = applied.changes.is_empty() || command.pause_spec().is_some();
            assert!(is_local, "only a basic command can change the transient topology");
            return;
        };
        self.state.registry.record_local(self.topology, command, is_conditional, applied);
        if !self.state.registry.is_replicated() {
            let mut commands = applied.peer_commands(command, |queue| self.owns(queue));
            if let (Command::Bind(spec), true) = (command.inner(), commands.is_empty())
                && !self.topology.has_durable_ends(spec)
            {
                // A repeated bind waits for the peers as well.
                commands.push(command.inner().clone());
            }
            if let Some(Command::Bind(spec)) = commands.last() {
                commands.splice(..0, self.topology.binding_prerequisite(spec));
            }
            self.sync.send_legacy_commands(&commands);
        }
    }

    /// Records a committed topology command that was proposed on `from`. `applied` is `None` if it
    /// was refused or skipped.
    pub(crate) fn committed(
        &mut self,
        command: &TopologyCommand,
        from: NodeId,
        applied: Option<&Applied>,
    ) {
        self.advance(Registry::count_command);
        if let Some(applied) = applied {
            let is_own = from == self.me.node;
            self.state.registry.record_committed(self.topology, (command, is_own), applied);
            self.send_own_queues(&applied.changes);
        }
    }

    /// Records a committed cluster command. Returns whether it fenced this node.
    pub(super) fn cluster_changed(&mut self, command: &ClusterCommand) -> bool {
        self.advance(Registry::count_command);
        if let ClusterCommand::Fence { node, lease_over: false, .. } = *command
            && !self.sync.peers.with_metadata(|all| all.is_live(node))
        {
            self.state.expected.note_early_fence(node, self.now);
        }
        if let ClusterCommand::Fence { node, .. } = *command {
            self.outrank_queues_of(node);
        }
        let was_fenced = self.state.is_fenced;
        if was_fenced {
            self.state.expected.note_return(self.now);
        }
        self.follow_metadata();
        let is_newly_fenced = self.state.is_fenced && !was_fenced;
        if is_newly_fenced {
            self.resync();
        } else if was_fenced && !self.state.is_fenced {
            self.resend_all();
        }
        is_newly_fenced
    }

    /// Renews the claims that a fenced peer has not acknowledged. Their declares are now answered
    /// without it, although it may have declared the same names. Claims from before this node's own
    /// fencing keep their rank.
    fn outrank_queues_of(&mut self, node: NodeId) {
        let Transients { registry, interrupted_at, is_fenced, .. } = &*self.state;
        if node == self.me.node || *is_fenced || !registry.is_replicated() {
            return;
        }
        let settled = self.sync.acks.settled_with(node);
        let claims = registry.open_claims(self.topology, *interrupted_at, settled);
        for some in claims.chunks(Limits::get().transient_entries_per_step) {
            self.state.registry.renew_claims(some);
            self.reconcile();
        }
        if !claims.is_empty() {
            self.sync.acks.extend_waits();
        }
    }

    /// Records the `steps` that installed a Raft snapshot. Resynchronizes with the peers, because
    /// the skipped entries may have fenced this node, or those that are `down`.
    pub(super) fn restored(&mut self, steps: &[(TopologyCommand, Applied)], down: &[NodeId]) {
        self.advance(Registry::count_command);
        for (command, applied) in steps {
            self.state.registry.record_committed(self.topology, (command, false), applied);
            self.send_own_queues(&applied.changes);
        }
        self.state.is_restored = true;
        self.state.expected.note_return(self.now);
        self.resync();
        self.follow_unseen_entries(down);
        self.resend_all();
    }

    /// Follows the metadata of a start or a snapshot, whose `down` nodes may still hold a lease.
    fn follow_unseen_entries(&mut self, down: &[NodeId]) {
        down.iter().for_each(|node| self.state.expected.note_unseen_fence(*node));
        self.follow_metadata();
        self.sync.update_expected(self.state);
    }

    /// Records that the Raft log is applied up to the end of entry `index`.
    pub(crate) fn entry_applied(&mut self, index: u64) {
        self.advance(|registry| registry.advance(LogPosition { entry: index + 1, commands: 0 }));
        if std::mem::take(&mut self.state.is_restored) {
            self.resync();
        }
    }

    fn advance(&mut self, advance: impl FnOnce(&mut Registry)) {
        let was_blocked = self.state.registry.is_any_blocked();
        advance(&mut self.state.registry);
        self.state.gossip.owes_acks |= was_blocked && !self.state.registry.is_any_blocked();
    }

    /// Updates the members and the feature level from the cluster metadata.
    fn follow_metadata(&mut self) {
        let (members, is_fenced) =
            self.sync.peers.with_metadata(|all| (members(all), !all.is_live(self.me.node)));
        self.state.is_fenced = is_fenced;
        if self.loses_member_while_syncing(&members) {
            // The other peers may have fetched its set since they sent their own.
            self.ask_peers_again();
        }
        let has_changed = self.state.registry.set_members(members);
        if has_changed {
            self.recheck_queues();
        }
        let begins = self.sync.peers.feature_level() >= FeatureLevel::V1
            && !self.state.registry.is_replicated();
        if begins {
            self.reconcile();
            self.state.registry.begin_replication(self.topology, self.sync.acks.next_number());
            self.sync.acks.begin_relayed_acks();
        }
        if has_changed || begins {
            self.reconcile();
            self.sync.update_expected(self.state);
            self.sync.introduce(self.state);
            self.sync.review_offers(self.state);
        }
    }

    /// Returns whether this node does not serve yet, and a process that was live no longer is.
    fn loses_member_while_syncing(&self, members: &[Member]) -> bool {
        let registry = &self.state.registry;
        registry.is_replicated()
            && !self.sync.state.is_synced_with_peers()
            && registry.members().iter().any(|it| it.is_live && !members.contains(it))
    }

    /// Marks the first queues of the changed members as dirty. Feature level 0 cannot withhold its
    /// acknowledgements, so it takes all of them.
    fn recheck_queues(&mut self) {
        let registry = &mut self.state.registry;
        let step = Limits::get().transient_entries_per_step;
        registry.touch_some(&mut if registry.is_replicated() { step } else { usize::MAX });
        // A peer that returns waits for a serving node to install its queues. It may not have
        // waited for this one, which therefore must not serve before it has installed them.
        let is_returning = |it: &Member| it.is_live && registry.is_rechecking(it.incarnation);
        if !self.state.was_serving && registry.members().iter().any(is_returning) {
            self.sync.acks.forget_acks();
        }
    }

    /// Stops serving clients until every peer has sent its state again, because peers may have
    /// confirmed changes without waiting for this node.
    fn resync(&mut self) {
        self.state.interrupted_at = self.state.registry.position();
        self.ask_peers_again();
    }

    /// Discards the peers' sets and acknowledgements. The next lease renewal asks for new ones.
    fn ask_peers_again(&mut self) {
        self.state.gossip.since = self.state.registry.position();
        self.state.was_serving = false;
        self.sync.acks.forget_acks();
    }

    /// Resends the whole transient topology at feature level 0, where peers forget the queues of a
    /// fenced node.
    fn resend_all(&mut self) {
        if !self.state.registry.is_replicated() {
            self.reconcile();
            self.sync.peers.connected_nodes().into_iter().for_each(|node| self.send_all(node));
        }
    }

    fn send_all(&self, node: NodeId) {
        let commands = self.topology.transient_commands(|queue| self.owns(queue));
        let number = self.sync.acks.last_sent();
        let update = TransientUpdate { all: true, number, commands };
        self.sync.peers.send_frame(node, Frame::Transient(update.into_legacy()));
    }

    /// At feature level 0, notifies the peers of this node's queues that were added or removed
    /// without a client command.
    fn send_own_queues(&self, changes: &[Change]) {
        if self.state.registry.is_replicated() || changes.is_empty() {
            return;
        }
        let commands = changes.iter().filter_map(|change| match change {
            Change::QueueAdded(queue) if self.owns(queue) => {
                Some(Command::DeclareQueue(queue.declaration()))
            }
            Change::QueueRemoved(queue) if self.owns(queue) => Some(queue.delete_command()),
            _ => None,
        });
        self.sync.send_legacy_commands(&commands.collect::<Vec<_>>());
    }

    fn owns(&self, queue: &QueueMeta) -> bool {
        is_created_by(queue.id, self.me.incarnation)
    }
}

impl TransientSync {
    pub(super) fn new(
        state: &Arc<NodeState>,
        deletions: &Arc<Deletions>,
        acks: &Arc<PeerAcks>,
        coordinator: &Arc<ProxyCoordinator>,
        changes: &Arc<ChangeHandler>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            deletions: Arc::clone(deletions),
            acks: Arc::clone(acks),
            coordinator: Arc::clone(coordinator),
            changes: Arc::clone(changes),
            transients: Mutex::default(),
            armed: Armed::default(),
        })
    }

    /// Initializes the registry at startup.
    pub(crate) fn open_transients(&self, now: Timestamp) {
        let Some(me) = self.peers.membership() else { return };
        self.transients.lock().registry = Registry::new(me.incarnation, Vec::new());
        let down = self.peers.metadata().recently_down();
        self.change_transients(now, |update| update.follow_unseen_entries(&down));
    }

    /// Runs `work` on the registry and reconciles the routing table, which the caller has locked.
    /// Returns the table's changes, which the caller must apply. Does nothing on a standalone
    /// broker.
    pub(super) fn with_transients(
        &self,
        topology: &mut Topology,
        now: Timestamp,
        work: impl FnOnce(&mut RegistryUpdate<'_>),
    ) -> Vec<Change> {
        let Some(me) = self.peers.membership() else { return Vec::new() };
        let state = &mut *self.transients.lock();
        let mut update =
            RegistryUpdate { sync: self, me, now, topology, state, changes: Vec::new() };
        work(&mut update);
        update.reconcile();
        if std::mem::take(&mut update.state.gossip.owes_acks) {
            self.send_acks(update.state);
        }
        if update.state.registry.has_work() {
            self.state.timers().arm(Timer::Transients, &self.armed, Some(AT_ONCE));
        }
        update.changes
    }

    /// Merges or rechecks a bounded number of entries. Clients and Raft get the topology's lock
    /// between two steps.
    pub(crate) fn step(&self, now: Timestamp) {
        self.armed.reset();
        self.change_transients(now, |update| update.step());
    }

    /// Returns the transient queue that `command` deletes, binds or unbinds, if it lives on another
    /// node. That node must then execute the command.
    pub(crate) fn remote_transient_queue(&self, command: &Command) -> Option<QueueId> {
        self.peers.membership()?;
        let (vhost, name) = changed_queue(command)?;
        let queue = {
            let topology = self.state.topology().read();
            topology.queue(vhost, name).filter(|queue| !topology.is_committed(queue.id))?.id
        };
        (self.peers.home_of_transient(queue) != Leads::Here).then_some(queue)
    }

    /// Runs the periodic work before a lease until `until` takes effect. The lease implies that the
    /// applied Raft log is current.
    pub(crate) fn renew_transients(&self, until: Timestamp, now: Timestamp) {
        if self.transients.lock().registry.has_provisional() && now < until {
            self.change_transients(now, |update| {
                update.state.registry.settle_due(update.topology, now)
            });
        }
        if self.transients.lock().registry.has_reserved() {
            self.change_transients(now, |update| update.state.registry.review_reserved());
        }
        let is_interrupted;
        {
            let state = &mut *self.transients.lock();
            // A fenced node is not fenced again when it loses contact. Only its lease shows that.
            let has_lapsed = state.lease_until != Timestamp(0) && state.lease_until <= now;
            is_interrupted = has_lapsed && state.is_fenced;
            state.lease_until = until;
            state.expected.tick(now);
            self.update_expected(state);
            state.was_serving = self.state.is_synced_with_peers();
            if state.registry.is_replicated() {
                self.gossip(state);
            }
        }
        if is_interrupted {
            self.state.note_interruption();
        }
        self.acks.release_waiters();
    }

    /// Stops waiting for a node whose process was still starting at `asked_at` or later.
    pub(crate) fn note_starting(&self, node: NodeId, asked_at: Timestamp) {
        {
            let state = &mut *self.transients.lock();
            // A node that is joining may not be a member here yet. The report is repeated.
            if let Some(member) = state.registry.members().iter().find(|it| it.node == node) {
                state.expected.note_starting(member, asked_at);
            }
            self.update_expected(state);
        }
        self.acks.release_waiters();
    }

    /// Returns whether the cluster commands so far have left this node fenced or stopped.
    pub(super) fn is_down(&self) -> bool {
        self.transients.lock().is_fenced
    }

    /// Updates the set of nodes whose acknowledgements a change must wait for: those that may be
    /// serving clients. Stops serving if a majority may no longer wait for this node, which only
    /// the releases before feature level 4 do.
    fn update_expected(&self, state: &mut Transients) {
        let Some(me) = self.peers.membership() else { return };
        if self.peers.feature_level() < FeatureLevel::V4 && state.has_become_unknown(me.node) {
            state.was_serving = false;
            self.acks.forget_acks();
        }
        let nodes = || state.expected.nodes(state.registry.members(), me.node);
        self.acks.set_expected((!state.is_fenced).then(nodes));
    }

    /// Sends the transient topology, or its summary, to a newly connected peer.
    pub(crate) fn send_all_to(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        self.change_transients(now, |update| {
            update.state.expected.note_heard(incarnation);
            if update.state.registry.is_replicated() {
                self.send_state(update.state, (node, incarnation), true);
                update.state.transfers.resume_with(&self.peers, &update.state.registry, node);
            } else {
                self.update_expected(update.state);
                update.send_all(node);
            }
        });
    }

    /// Sends commands to the peers at feature level 0. The caller holds the topology lock, which
    /// keeps the changes in order.
    fn send_legacy_commands(&self, commands: &[Command]) {
        if commands.is_empty() {
            return;
        }
        let number = self.acks.next_number();
        let update = TransientUpdate { all: false, number, commands: commands.to_vec() };
        let frame = Frame::Transient(update.into_legacy());
        for node in self.peers.reached_nodes() {
            self.peers.send_frame(node, frame.clone());
        }
    }

    /// Applies the commands of a peer at feature level 0.
    pub(crate) fn receive_legacy_commands(
        &self,
        from: NodeId,
        received: TransientUpdate,
        now: Timestamp,
    ) {
        let TransientUpdate { all, number, commands } = received.into_current();
        let mut is_adopted = false;
        self.change_transients(now, |update| {
            // If this node is already at level 1, the peer soon will be, and then sends its full
            // set.
            is_adopted = !update.state.registry.is_replicated();
            if !is_adopted {
                return;
            }
            let registry = &mut update.state.registry;
            if all {
                registry.forget_queues_of(from);
            }
            let adopt = |command| registry.adopt(from, command, now);
            let new: Vec<_> = commands.into_iter().filter_map(adopt).collect();
            update.reconcile();
            if now < update.state.lease_until {
                update.state.registry.settle_installed(update.topology, &new);
            }
        });
        if all {
            self.coordinator.inbound_connected(from, now);
        }
        // Acknowledge last: the peer may then serve clients, so changes must already wait for it.
        if is_adopted {
            self.acks.send_legacy_ack(from, number);
        }
    }

    /// Locks the topology, runs `work` on the registry, and applies the resulting changes to queues
    /// and exchanges.
    pub(super) fn change_transients(
        &self,
        now: Timestamp,
        work: impl FnOnce(&mut RegistryUpdate<'_>),
    ) {
        if self.peers.membership().is_some() {
            self.changes.change_quietly(now, |topology| self.with_transients(topology, now, work));
            self.acks.release_waiters();
        }
    }
}

fn members(metadata: &Metadata) -> Vec<Member> {
    let nodes = metadata.nodes();
    nodes
        .map(|(node, it)| Member { node, incarnation: it.incarnation, is_live: it.is_live() })
        .collect()
}

/// Returns the vhost and name of the queue that a command deletes, binds or unbinds.
fn changed_queue(command: &Command) -> Option<(&str, &str)> {
    match command.inner() {
        Command::DeleteQueue { vhost, name, .. } => Some((vhost, name)),
        Command::Bind(spec) | Command::Unbind(spec) => match &spec.destination {
            Destination::Queue(name) => Some((&spec.vhost, name)),
            Destination::Exchange(_) => None,
        },
        _ => None,
    }
}
