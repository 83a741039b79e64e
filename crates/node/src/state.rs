//! The tables that all parts of the node share, and the plain data in them.
//!
//! [`NodeState`] hands the tables out. The code that acts on them is in the modules above this one.

mod connections;
mod consumer;
mod demand;
mod drop_samples;
mod exchanges;
mod fan_outs;
mod histories;
mod huge_turns;
mod ids;
mod index_growth;
mod journal;
mod lease;
mod letter_room;
mod letters;
mod mailbox;
mod memory_credit;
mod outbox;
mod peers;
mod presence;
mod queue_watchers;
mod queues;
mod ranges;
mod received;
mod removal;
mod replays;
mod replica;
mod replies;
mod request_fence;
mod send_queues;
mod shards;
mod shortage;
mod throttle;
mod timers;
mod turn;
mod watch;
mod work;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use self::huge_turns::HugeTurns;
use self::index_growth::IndexGrowth;
use self::memory_credit::MemoryCredit;
use self::replays::ReplayLine;
use self::shortage::Shortage;
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::calls::ProxyNotice;
use leveret_engine::counter::Counters;
use leveret_engine::drops::{DropCause, DroppedRuns};
use leveret_engine::settings::DeliveryLimitRules;
use leveret_engine::timeline::Inbox;
use leveret_engine::topology::RouteVersions;
use leveret_engine::{
    ChannelKey, Confirm, ConfirmOutcome, ConsumerId, ConsumerNotice, Queue, QueueId, QueueMeta,
    Timestamp, Topology,
};
use leveret_frontend::contract::Event;
use leveret_frontend::environment::{Environment, NodeProcess};
use leveret_frontend::memory::{MemoryBudget, MemoryLimits};
use leveret_frontend::objects::ObjectLedger;
use leveret_frontend::{ConnectionSettings, Unstored, UnstoredCause};
use parking_lot::{Mutex, RwLock};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use self::connections::ConnectionTable;
use self::exchanges::ExchangeTable;
use self::fan_outs::FanOutLine;
use self::ids::Ids;
use self::journal::Journal;
use self::lease::NodeLease;
use self::queue_watchers::QueueWatchers;
use self::queues::QueueTable;
use self::throttle::LetterThrottle;
use self::timers::Timers;

pub use self::connections::Endpoints;
pub(crate) use self::connections::{
    ConnectionDetails, ConnectionHandle, SentTotals, UnconfirmedCharge,
};
pub(crate) use self::consumer::{
    DeliveryGate, PROTOCOL_ARGUMENT, ProxyConsumer, Taking, UnreadCharge, decode_delivery, weight,
    window_step_bytes,
};
pub use self::demand::{DemandObserver, DemandWatch};
pub(crate) use self::drop_samples::{DropSamples, SiteSamples};
pub(crate) use self::exchanges::ExchangeCell;
pub(crate) use self::fan_outs::{ClosedPublisher, FanOut, Recipient};
pub(crate) use self::histories::HistoryReading;
pub(crate) use self::ids::{
    IdMap, attempt_of, boot_of, connection_of, first_id, is_created_by, node_of_id, own_connection,
    producer_channel, producer_id, producer_of,
};
pub(crate) use self::index_growth::{IndexReading, Originator};
pub use self::journal::ChunkLoad;
pub(crate) use self::journal::{
    BEFORE_ANY_EXPIRY, ChunkDestination, ClosedGroup, Content, DroppedSlots, Entry, Generation,
    JournalState, PressureReading, ReplicaWrite, Scope, chunk_id, chunk_key,
};
pub(crate) use self::letter_room::LetterRoom;
pub(crate) use self::letters::{DeletedSource, Letter, LetterOutcome, LetterTracker, RetryPolicy};
pub(crate) use self::mailbox::{Errand, LockCall, LockCallId, Mail, Ready, Retry, Source};
pub(crate) use self::memory_credit::{ProducerKey, Resumed, UnsentBlock};
pub(crate) use self::outbox::{Outbox, Outboxes, Outgoing, assert_not_routing};
pub use self::peers::{Leads, Membership};
pub(crate) use self::peers::{Peers, Route, Service, queue_of};
pub(crate) use self::queues::{
    Deletion, DeliveredByKind, QueueCell, Usage, add_delivered, declare_counts, is_state_stream,
};
pub(crate) use self::ranges::{range_of, ranges_of, row};
pub(crate) use self::received::{unpack_received, wrap_bodies};
pub(crate) use self::removal::Removal;
pub(crate) use self::replays::{Replay, SteppedReplay};
pub(crate) use self::replica::{Holdings, ReplicaDriver, SnapshotStage, decode_entry_ops};
pub(crate) use self::replies::{Replies, ReplyTarget};
pub(crate) use self::request_fence::RequestFence;
pub(crate) use self::send_queues::Sender;
pub(crate) use self::shards::Shards;
pub(crate) use self::timers::{AT_ONCE, Armed, Timer};
pub(crate) use self::turn::{
    AwaitedTurn, DEDUP_CHANNEL, DrainTurn, LocalMail, ProxyWork, Turn, is_deduplicated, post,
};
pub use self::watch::LinkWatch;
pub(crate) use self::work::{count_entries, count_visits};
#[cfg(test)]
pub(crate) use self::work::{take_entries, take_visits};

/// The lapse of the lease that counts as an interruption, in milliseconds. Leaders requeue the
/// messages of a silent node after that at the earliest, if a long node timeout delays its fencing.
const INTERRUPTED_AFTER_MS: u64 = 6_000;

/// The initial contents of a [`NodeState`].
pub(crate) struct StateConfig {
    pub(crate) name: Arc<str>,
    pub(crate) topology: Topology,
    pub(crate) peers: Peers,
    pub(crate) connection: ConnectionSettings,
    pub(crate) seed: [u8; 32],
    /// Whether durable queues write their ops to the journal.
    pub(crate) is_persistent: bool,
}

/// The tables that all parts of the node share. Each has its own lock.
pub(crate) struct NodeState {
    name: Arc<str>,
    topology: RwLock<Topology>,
    peers: Arc<Peers>,
    queues: QueueTable,
    exchanges: ExchangeTable,
    replays: ReplayLine,
    fan_outs: FanOutLine,
    environment: Environment,
    memory_credit: MemoryCredit,
    huge_turns: HugeTurns,
    upload_slots: Arc<MemoryBudget>,
    shortage: Shortage,
    index_growth: Arc<IndexGrowth>,
    objects: Arc<ObjectLedger>,
    journal: Arc<Journal>,
    letters: LetterTracker,
    letter_throttle: LetterThrottle,
    outboxes: Outboxes,
    connections: ConnectionTable,
    replies: Replies,
    queue_watchers: QueueWatchers,
    timers: Timers,
    ids: Ids,
    link_watch: LinkWatch,
    timeline: Arc<Inbox>,
    /// The runner for work that must not stall the other tasks of its thread.
    blocking_runner: OnceLock<fn(&mut dyn FnMut())>,
    spool_directory: OnceLock<PathBuf>,
    /// The topology's routing version, readable without its lock.
    routing_version: Arc<AtomicU64>,
    route_versions: Arc<RouteVersions>,
    /// The number of times that an existing queue has got other metadata.
    n_queue_changes: AtomicU64,
    lease: NodeLease,
    /// See [`Self::n_interruptions`].
    n_interruptions: AtomicU64,
    disk: DiskProgress,
    /// Written under the lock of the peer acknowledgements, and read without it.
    is_synced: AtomicBool,
    random: Mutex<StdRng>,
    dispatcher: OnceLock<Weak<dyn DrainTurn>>,
}

impl NodeState {
    pub(crate) fn new(config: StateConfig) -> Arc<Self> {
        let StateConfig { name, mut topology, peers, connection, seed, is_persistent } = config;
        let membership = peers.membership();
        let rules = DeliveryLimitRules::of_version(&connection.product_version);
        if let Some(me) = membership {
            topology.init_transient_ids(me.incarnation.0 as u32);
        }
        let process =
            membership.map(|me| NodeProcess { node: me.node.0, incarnation: me.incarnation.0 });
        let objects = Arc::default();
        let environment = Environment::new(peers.client_level(), process, Arc::clone(&objects));
        environment.set_settings(connection);
        peers.send_queues().set_memory(&environment.memory);
        let peers = Arc::new(peers);
        let journal = Arc::default();
        let index_growth = Arc::default();
        let memory_credit = MemoryCredit::new(&peers, &environment.memory, &journal, &index_growth);
        Arc::new(Self {
            name,
            blocking_runner: OnceLock::new(),
            spool_directory: OnceLock::new(),
            routing_version: topology.routing_version(),
            route_versions: Arc::clone(topology.route_versions()),
            n_queue_changes: AtomicU64::new(0),
            topology: RwLock::new(topology),
            peers,
            queues: QueueTable::new(is_persistent, membership.is_some(), rules),
            exchanges: ExchangeTable::default(),
            replays: ReplayLine::default(),
            fan_outs: FanOutLine::default(),
            environment,
            memory_credit,
            huge_turns: HugeTurns::default(),
            upload_slots: Arc::default(),
            shortage: Shortage::default(),
            index_growth,
            objects,
            journal,
            letters: LetterTracker::default(),
            letter_throttle: LetterThrottle::default(),
            outboxes: Outboxes::default(),
            connections: ConnectionTable::default(),
            replies: Replies::default(),
            queue_watchers: QueueWatchers::default(),
            timers: Timers::default(),
            ids: Ids::new(membership),
            link_watch: LinkWatch::default(),
            timeline: Arc::default(),
            lease: NodeLease::default(),
            n_interruptions: AtomicU64::new(0),
            disk: DiskProgress::default(),
            is_synced: AtomicBool::new(false),
            random: Mutex::new(StdRng::from_seed(seed)),
            dispatcher: OnceLock::new(),
        })
    }

    /// Returns the node's name, such as `rabbit@host`.
    #[inline]
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns vhosts, users, exchanges, queues and bindings.
    #[inline]
    pub(crate) fn topology(&self) -> &RwLock<Topology> {
        &self.topology
    }

    /// Returns the cluster membership and the connections to other nodes.
    #[inline]
    pub(crate) fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Returns the state that all client connections share.
    #[inline]
    pub(crate) fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Returns the memory budget of messages.
    #[inline]
    pub(crate) fn memory(&self) -> &Arc<MemoryBudget> {
        &self.environment.memory
    }

    /// Sets the limits of the memory budget, and those that follow from them.
    pub(crate) fn set_memory_limits(&self, limits: MemoryLimits) {
        /// The divisor of the budget's total that gives the memory for small incomplete messages.
        const UPLOAD_SLOTS_SHARE: usize = 4;
        self.environment.memory.set_limits(limits);
        let slot_bytes = limits.total / UPLOAD_SLOTS_SHARE;
        // A bound on the overdraft would also bound the vhosts that pass the one that holds the
        // slots, below their shares.
        self.upload_slots.set_limits(MemoryLimits { total: slot_bytes, ..MemoryLimits::NONE });
    }

    /// Returns where the drivers of sessions may keep output that clients do not read.
    pub(crate) fn spool_directory(&self) -> &OnceLock<PathBuf> {
        &self.spool_directory
    }

    /// Returns the slots of incomplete messages that need no reservation in [`Self::memory`].
    #[inline]
    pub(crate) fn upload_slots(&self) -> &Arc<MemoryBudget> {
        &self.upload_slots
    }

    /// Returns whether the queues are short of memory.
    pub(crate) fn shortage(&self) -> &Shortage {
        &self.shortage
    }

    pub(crate) fn index_growth(&self) -> &IndexGrowth {
        &self.index_growth
    }

    /// Returns whether work that goes in steps waits for consumers to free disk or memory.
    pub(crate) fn are_steps_paused(&self, originator: Originator) -> bool {
        self.index_growth.pauses(originator) || self.letter_throttle().is_disk_exhausted()
    }

    /// Returns the totals of what clients have created.
    pub(crate) fn objects(&self) -> &Arc<ObjectLedger> {
        &self.objects
    }

    /// Returns the flow control for publishes between the members.
    pub(crate) fn memory_credit(&self) -> &MemoryCredit {
        &self.memory_credit
    }

    pub(crate) fn huge_turns(&self) -> &HugeTurns {
        &self.huge_turns
    }

    /// Returns the live queues.
    #[inline]
    pub(crate) fn queues(&self) -> &QueueTable {
        &self.queues
    }

    /// Returns the state of stateful exchanges.
    #[inline]
    pub(crate) fn exchanges(&self) -> &ExchangeTable {
        &self.exchanges
    }

    /// Returns the replays of recent histories that run in steps.
    pub(crate) fn replays(&self) -> &ReplayLine {
        &self.replays
    }

    pub(crate) fn fan_outs(&self) -> &FanOutLine {
        &self.fan_outs
    }

    /// Returns the ops that wait for a group commit.
    #[inline]
    pub(crate) fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Returns the dead letters and due messages that are not routed yet.
    pub(crate) fn outboxes(&self) -> &Outboxes {
        &self.outboxes
    }

    /// Returns the dead letters that wait for confirms.
    #[inline]
    pub(crate) fn letters(&self) -> &LetterTracker {
        &self.letters
    }

    #[inline]
    pub(crate) fn letter_throttle(&self) -> &LetterThrottle {
        &self.letter_throttle
    }

    /// Returns the client connections.
    #[inline]
    pub(crate) fn connections(&self) -> &ConnectionTable {
        &self.connections
    }

    /// Sets the function behind [`Self::run_blocking`]. Only the first call has an effect.
    pub(crate) fn set_blocking_runner(&self, runner: fn(&mut dyn FnMut())) {
        let _ = self.blocking_runner.set(runner);
    }

    /// Runs long work without stalling other connections. The caller must hold no lock.
    pub(crate) fn run_blocking(&self, work: &mut dyn FnMut()) {
        match self.blocking_runner.get() {
            Some(runner) => runner(work),
            None => work(),
        }
    }

    /// Runs `work` on each item, through [`Self::run_blocking`] if there are many.
    pub(crate) fn for_each_blocking<T>(&self, items: &[T], mut work: impl FnMut(&T)) {
        let mut all = || items.iter().for_each(&mut work);
        if items.len() > Limits::get().queues_per_step {
            self.run_blocking(&mut all)
        } else {
            all()
        }
    }

    /// Returns whether this node is elected for a queue that is not ready for `removal` yet. The
    /// queue may lack messages while its assignment waits to be followed or it is rebuilt, and
    /// consumers during its roll call.
    pub(crate) fn is_taking_over(&self, queue: QueueId, removal: Removal) -> bool {
        self.peers().membership().is_some()
            && self.peers().leads(queue)
            && self.queues().get(queue).is_some_and(|cell| {
                let queue = cell.queue.lock();
                !queue.is_leader() || removal.awaits_consumers(&queue)
            })
    }

    /// Returns the direct reply-to addresses.
    #[inline]
    pub(crate) fn replies(&self) -> &Replies {
        &self.replies
    }

    /// Returns the channels that wait for the deletion of a queue.
    pub(crate) fn queue_watchers(&self) -> &QueueWatchers {
        &self.queue_watchers
    }

    /// Notifies the watchers of a deleted queue.
    pub(crate) fn notify_watchers(&self, queue: QueueId) {
        for channel in self.queue_watchers.take(queue) {
            self.connections.notify(channel, Event::QueueDeleted { channel, queue });
        }
    }

    /// Sends a notice to a consumer on any node. The caller may hold the queue's lock.
    pub(crate) fn notify_consumer(
        &self,
        queue: QueueId,
        (channel, consumer): (ChannelKey, ConsumerId),
        notice: ConsumerNotice,
    ) {
        if self.peers.is_foreign(channel.connection.0) {
            let notice = ProxyNotice::Consumer { queue, channel, consumer, notice };
            self.peers.send_frame(node_of_id(channel.connection.0), notice);
        } else {
            self.connections.notify(channel, Event::Consumer { channel, consumer, notice });
        }
    }

    /// Sends the answers to claims on a queue's sessions. The caller holds the queue's lock.
    #[inline(never)]
    pub(crate) fn send_session_notices(&self, queue: &mut Queue) {
        for (channel, consumer, notice) in queue.take_session_notices() {
            if self.peers.is_foreign(channel.connection.0) {
                let notice = ProxyNotice::Session { queue: queue.id(), consumer, notice };
                self.peers.send_frame(node_of_id(channel.connection.0), notice);
            } else {
                self.connections.notify(channel, Event::Session { channel, notice });
            }
        }
    }

    /// Returns the pending deadlines.
    #[inline]
    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }

    /// Returns the source of connection and consumer ids.
    #[inline]
    pub(crate) fn ids(&self) -> &Ids {
        &self.ids
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.environment.counters
    }

    /// Returns the inbox of the timeline. Its lock is the last in the lock order.
    pub(crate) fn timeline(&self) -> &Arc<Inbox> {
        &self.timeline
    }

    /// Returns the flag for changes that concern shovels and federation links.
    pub(crate) fn link_watch(&self) -> &LinkWatch {
        &self.link_watch
    }

    /// Sets the dispatcher for [`Self::finish`], once, when the node is built.
    pub(crate) fn set_dispatcher(&self, dispatcher: Weak<dyn DrainTurn>) {
        let _ = self.dispatcher.set(dispatcher);
    }

    /// Ends a turn that began below the dispatcher. Code above it calls the dispatcher directly.
    pub(crate) fn finish(&self, turn: &mut Turn<'_>) {
        if !turn.is_drained()
            && let Some(dispatcher) = self.dispatcher.get().and_then(Weak::upgrade)
        {
            dispatcher.drain(turn);
        }
    }

    /// Like [`Turn::record_drop`], for a queue that is given by id and may have been deleted.
    pub(crate) fn record_drop_in(
        &self,
        queue: QueueId,
        cause: DropCause,
        n: u64,
        turn: &mut Turn<'_>,
    ) {
        if n == 0 {
            return;
        }
        let meta = self.queue_meta(queue).or_else(|| self.queues.recently_deleted(queue));
        // The drops of a deleted vhost are forgotten, and must stay so.
        match meta.filter(|meta| self.topology().read().vhost(&meta.vhost).is_some()) {
            Some(meta) => turn.record_drop(&meta.vhost, &meta.name, cause, n),
            None => turn.record_drop(&"".into(), &format!("#{}", queue.0).into(), cause, n),
        }
    }

    /// Collects the publishes that a queue's leader has refused, so that they are described.
    pub(crate) fn sample_refused(
        &self,
        queue: QueueId,
        (runs, publisher): (DroppedRuns, Option<Arc<ConnectionHandle>>),
        turn: &mut Turn<'_>,
    ) {
        if !runs.is_empty()
            && let Some(meta) = self.queue_meta(queue)
        {
            let samples = turn.drop_samples();
            samples.add(queue, (&meta.vhost, &meta.name), runs);
            if let Some(publisher) = &publisher {
                samples.attribute(queue, publisher);
            }
        }
    }

    /// Passes a confirm to its local publisher: the dead letter tracker, the deduplicator or a
    /// client.
    pub(crate) fn confirm_publisher(&self, confirm: Confirm, turn: &mut Turn<'_>) {
        if LetterTracker::owns(&confirm) {
            self.letters.confirm(&confirm, |outcome| turn.letter_outcomes.push(outcome));
            return;
        }
        if is_deduplicated(&confirm) {
            return turn.tracked.push(confirm);
        }
        let connection = confirm.channel.connection;
        post(&self.connections, &mut turn.local, connection, Event::Settled(confirm));
    }

    /// Like [`Self::confirm_publisher`], for messages that their queue does not hold.
    #[cold]
    pub(crate) fn confirm_unstored(&self, confirm: Confirm, why: Unstored, turn: &mut Turn<'_>) {
        if is_deduplicated(&confirm) {
            turn.unstored.push((confirm, why));
        }
        if !self.connections.notify_unstored(confirm, why) {
            self.confirm_publisher(confirm, turn);
        }
    }

    /// Confirms a message whose queue was deleted after routing, just as a deletion confirms
    /// outstanding publishes.
    // rabbitmq: publisher confirms
    pub(crate) fn confirm_deleted(
        &self,
        queue: QueueId,
        (channel, first_tag): (ChannelKey, u64),
        turn: &mut Turn<'_>,
    ) {
        let confirm = Confirm { channel, first_tag, n: 1, outcome: ConfirmOutcome::Accepted };
        self.confirm_unstored(confirm, Unstored { queue, cause: UnstoredCause::Deleted }, turn);
    }

    /// Returns the default ack timeout in milliseconds. Queue arguments and policies override it.
    pub(crate) fn consumer_timeout_ms(&self) -> Option<u64> {
        self.environment.settings().consumer_timeout_ms
    }

    #[inline]
    pub(crate) fn routing_version(&self) -> u64 {
        self.routing_version.load(Ordering::Acquire)
    }

    /// Returns the table of the routes that each routing version has affected.
    #[inline]
    pub(crate) fn route_versions(&self) -> &RouteVersions {
        &self.route_versions
    }

    /// Returns a number that rises whenever the settings of a vhost or a queue may have changed. It
    /// is never 0.
    #[inline]
    pub(crate) fn settings_version(&self) -> u64 {
        self.route_versions.global() + self.n_queue_changes.load(Ordering::Acquire)
    }

    /// Records that a queue has other metadata. The caller holds the topology's write lock.
    pub(crate) fn note_queue_change(&self) {
        self.n_queue_changes.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn random_bytes(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.random.lock().fill_bytes(&mut bytes);
        bytes
    }

    /// Returns a seed for a random number generator.
    pub(crate) fn random_seed(&self) -> u64 {
        self.random.lock().next_u64()
    }

    pub(crate) fn queue_meta(&self, id: QueueId) -> Option<Arc<QueueMeta>> {
        self.topology.read().queue_by_id(id).cloned()
    }

    /// Returns whether a queue has been removed from the table.
    ///
    /// Removal precedes the responses to the queue's waiters. A caller that registers as a waiter
    /// and then checks this therefore cannot miss the deletion.
    pub(crate) fn is_deleted(&self, id: QueueId) -> bool {
        self.queues.get(id).is_none()
    }

    /// Returns whether this node may serve clients: it has a lease (R14) and its transient topology
    /// is in sync with its peers. Always true on a standalone node.
    #[inline]
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none() || now < self.lease_until() && self.is_synced_with_peers()
    }

    /// Wakes all connections, which stop reading while the node is not [current](Self::is_current).
    pub(crate) fn resume_clients(&self) {
        for handle in self.connections.all() {
            handle.mailbox.resume_reading();
        }
    }

    /// Returns whether this node has exchanged transient topology with its peers since it started
    /// or was fenced.
    #[inline]
    pub(crate) fn is_synced_with_peers(&self) -> bool {
        self.is_synced.load(Ordering::Acquire)
    }

    /// Calls [`Self::confirm_publisher`] for each confirm, or [`Self::confirm_unstored`].
    pub(super) fn confirm_publishers(
        &self,
        confirms: Vec<Confirm>,
        why: Option<Unstored>,
        turn: &mut Turn<'_>,
    ) {
        for confirm in confirms {
            match why {
                Some(why) => self.confirm_unstored(confirm, why, turn),
                None => self.confirm_publisher(confirm, turn),
            }
        }
    }

    /// Sets [`Self::is_synced_with_peers`] and returns the previous value.
    pub(crate) fn set_synced_with_peers(&self, is_synced: bool) -> bool {
        self.is_synced.swap(is_synced, Ordering::AcqRel)
    }

    #[inline]
    pub(crate) fn lease(&self) -> &NodeLease {
        &self.lease
    }

    /// Returns whether deliveries that could also go to another node's consumers may leave this
    /// node (R14). Always true on a standalone node.
    #[inline]
    pub(crate) fn may_deliver(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none() || self.lease.allows_delivery(now)
    }

    /// Returns whether input may have waited for this node, as after a cut or a pause.
    pub(crate) fn is_late(&self, now: Timestamp) -> bool {
        self.peers.membership().is_some() && self.lease.is_late(now)
    }

    /// Returns the end of the lease.
    pub(crate) fn lease_until(&self) -> Timestamp {
        self.lease.until()
    }

    /// Returns whether the lease is valid. Always true on a standalone node.
    #[inline]
    pub(crate) fn has_lease(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none() || now < self.lease_until()
    }

    /// Returns how often this node was fenced or unfenced, had no lease while fenced, or had none
    /// for long. Messages that it was about to deliver may have gone to other consumers each time.
    #[inline]
    pub(crate) fn n_interruptions(&self) -> u64 {
        self.n_interruptions.load(Ordering::Acquire)
    }

    /// Counts an interruption, and wakes the connections so that they check their output.
    pub(crate) fn note_interruption(&self) {
        self.n_interruptions.fetch_add(1, Ordering::AcqRel);
        self.connections.wake_all();
    }

    /// Returns the progress of the group commits.
    pub(crate) fn disk(&self) -> &DiskProgress {
        &self.disk
    }

    /// Sets the ends of the lease and of deliveries, and returns the previous end of the lease.
    pub(crate) fn set_lease(
        &self,
        until: Timestamp,
        delivers_until: Timestamp,
        now: Timestamp,
    ) -> Timestamp {
        let previous = self.lease_until();
        if previous != Timestamp(0) && now.since(previous) >= INTERRUPTED_AFTER_MS {
            self.note_interruption();
        }
        self.lease.renew(until, delivers_until, now)
    }
}

/// Tracks whether the group commits that were handed to the store complete.
/// It holds the numbers after the newest sealed group and after the newest synced one.
#[derive(Default)]
pub(crate) struct DiskProgress {
    sealed: AtomicU64,
    synced: AtomicU64,
}

impl DiskProgress {
    pub(crate) fn note_sealed(&self, group: u64) {
        self.sealed.fetch_max(group + 1, Ordering::Relaxed);
    }

    pub(crate) fn note_synced(&self, group: u64) {
        self.synced.fetch_max(group + 1, Ordering::Relaxed);
    }

    /// Returns the number of the oldest group that waits for the disk.
    pub(crate) fn oldest_pending(&self) -> Option<u64> {
        let synced = self.synced.load(Ordering::Relaxed);
        (synced < self.sealed.load(Ordering::Relaxed)).then_some(synced)
    }
}
