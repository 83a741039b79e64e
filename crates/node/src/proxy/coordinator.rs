//! Applies leader changes, queue deletions and peer connection changes to both sides of the proxy.

use std::sync::Arc;

use leveret_cluster::ids::{Incarnation, NodeId, ProducerId};
use leveret_cluster::metadata::MetadataChanges;
use leveret_cluster::wire::calls::{DeliveryHold, ProxyMessage};
use leveret_engine::{QueueId, Timestamp};

use super::leader::LeaderProxy;
use super::origin::OriginProxy;
use super::table::ProxyTable;
use crate::proposals::{Deletions, PeerAcks};
use crate::remote::RemoteClients;
use crate::replication::ReplicaManager;
use crate::state::{Leads, NodeState, Peers, QueueCell, Turn, node_of_id};

/// Applies leader changes, queue deletions and peer connection changes to both sides of the proxy.
pub(crate) struct ProxyCoordinator {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    deletions: Arc<Deletions>,
    acks: Arc<PeerAcks>,
    remote: Arc<RemoteClients>,
    replicas: Arc<ReplicaManager>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    origin: Arc<OriginProxy>,
}

impl ProxyCoordinator {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(crate) fn new(
        state: &Arc<NodeState>,
        deletions: &Arc<Deletions>,
        acks: &Arc<PeerAcks>,
        remote: &Arc<RemoteClients>,
        replicas: &Arc<ReplicaManager>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
        origin: &Arc<OriginProxy>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            deletions: Arc::clone(deletions),
            acks: Arc::clone(acks),
            remote: Arc::clone(remote),
            replicas: Arc::clone(replicas),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            origin: Arc::clone(origin),
        })
    }

    /// Passes a message of the open proxy protocol to its side.
    pub(crate) fn receive(&self, from: NodeId, message: ProxyMessage, now: Timestamp) {
        let mut turn = Turn::new(now);
        match message {
            ProxyMessage::Call(call) => self.leader.handle_call(from, call, &mut turn),
            ProxyMessage::Notice(notice) => self.origin.handle_notice(from, notice, &mut turn),
        }
        self.state.finish(&mut turn);
    }

    /// Handles changed assignments before the local replicas apply them. Starts the roll call of a
    /// queue that is led here, and moves the local consumers of any other queue to its proxy.
    pub(crate) fn before_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            if self.peers.leads(*queue) {
                self.leader.roll_call().start_roll_call_if_elected(*queue, now);
                continue;
            }
            let mut turn = Turn::new(now);
            self.origin.consumers().move_consumers(*queue, &mut turn);
            // These nodes may already have sent requests for this node's next epoch as the leader.
            // They are notified to resend when that epoch begins.
            for node in self.remote.producers().origins(*queue) {
                self.leader.waiting().add(*queue, node);
            }
            for node in self.leader.roll_call().forget_consumers(*queue) {
                self.leader.waiting().add(*queue, node);
            }
            // A deletion ends the assignment first, and `queue_deleted` needs the producers.
            if !self.state.is_deleted(*queue) && !self.has_only_replica(*queue) {
                self.remote.producers().forget_producers(*queue);
            }
            self.state.finish(&mut turn);
        }
    }

    /// Returns whether this node has the queue's only replica, so that no other node can lead it.
    fn has_only_replica(&self, queue: QueueId) -> bool {
        let Some(me) = self.peers.membership() else { return true };
        self.state.queues().get(queue).is_some_and(|cell| !cell.replica.is_present())
            && self.peers.with_metadata(|metadata| {
                let record = metadata.queue(queue);
                record.is_some_and(|it| it.replicas.len() == 1 && it.is_in_sync(me.node))
            })
    }

    /// Handles changed assignments after the local replicas have applied them: each proxy
    /// resynchronizes with its queue's current leader.
    pub(crate) fn after_leader_change(&self, changes: &MetadataChanges, now: Timestamp) {
        for queue in &changes.touched {
            if self.peers.leads(*queue) {
                self.origin.consumers().keep_own_deliveries(*queue);
            }
            self.origin.consumers().forget_early_settlements(*queue);
            self.origin.failover().follow_leader(*queue, now);
        }
    }

    /// Drops the leader's state of a deleted queue, and completes everything that waits in its
    /// proxy.
    pub(crate) fn queue_deleted(&self, cell: &QueueCell, turn: &mut Turn<'_>) {
        if self.peers.membership().is_none() {
            return;
        }
        let queue = cell.id;
        self.remote.producers().queue_deleted(queue, self.replicas.led_producer_states(cell));
        self.leader.waiting().forget(queue);
        self.leader.roll_call().forget_consumers(queue);
        if let Some(proxy) = self.proxies.get(queue) {
            self.origin.requests().end_if_deleted(&proxy, turn);
        }
    }

    /// Handles a new outbound connection to this incarnation of a node.
    ///
    /// `sync_topology` sends the transient topology. It runs once frames reach the node, and before
    /// the proxies resend their requests.
    pub(crate) fn outbound_connected(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        now: Timestamp,
        sync_topology: impl FnOnce(),
    ) {
        let mut turn = Turn::new(now);
        self.leader.roll_call().drop_previous_process(node, incarnation, &mut turn);
        if self.peers.note_outbound(node) {
            self.leader.roll_call().suspend_node(node, &mut turn);
        }
        self.acks.reset_peer(node);
        self.state.memory_credit().note_grant(node);
        self.origin.replies().fail_checks(node);
        sync_topology();
        self.state.huge_turns().repeat_claim(node, &self.peers);
        let earlier = |producer: ProducerId| {
            node_of_id(producer.channel) == node && producer.incarnation < incarnation
        };
        self.remote.producers().end_producers(earlier);
        self.replicas.end_logged_producers(earlier, &mut turn);
        self.resync_with(node, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Ends the locks of this node's clients, after the node was fenced.
    pub(crate) fn end_locks(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.origin.locks().end_all(&mut turn);
        self.state.finish(&mut turn);
    }

    /// Ends the producers of a node that has left the cluster permanently.
    pub(crate) fn forget_producers_of(&self, node: NodeId, now: Timestamp) {
        let mut turn = Turn::new(now);
        let is_from_node = |producer: ProducerId| node_of_id(producer.channel) == node;
        self.remote.producers().end_producers(is_from_node);
        self.replicas.end_logged_producers(is_from_node, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Handles a new inbound connection. The node's earlier frames may be lost, and it may have
    /// requeued messages that local clients hold, so the proxies of its queues resynchronize.
    pub(crate) fn inbound_connected(&self, node: NodeId, now: Timestamp) {
        self.peers.note_inbound(node);
        // A grant or the end of a turn may have been lost with the last connection.
        self.state.memory_credit().note_grant(node);
        self.state.huge_turns().note_claim(node, None);
        self.origin.replies().fail_checks(node);
        self.acks.release_waiters();
        let mut turn = Turn::new(now);
        self.resync_with(node, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Handles the loss of an inbound connection. The node's cancels and acks may be lost, so its
    /// consumers are suspended until it resumes them. It may also requeue the deliveries that wait
    /// here, so they are discarded.
    pub(crate) fn inbound_disconnected(&self, node: NodeId, now: Timestamp) {
        self.peers.send_queues().hold_deliveries(node, DeliveryHold::Off);
        self.state.huge_turns().note_claim(node, None);
        self.peers.forget_inbound(node);
        self.state.memory_credit().note_grant(node);
        self.origin.replies().fail_checks(node);
        self.acks.forget_peer(node);
        self.detach_consumers_from(node);
        let mut turn = Turn::new(now);
        self.leader.roll_call().suspend_node(node, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Resynchronizes the proxies of the queues that `node` leads, if both connections to it are
    /// up.
    fn resync_with(&self, node: NodeId, turn: &mut Turn<'_>) {
        if !self.peers.is_reachable(node) {
            return;
        }
        for proxy in self.proxies.all() {
            if self.peers.leader_of(proxy.id) == Leads::There(node) {
                self.origin.failover().resync(&proxy, turn);
            }
        }
        self.leader.roll_call().review_roll_calls(turn.now);
    }

    /// Handles the loss of an outbound connection: suspends the node's consumers, and detaches the
    /// local consumers that it served.
    pub(crate) fn outbound_disconnected(&self, node: NodeId, now: Timestamp) {
        self.peers.forget_outbound(node);
        self.state.memory_credit().note_grant(node);
        self.origin.replies().fail_checks(node);
        self.acks.release_waiters();
        let mut turn = Turn::new(now);
        self.leader.roll_call().suspend_node(node, &mut turn);
        self.detach_consumers_from(node);
        self.state.finish(&mut turn);
    }

    fn detach_consumers_from(&self, node: NodeId) {
        for proxy in self.proxies.all() {
            let mut state = proxy.state.lock();
            state.consumers.values().for_each(|consumer| {
                if consumer.attached_to() == Some(node) {
                    consumer.attach(None);
                }
            });
            if state.is_idle() {
                state.waiting.clear();
            }
        }
    }

    /// Returns a queue to service after its deletion has failed, and resumes its proxies.
    pub(crate) fn abort_deletion(&self, queue: QueueId, now: Timestamp) {
        self.deletions.abort(queue);
        self.origin.failover().resume_queue(queue, now);
    }
}
