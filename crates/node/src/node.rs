//! The node: topology, queues, connections, timers, and the doors through which the server enters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;

use leveret_cluster::metadata::{ClusterCommand, Metadata};
use leveret_cluster::{
    ClusterCallback, MetaConsensus, ProposalCallback, ProposalResult, StateMachine,
};
use leveret_engine::auth::User;
use leveret_engine::{Command, ConnectionId, ConsumerId, QueueId, QueueMeta, Timestamp, Topology};
use leveret_frontend::{ConnectionConfig, Event, Mechanism, Peer, Protocol};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};

use crate::admission::Admission;
use crate::alarms::Alarms;
use crate::connections::{ConnectionHandle, ConnectionTable};
use crate::counters::ConnectionTotals;
use crate::deaths::DeathCounters;
use crate::dedup::Dedup;
use crate::drops::DropLog;
use crate::effects::Turn;
use crate::exchanges::ExchangeTable;
use crate::journal::Journal;
use crate::letters::LetterTracker;
use crate::logins::Logins;
use crate::notices::Watched;
use crate::operators::Operators;
use crate::passwords::Passwords;
use crate::peers::{Membership, Peers};
use crate::published::ExchangeStats;
use crate::queues::QueueTable;
use crate::remote::{Remote, first_id};
use crate::replicas::Replicas;
use crate::replies::Replies;
use crate::session::ClientSession;
use crate::spans::SpanTable;
use crate::stages::StageTimes;
use crate::timers::{Timer, Timers};
use crate::topology::FailedDeletions;
use crate::views::Endpoints;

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
    routing_version: Arc<AtomicU64>,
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
    connection_config: Mutex<Arc<ConnectionConfig>>,
    pub(crate) alarms: Alarms,
    pub(crate) failed_deletions: FailedDeletions,
    random: Mutex<StdRng>,
    meta: Arc<dyn MetaConsensus>,
}

/// Numbers that are never used twice, on any node.
#[derive(Default)]
pub(crate) struct Ids {
    /// What the numbers of this node begin behind.
    base: u64,
    connections: AtomicU64,
    consumers: AtomicU64,
}

impl Ids {
    fn of(membership: Option<Membership>) -> Self {
        let base = membership.map_or(0, |me| first_id(me.node));
        Self { base, ..Self::default() }
    }

    pub(crate) fn connection(&self) -> ConnectionId {
        ConnectionId(self.base + self.connections.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn connections_made(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn consumer(&self) -> ConsumerId {
        ConsumerId(self.base + self.consumers.fetch_add(1, Ordering::Relaxed) + 1)
    }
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

    fn open_session_with<P: Protocol>(
        self: &Arc<Self>,
        config: Arc<ConnectionConfig>,
        peer: Peer,
        endpoints: Endpoints,
        now: Timestamp,
    ) -> ClientSession<P> {
        let id = self.ids.connection();
        let connection = P::new(id, config, peer, now);
        let handle = Arc::new(ConnectionHandle::new(id, endpoints));
        self.connections.add(&handle);
        self.alarms.notify_client(&handle);
        ClientSession::new(Arc::clone(self), connection, handle)
    }

    /// The socket of a connection is gone and its session has given back what it held.
    pub(crate) fn disconnected(&self, handle: &ConnectionHandle, now: Timestamp) {
        self.connections.remove(handle.id);
        self.end_producers_of(handle, now);
        self.admission.release(handle.id);
        self.retired.add(handle);
        let command = Command::DeleteOwned { connection: handle.id };
        // Nobody waits for this any more.
        let _ = self.propose(command, now, Box::new(|_| {}));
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

    /// How long a delivery may stay unacknowledged where neither queue nor policy says, in milliseconds.
    pub(crate) fn consumer_timeout_ms(&self) -> Option<u64> {
        self.connection_config.lock().consumer_timeout_ms
    }

    /// How many clients are connected.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn weak(&self) -> Weak<Self> {
        Weak::clone(&self.me)
    }

    #[inline]
    pub(crate) fn routing_version(&self) -> u64 {
        self.routing_version.load(Ordering::Acquire)
    }

    pub(crate) fn random_bytes(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.random.lock().fill_bytes(&mut bytes);
        bytes
    }

    /// A number to start a generator with.
    pub(crate) fn random_seed(&self) -> u64 {
        self.random.lock().next_u64()
    }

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

    pub(crate) fn delete_command(queue: &QueueMeta) -> Command {
        Command::DeleteQueue {
            vhost: Arc::clone(&queue.vhost),
            name: Arc::clone(&queue.name),
            id: Some(queue.id),
        }
    }

    pub(crate) fn queue_meta(&self, id: QueueId) -> Option<Arc<QueueMeta>> {
        self.topology.read().queue_by_id(id).cloned()
    }

    /// Whether a queue that was known here is gone. It is so before those are answered who wait for it: whoever asks this after
    /// beginning to wait is either among them or hears it here.
    pub(crate) fn is_deleted(&self, id: QueueId) -> bool {
        self.queues.get(id).is_none()
    }
}
