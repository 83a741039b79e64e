//! The node: topology, queues, connections, timers, and the doors through which the server enters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::metadata::{ClusterCommand, Metadata};
use leveret_cluster::wire::Frame;
use leveret_cluster::{MetaConsensus, StateMachine};
use leveret_engine::auth::User;
use leveret_engine::{ConnectionId, QueueId, Timestamp, Topology};
use leveret_frontend::{ConnectionConfig, Event, Mechanism, Peer, Protocol};
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::alarms::Alarms;
use crate::auth::{Admission, Logins, Passwords};
use crate::client::ClientSession;
use crate::dedup::Dedup;
use crate::events::{Operators, Watched};
use crate::proposals::FailedDeletions;
use crate::proxy::Remote;
use crate::replication::{LEASE_MARGIN_MS, Replicas};
use crate::state::{
    ConnectionTable, Endpoints, ExchangeTable, Ids, Journal, LetterTracker, Membership, Peers,
    QueueTable, Replies, Sender, Timer, Timers, Turn,
};
use crate::stats::{
    ConnectionTotals, DeathCounters, DropLog, ExchangeStats, SpanTable, StageTimes,
};

/// What a node is made with.
pub struct NodeConfig {
    /// The node's name, `rabbit@host`.
    pub name: Arc<str>,
    /// Settings of client connections.
    pub connection: ConnectionConfig,
    /// Seed of everything random on this node (server-made names, reply addresses): from the operating system in a broker, from
    /// the test's seed in a simulation. It is a secret.
    pub seed: [u8; 32],
    /// Client connections at once, at most; `None` is without limit.
    pub connection_max: Option<u64>,
    /// Logins of an address that may fail within a minute; `None` is without limit.
    pub login_failures_max: Option<u32>,
    /// The state to begin with.
    pub topology: Topology,
    /// Nodes and copies to begin with; none on a node that is alone.
    pub metadata: Metadata,
    /// Who this node is in its cluster; none if it is alone.
    pub membership: Option<Membership>,
    /// The agreement that changes it from now on.
    pub meta: Arc<dyn MetaConsensus>,
    /// Whether somebody stores what [`Node::seal`] gives: without it everything is in memory only.
    pub keeps_messages: bool,
}

/// A broker process without its threads.
pub struct Node {
    me: Weak<Self>,
    pub(crate) name: Arc<str>,
    pub(crate) topology: RwLock<Topology>,
    pub(crate) peers: Peers,
    pub(crate) routing_version: Arc<AtomicU64>,
    pub(crate) queues: QueueTable,
    pub(crate) exchanges: ExchangeTable,
    pub(crate) dedup: Dedup,
    pub(crate) journal: Arc<Journal>,
    pub(crate) letters: LetterTracker,
    pub(crate) replicas: Replicas,
    pub(crate) watched: Watched,
    pub(crate) operators: Operators,
    pub(crate) spans: SpanTable,
    pub(crate) connections: ConnectionTable,
    pub(crate) admission: Admission,
    pub(crate) logins: Logins,
    pub(crate) passwords: Passwords,
    pub(crate) replies: Replies,
    pub(crate) remote: Remote,
    pub(crate) timers: Timers,
    pub(crate) retired: ConnectionTotals,
    pub(crate) published: ExchangeStats,
    pub(crate) stages: StageTimes,
    pub(crate) deaths: DeathCounters,
    pub(crate) drops: DropLog,
    pub(crate) ids: Ids,
    pub(crate) connection_config: Mutex<Arc<ConnectionConfig>>,
    pub(crate) alarms: Alarms,
    pub(crate) failed_deletions: FailedDeletions,
    pub(crate) random: Mutex<StdRng>,
    pub(crate) meta: Arc<dyn MetaConsensus>,
}

impl Node {
    /// A node with the queues of its topology in place.
    pub fn new(config: NodeConfig, now: Timestamp) -> Arc<Self> {
        let mut topology = config.topology;
        if let Some(me) = config.membership {
            topology.init_transient_ids(me.incarnation.0 as u32);
        }
        let node = Arc::new_cyclic(|me: &Weak<Self>| Self {
            me: Weak::clone(me),
            name: config.name,
            routing_version: topology.routing_version(),
            topology: RwLock::new(topology),
            peers: Peers::new(config.membership, config.metadata),
            queues: QueueTable::new(config.keeps_messages, config.membership.is_some()),
            exchanges: ExchangeTable::default(),
            dedup: Dedup::default(),
            journal: Arc::default(),
            letters: LetterTracker::default(),
            replicas: Replicas::default(),
            watched: Watched::default(),
            operators: Operators::default(),
            spans: SpanTable::default(),
            connections: ConnectionTable::default(),
            admission: Admission::new(config.connection_max),
            logins: Logins::new(config.login_failures_max),
            passwords: Passwords::default(),
            replies: Replies::default(),
            remote: Remote::default(),
            timers: Timers::default(),
            retired: ConnectionTotals::default(),
            published: ExchangeStats::default(),
            stages: StageTimes::default(),
            deaths: DeathCounters::default(),
            drops: DropLog::default(),
            ids: Ids::of(config.membership),
            connection_config: Mutex::new(Arc::new(config.connection)),
            alarms: Alarms::default(),
            failed_deletions: FailedDeletions::default(),
            random: Mutex::new(StdRng::from_seed(config.seed)),
            meta: config.meta,
        });
        node.open_queues(now);
        node.open_transients(now);
        let machine: Weak<dyn StateMachine> = node.weak();
        node.meta.attach(machine);
        node
    }

    /// Opens the session of a client that has just connected and speaks the protocol `P`.
    pub fn open_session<P: Protocol>(
        self: &Arc<Self>,
        peer: Peer,
        endpoints: Endpoints,
        now: Timestamp,
    ) -> ClientSession<P> {
        let config = Arc::clone(&self.connection_config.lock());
        self.open_session_with(config, peer, endpoints, now)
    }

    /// Sets the configuration of the connections that are opened from now on.
    pub fn set_connection_config(&self, config: ConnectionConfig) {
        *self.connection_config.lock() = Arc::new(config);
    }

    /// Opens a session within this process for a user who has authenticated elsewhere, such as over
    /// HTTP. It logs in by the EXTERNAL mechanism and has no heartbeats.
    pub fn open_internal_session<P: Protocol>(
        self: &Arc<Self>,
        user: &Arc<User>,
        now: Timestamp,
    ) -> ClientSession<P> {
        let peer = Peer {
            address: Arc::from("management"),
            loopback: true,
            certificate_name: Some(Arc::clone(&user.name)),
            known: Some(Arc::clone(user)),
        };
        let endpoints = Endpoints { local: Arc::from("management"), tls: None };
        let mut config = ConnectionConfig::clone(&self.connection_config.lock());
        (config.mechanisms, config.heartbeat) = (vec![Mechanism::External], 0);
        self.open_session_with(Arc::new(config), peer, endpoints, now)
    }

    /// When [`Node::tick`] is to be called; `waker` is woken when that moves earlier.
    pub fn next_deadline(&self, waker: &Waker) -> Option<Timestamp> {
        self.timers.next(waker)
    }

    /// Looks at what has its time: messages expire, delayed ones reach their queues, unused queues go.
    pub fn tick(&self, now: Timestamp) {
        for timer in self.timers.due(now) {
            let mut turn = Turn::new(now);
            match timer {
                Timer::Queue(queue) => self.tick_queue(queue, &mut turn),
                Timer::Alarms => self.tick_alarms(now),
                Timer::Dedup => self.tick_dedup(now),
                Timer::DropLog => self.tick_drop_log(now),
            }
            self.finish(&mut turn);
        }
    }

    fn tick_queue(&self, id: QueueId, turn: &mut Turn<'_>) {
        let Some(cell) = self.queues.get(id) else { return };
        cell.armed.reset();
        let now = turn.now;
        // The replica first: a leader whose lease has ended must not let its queue expire.
        self.tick_replica(&cell, turn);
        self.with_queue(&cell, turn, |queue, fx| queue.tick(now, fx));
    }

    /// Asks every client to go: `connection.close` with 320 and `text`.
    pub fn close_all(&self, text: &str) {
        for handle in self.connections.all() {
            handle.mailbox.post(Event::forced_close(text));
        }
    }

    /// How many clients are connected.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn weak(&self) -> Weak<Self> {
        Weak::clone(&self.me)
    }

    /// What is to be sent to other nodes, in order per node; `waker` is woken when there is more.
    pub fn take_frames(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.take_frames_for(waker, &|_| true)
    }

    /// Like [`Node::take_frames`], but frames for a node whose connection has no room stay here,
    /// which makes their senders wait. [`Node::resume_senders`] is to be called afterwards.
    pub fn take_frames_for(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, Frame)> {
        self.peers.links.take(waker, has_room)
    }

    /// Lets the senders go on that were waiting for room on a link, until it is full again.
    pub fn resume_senders(&self, now: Timestamp) {
        while let Some(sender) = self.peers.links.next_sender() {
            let mut turn = Turn::new(now);
            match sender {
                Sender::Publishes(queue) => self.resume_publishes(queue, &mut turn),
                Sender::Deliveries(consumer) => self.serve_consumer(consumer, &mut turn),
            }
            self.finish(&mut turn);
        }
    }

    /// A frame from a node that has proved who it is, in the order in which it was sent. Frames that are not for a node but
    /// for its agreement and its transport do not come here.
    pub fn receive_frame(&self, from: NodeId, frame: Frame, now: Timestamp) {
        match frame {
            Frame::Copies(messages) => self.receive_messages(from, messages, now),
            Frame::Alter(alteration) => {
                // The leader of the queue sees in the record whether it was done.
                self.propose_cluster_command(
                    ClusterCommand::Alter(alteration),
                    now,
                    Box::new(|_| {}),
                );
            }
            Frame::Ask(epoch, ask) => self.handle_request(from, epoch, ask, now),
            Frame::Tell(tell) => self.handle_event(from, tell, now),
            Frame::Transient(told) => self.receive_legacy_commands(from, told, now),
            Frame::Routing(message) => self.routing_received(from, message, now),
            Frame::Notified(told) => self.receive_sent_events(&told),
            Frame::Alarm(reason) => self.receive_alarm(from, reason, now),
            Frame::Dedup(message) => self.dedup_message(from, message, now),
            Frame::Knows { upto } => self.receive_legacy_ack(from, upto),
            _ => {}
        }
    }

    /// A node is connected: frames reach it from now on.
    pub fn peer_up(&self, node: NodeId, incarnation: Incarnation, now: Timestamp) {
        self.peers.links.open(node);
        self.peer_reconnected(node, now);
        self.link_up(node, incarnation, now);
        self.send_sent_events(node);
        self.send_alarm_to(node, incarnation, now);
        self.dedup_peer_up(node, now);
    }

    /// The connection to a node has ended; frames that were sent may be lost.
    pub fn peer_down(&self, node: NodeId, now: Timestamp) {
        self.peers.links.close(node);
        self.link_down(node, now);
        self.dedup_peer_down(node, now);
    }

    /// The connection of a node to this one has ended.
    pub fn peer_silent(&self, node: NodeId, now: Timestamp) {
        self.receive_alarm(node, None, now);
        self.link_silent(node, now);
    }

    /// This node may serve clients, and deliver from queues with other copies, until then: a heartbeat was answered.
    pub fn set_lease(&self, until: Timestamp, now: Timestamp) {
        self.renew_transients(until, now);
        let before = self.replicas.lease_until.swap(until.0, Ordering::Relaxed);
        self.publish_due_events(now);
        self.apply_timeouts(now);
        self.review_roll_calls(now);
        self.resume_senders(now);
        self.retry_deletions(now);
        self.resend_held_up();
        self.journal.loads.retry_postponed();
        if before > now.plus(LEASE_MARGIN_MS).0 {
            return;
        }
        self.resume_clients();
        for cell in self.replicated_queues() {
            let mut turn = Turn::new(now);
            self.with_replica(&cell, &mut turn, |_, _, _| {});
            self.finish(&mut turn);
        }
    }

    /// Asks a client to go: 320 with `reason`. `false` if it is gone already.
    pub fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        let event = Event::forced_close(reason);
        self.connections.with(id, |handle| handle.mailbox.post(event)).is_some()
    }
}
