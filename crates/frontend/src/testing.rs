//! A fake node for tests: a real topology and real queues, without threads, disk or peers. It can
//! defer its answers to exercise asynchronous paths.

mod driver;
mod file;
mod locks;
mod renamed;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use leveret_engine::{Effects, Queue};
use leveret_model::QueueFormat;
use leveret_model::auth::{HashAlgorithm, PasswordHash};
use leveret_model::command::{Change, ClaimNumber, Outcome, PermissionSpec, Unclaimed};
use leveret_model::exchange::RetainedMessage;
use leveret_model::queue::lookup::{Found, Lookup, LookupError, OpenLookup, Progress};
use leveret_model::record::sections::SectionsBuf;
use leveret_model::settings::DeliveryLimitRules;
use leveret_model::topology::default_commands;
use leveret_model::{
    BindingSpec, Block, BrokerError, Budget, ChannelKey, Command, Confirm, ConfirmOutcome,
    ConnectionId, ConnectionLimit, ConsumerId, ConsumerNotice, DeadLetter, Delivery, Destination,
    Exchange, ExchangeState, HandOver, PublishBatch, QueueId, ResourceName, Routable,
    RouteDecision, Routed, SeqRange, Settle, Settlement, Timestamp, Topology, TopologyCommand,
    TopologyConfig,
};

use self::locks::LockCall;
use crate::broker::{Answer, Broker, Call, Counts, Declared, Event, Unstored, UnstoredCause};
use crate::environment::Environment;
use crate::subscriber::DetachedLocks;

#[doc(hidden)]
pub use driver::{Driver, Socket, loopback_peer};
#[doc(hidden)]
pub use file::MemoryFile;

/// The size of one delivery batch; small, so that tests see several batches.
const TAKE_BUDGET: Budget = Budget { records: 100, bytes: 256 * 1024 };

/// A batch of deliveries from one queue to one connection.
pub type Deliveries = (ConnectionId, QueueId, Vec<Delivery>);

/// A single-threaded implementation of [`Broker`].
#[derive(Debug)]
pub struct FakeNode {
    /// The current virtual time.
    pub now: Timestamp,
    /// Whether calls are deferred until [`FakeNode::answer_calls`].
    pub defer: bool,
    /// The number of messages reported to the firehose.
    pub n_tapped: usize,
    /// The totals of what clients have created. They are unlimited until a test sets the memory.
    #[doc(hidden)]
    pub objects: Arc<crate::objects::ObjectLedger>,
    /// Whether every signature is locked out.
    #[doc(hidden)]
    pub is_locked_out: bool,
    /// The number of invalid signatures.
    #[doc(hidden)]
    pub n_invalid_signatures: std::cell::Cell<u32>,
    /// Whether a commit finds its queues on other nodes.
    #[doc(hidden)]
    pub is_remote: bool,
    /// The bytes that a turn may add to queues.
    #[doc(hidden)]
    pub turn_bytes_max: usize,
    /// Whether every connection has a message that some of its queues still lack.
    #[doc(hidden)]
    pub has_deferred_fan_out: bool,
    /// The events that begin the turns for which connections wait. A test passes them on.
    #[doc(hidden)]
    pub awaited_turns: Vec<Event>,
    /// Whether every client counts as having left while its input had to wait.
    #[doc(hidden)]
    pub is_overtaken: bool,
    /// It starts at the highest feature level.
    #[doc(hidden)]
    pub environment: Environment,
    topology: Topology,
    version: Arc<AtomicU64>,
    queues: BTreeMap<QueueId, Queue>,
    /// The state of stateful exchanges, by vhost and name.
    exchanges: BTreeMap<(Arc<str>, Arc<str>), RefCell<ExchangeState>>,
    incoming: BTreeMap<QueueId, PublishBatch>,
    settles: BTreeMap<QueueId, Vec<Settle>>,
    replies: BTreeMap<Arc<str>, ChannelKey>,
    events: VecDeque<(ConnectionId, Event)>,
    notices: VecDeque<(ConnectionId, Event)>,
    /// The connections that have sent a flow.
    with_credit: BTreeSet<ConnectionId>,
    /// The connections that hear of unstored messages.
    with_outcomes: BTreeSet<ConnectionId>,
    watches: BTreeSet<(QueueId, ChannelKey)>,
    ready: VecDeque<(ConnectionId, QueueId, ConsumerId)>,
    deferred: VecDeque<(ChannelKey, Call)>,
    locks: DetachedLocks,
    lock_calls: VecDeque<LockCall>,
    /// The vhost and user of each open connection.
    connections: BTreeMap<ConnectionId, (Arc<str>, Arc<str>)>,
    /// The number of open channels per user.
    channels: BTreeMap<Arc<str>, u64>,
    sections: SectionsBuf,
    consumers: u64,
    randoms: u8,
}

impl FakeNode {
    /// Creates a node with the vhost `/` and the user `guest`.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        let topology = Topology::new(TopologyConfig::default());
        let version = topology.routing_version();
        let objects = Arc::default();
        let environment = Environment::new(Arc::default(), None, Arc::clone(&objects));
        environment.level.set(u8::MAX);
        let mut node = Self {
            now,
            defer: false,
            n_tapped: 0,
            objects,
            environment,
            is_locked_out: false,
            n_invalid_signatures: 0.into(),
            is_remote: false,
            turn_bytes_max: usize::MAX,
            has_deferred_fan_out: false,
            awaited_turns: Vec::new(),
            is_overtaken: false,
            topology,
            version,
            queues: BTreeMap::new(),
            exchanges: BTreeMap::new(),
            incoming: BTreeMap::new(),
            settles: BTreeMap::new(),
            replies: BTreeMap::new(),
            events: VecDeque::new(),
            notices: VecDeque::new(),
            with_credit: BTreeSet::new(),
            with_outcomes: BTreeSet::new(),
            watches: BTreeSet::new(),
            ready: VecDeque::new(),
            deferred: VecDeque::new(),
            locks: DetachedLocks::default(),
            lock_calls: VecDeque::new(),
            connections: BTreeMap::new(),
            channels: BTreeMap::new(),
            sections: SectionsBuf::default(),
            consumers: 0,
            randoms: 0,
        };
        let password = PasswordHash::new(HashAlgorithm::Sha256, b"guest", [1; 4]);
        for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
            let applied = node.apply(&command);
            debug_assert!(applied.is_ok(), "{applied:?}");
        }
        node
    }

    /// Applies a command to the topology, and creates, updates or removes the affected queues and
    /// exchanges.
    ///
    /// # Errors
    /// The topology rejects the command.
    pub fn apply(&mut self, command: &Command) -> Result<Outcome, BrokerError> {
        let applied = self.topology.apply(command, self.now)?;
        for change in applied.changes {
            self.apply_change(change);
        }
        if let (Command::Bind(spec), Outcome::Bound { created: true }) = (command, &applied.outcome)
        {
            self.replay(spec);
        }
        Ok(applied.outcome)
    }

    /// Applies a valid command to the topology alone; its queues do not follow.
    #[doc(hidden)]
    pub fn change_topology(&mut self, command: &TopologyCommand) {
        let applied = self.topology.apply_command(command);
        assert!(applied.is_ok(), "{applied:?}");
    }

    /// Gives `guest` one pattern for each of its permissions in `/`.
    ///
    /// # Panics
    /// If a pattern is invalid.
    #[doc(hidden)]
    pub fn permit(&mut self, configure: &str, write: &str, read: &str) {
        let applied = self.apply(&Command::SetPermission(PermissionSpec {
            user: "guest".into(),
            vhost: "/".into(),
            configure: configure.into(),
            write: write.into(),
            read: read.into(),
        }));
        assert!(applied.is_ok(), "{applied:?}");
    }

    fn apply_change(&mut self, change: Change) {
        let now = self.now;
        match change {
            Change::QueueAdded(meta) => {
                let (vhost, name) = (meta.vhost.clone(), meta.name.clone());
                let mut queue = Queue::new(meta.id, vhost, name, meta.settings.clone(), now);
                if meta.numbers_messages() {
                    queue.log_mut().raise_format(QueueFormat::V2);
                } else if queue.is_stream() {
                    queue.log_mut().raise_format(QueueFormat::V3);
                }
                self.queues.insert(meta.id, queue);
                let settings = meta.effective_settings(DeliveryLimitRules::default());
                self.with_queue(meta.id, |queue, fx| queue.configure(settings, now, fx));
            }
            Change::QueueRemoved(meta) => {
                self.with_queue(meta.id, |queue, fx| queue.close(now, fx));
                self.queues.remove(&meta.id);
                self.end_watches(meta.id);
            }
            Change::QueueChanged(meta) => {
                let settings = meta.effective_settings(DeliveryLimitRules::default());
                self.with_queue(meta.id, |queue, fx| queue.configure(settings, now, fx));
            }
            Change::ExchangeAdded(meta) => {
                if let Some(state) = ExchangeState::new(&meta) {
                    let name = (meta.vhost.clone(), meta.name.clone());
                    self.exchanges.insert(name, RefCell::new(state));
                }
            }
            Change::ExchangeRemoved(meta) => {
                self.exchanges.remove(&(meta.vhost.clone(), meta.name.clone()));
            }
            _ => {}
        }
    }

    /// Returns the state of an exchange, or `None` if its type is stateless.
    #[must_use]
    pub fn exchange_state(&self, exchange: &Exchange) -> Option<&RefCell<ExchangeState>> {
        self.exchanges.get(&(exchange.vhost.clone(), exchange.name.clone()))
    }

    fn admit_block(&self, exchange: &Exchange, block: &Block) -> RouteDecision {
        let Some(state) = self.exchange_state(exchange) else { return RouteDecision::Route };
        let properties = block.record(0).properties();
        state.borrow_mut().admit(properties, self.now, || block.clone())
    }

    fn with_queue<R>(
        &mut self,
        id: QueueId,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> Option<R> {
        let mut fx = Effects::default();
        let queue = self.queues.get_mut(&id)?;
        let result = work(queue, &mut fx);
        queue.take_notices(|channel, consumer, notice| {
            let notice = Event::Consumer { channel, consumer, notice };
            self.notices.push_back((channel.connection, notice));
        });
        for (channel, _, notice) in queue.take_session_notices() {
            self.notices.push_back((channel.connection, Event::Session { channel, notice }));
        }
        self.apply_effects(id, fx);
        Some(result)
    }

    fn apply_effects(&mut self, id: QueueId, fx: Effects) {
        self.ready
            .extend(fx.wake.into_iter().map(|(connection, consumer)| (connection, id, consumer)));
        for settled in fx.settled {
            let is_refused = settled.outcome == ConfirmOutcome::Rejected;
            self.confirm(settled, id, is_refused.then_some(UnstoredCause::Full));
        }
        for (connection, channel, consumer) in fx.cancelled {
            self.post(connection, Event::Cancelled { channel, consumer });
        }
        for letter in &fx.dead_letters {
            self.dead_letter(letter);
        }
        for due in &fx.due {
            let (block, keys, now) = (due.released(self.now), due.routing_keys(), self.now);
            self.send(&due.vhost, &due.exchange, &keys, &block);
            self.with_queue(due.source, |queue, fx| {
                queue.confirm_dead_letter(due.position, true, now, fx)
            });
        }
        if fx.delete.is_some()
            && let Some(meta) = self.topology.queue_by_id(id).cloned()
        {
            let deleted = self.apply(&meta.delete_command());
            debug_assert!(deleted.is_ok(), "{deleted:?}");
        }
    }

    fn confirm(&mut self, confirm: Confirm, queue: QueueId, cause: Option<UnstoredCause>) {
        let to = confirm.channel.connection;
        if let Some(cause) = cause
            && self.with_outcomes.contains(&to)
        {
            self.notify(to, Event::Unstored { confirm, why: Unstored { queue, cause } });
        } else {
            self.post(to, Event::Settled(confirm));
        }
    }

    fn look_up(&mut self, queue: QueueId, lookup: Lookup) -> Result<Found, LookupError> {
        self.flush();
        lookup.check()?;
        let (now, mut open) = (self.now, OpenLookup::new(lookup));
        loop {
            let progress = self.with_queue(queue, |queue, fx| queue.look_up(open.step(), now, fx));
            let progress = progress.ok_or(LookupError::QueueDeleted)?;
            assert_ne!(progress, Progress::Waiting, "the queue has neither a disk nor a peer");
            if let Some(result) = open.advance(progress) {
                return result;
            }
        }
    }

    fn end_watches(&mut self, deleted: QueueId) {
        for (queue, channel) in self.watches.extract_if(.., |(queue, _)| *queue == deleted) {
            self.notices.push_back((channel.connection, Event::QueueDeleted { channel, queue }));
        }
    }

    fn dead_letter(&mut self, letter: &DeadLetter) {
        for message in letter.republish(self.now) {
            let mut block = Block::new();
            message.push_to(&mut block);
            self.send(&letter.vhost, message.exchange(), &message.routing_keys(), &block);
        }
    }

    /// Routes and publishes the only record of `block`.
    fn send(&mut self, vhost: &str, exchange: &str, keys: &[&[u8]], block: &Block) {
        let (now, mut routed) = (self.now, Routed::new(0));
        if let Some(vhost) = self.topology.vhost(vhost) {
            let routable = Routable::from_record(&block.record(0), keys);
            let pass = |exchange: &Exchange| self.admit_block(exchange, block);
            vhost.route(exchange, &routable, pass, &mut routed);
        }
        for id in routed.queues().to_vec() {
            let incoming = PublishBatch { block: block.clone(), confirms: Default::default() };
            self.with_queue(id, |queue, fx| queue.publish(incoming, now, fx));
        }
    }

    /// Replays a recent-history exchange's messages to a new binding.
    fn replay(&mut self, spec: &BindingSpec) {
        let Some(state) = self.exchanges.get(&(spec.vhost.clone(), spec.source.clone())) else {
            return;
        };
        let state = state.borrow();
        let messages = state.history().map(|history| history.messages().cloned().collect());
        let messages: Vec<RetainedMessage> = messages.unwrap_or_default();
        drop(state);
        for message in messages {
            let (block, keys) = (message.to_replay_block(self.now), message.routing_keys());
            match &spec.destination {
                Destination::Exchange(name) => self.send(&spec.vhost, name, &keys, &block),
                Destination::Queue(name) => {
                    self.send(&spec.vhost, "", &[name.as_bytes()], &block);
                }
            }
        }
    }

    /// Passes the buffered publishes, then the buffered settlements, to their queues.
    pub fn flush(&mut self) {
        let now = self.now;
        for (id, incoming) in std::mem::take(&mut self.incoming) {
            self.with_queue(id, |queue, fx| queue.publish(incoming, now, fx));
        }
        for (id, settles) in std::mem::take(&mut self.settles) {
            self.with_queue(id, |queue, fx| queue.settle(&settles, now, fx));
        }
    }

    /// Runs the timers of all queues and locks.
    pub fn tick(&mut self) {
        self.expire_locks();
        let now = self.now;
        for id in self.queues.keys().copied().collect::<Vec<_>>() {
            self.with_queue(id, |queue, fx| queue.tick(now, fx));
        }
    }

    /// Returns the earliest deadline of any queue or lock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let of_queues = self.queues.values().filter_map(Queue::next_deadline);
        of_queues.chain(self.locks.next_deadline()).min()
    }

    /// Queues an event for a connection.
    pub fn post(&mut self, to: ConnectionId, event: impl Into<Event>) {
        self.events.push_back((to, event.into()));
    }

    /// Takes the oldest queued event, other than those of [`Self::next_notice`].
    #[doc(hidden)]
    pub fn take_event(&mut self) -> Option<(ConnectionId, Event)> {
        self.events.pop_front()
    }

    /// Queues an event for [`Self::next_notice`].
    #[doc(hidden)]
    pub fn notify(&mut self, to: ConnectionId, notice: Event) {
        self.notices.push_back((to, notice));
    }

    /// Takes the oldest of the events that a connection must ask for. They are kept apart so that a
    /// test can hold back the others. Call it after those, and after each batch of deliveries.
    #[doc(hidden)]
    pub fn next_notice(&mut self) -> Option<(ConnectionId, Event)> {
        self.notices.pop_front()
    }

    /// Takes a batch of deliveries for the next ready consumer.
    pub fn next_deliveries(&mut self) -> Option<Deliveries> {
        let (connection, queue, consumer) = self.ready.pop_front()?;
        let (now, mut taken) = (self.now, Vec::new());
        let more = self
            .with_queue(queue, |live, fx| live.take(consumer, TAKE_BUDGET, now, &mut taken, fx));
        if more == Some(true) {
            self.ready.push_back((connection, queue, consumer));
        }
        if self.with_credit.contains(&connection) {
            self.notices.push_front((connection, Event::Delivered));
        }
        Some((connection, queue, taken))
    }

    /// Requeues messages that their connection did not accept.
    pub fn give_back(&mut self, queue: QueueId, delivery: &Delivery) {
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let consumer = Some(delivery.consumer);
        self.settle(queue, Settle { consumer, range, how: Settlement::Requeue });
        self.flush();
    }

    /// Cleans up after a connection whose socket has closed.
    pub fn connection_gone(&mut self, id: ConnectionId) {
        self.flush();
        self.connections.remove(&id);
        self.locks.on_disconnect(id, self.now);
        self.expire_locks();
        self.watches.retain(|(_, channel)| channel.connection != id);
        let deleted = self.apply(&Command::DeleteOwned { connection: id });
        debug_assert!(deleted.is_ok(), "{deleted:?}");
    }

    /// Answers the oldest `n` deferred calls.
    pub fn answer_calls(&mut self, n: usize) {
        for _ in 0..n {
            let Some((channel, call)) = self.deferred.pop_front() else { return };
            self.flush();
            let answer = self.answer(channel, call);
            self.post(channel.connection, Event::Answer { channel, answer });
        }
    }

    /// Returns the number of deferred calls.
    #[must_use]
    pub fn n_deferred(&self) -> usize {
        self.deferred.len()
    }

    /// Returns the name and the ready and unacknowledged counts of each declared queue.
    #[must_use]
    pub fn contents(&self) -> Vec<(String, u64, u64)> {
        let counts = |queue: &Queue| {
            let counts = queue.counts();
            (queue.name().to_string(), counts.ready, counts.unacked + counts.in_flight)
        };
        let declared = self.queues.values().filter(|queue| queue.settings().delays_for.is_none());
        declared.map(counts).collect()
    }

    fn open(
        &mut self,
        connection: ConnectionId,
        vhost: Arc<str>,
        user: Arc<str>,
    ) -> Result<(), BrokerError> {
        let open = || self.connections.values();
        let full = |limit: Option<u64>, n: u64| limit.filter(|limit| n >= *limit);
        let in_vhost = open().filter(|(other, _)| *other == vhost).count() as u64;
        if let Some(limit) = full(self.topology.vhost_connection_limit(&vhost), in_vhost) {
            let what = ConnectionLimit::VhostConnections { vhost, user };
            return Err(BrokerError::ConnectionLimit { what, limit });
        }
        let of_user = open().filter(|(_, other)| *other == user).count() as u64;
        if let Some(limit) = full(self.topology.user_connection_limit(&user), of_user) {
            let what = ConnectionLimit::UserConnections(user);
            return Err(BrokerError::ConnectionLimit { what, limit });
        }
        self.connections.insert(connection, (vhost, user));
        Ok(())
    }

    fn open_channel(&mut self, user: Arc<str>) -> Result<(), BrokerError> {
        let open = self.channels.entry(user.clone()).or_default();
        if let Some(limit) = self.topology.user_channel_limit(&user)
            && *open >= limit
        {
            let what = ConnectionLimit::UserChannels(user);
            return Err(BrokerError::ConnectionLimit { what, limit });
        }
        *open += 1;
        Ok(())
    }

    fn declared(&mut self, outcome: Outcome) -> Result<Declared, BrokerError> {
        let Outcome::QueueDeclared { queue, .. } = outcome else {
            return Err(BrokerError::Internal("unexpected outcome of a queue declaration".into()));
        };
        let now = self.now;
        self.with_queue(queue.id, |queue, _| queue.renew(now));
        let counts = self.counts(queue.id).unwrap_or_default();
        Ok(Declared { queue, ready: counts.ready, consumers: counts.consumers })
    }

    fn counts(&mut self, queue: QueueId) -> Option<Counts> {
        let now = self.now;
        self.with_queue(queue, |queue, _| {
            queue.touch(now);
            let counts = queue.counts();
            Counts { ready: counts.ready, consumers: counts.consumers }
        })
    }

    fn delete(
        &mut self,
        queue: &leveret_model::QueueMeta,
        if_unused: bool,
        if_empty: bool,
        unclaimed_since: Option<ClaimNumber>,
    ) -> Result<u64, BrokerError> {
        let counts = self.counts(queue.id).unwrap_or_default();
        let resource = || ResourceName::queue(&queue.vhost, queue.name.clone());
        if if_empty && counts.ready > 0 {
            return Err(BrokerError::NotEmpty(resource()));
        }
        if if_unused && counts.consumers > 0 {
            return Err(BrokerError::InUse(resource()));
        }
        let command = queue.delete_command();
        match unclaimed_since {
            Some(since) => self.apply_command(&Unclaimed { queue: queue.id, since }.guard(command)),
            None => self.apply(&command),
        }?;
        Ok(counts.ready)
    }

    fn apply_command(&mut self, command: &TopologyCommand) -> Result<Outcome, BrokerError> {
        let applied = self.topology.apply_command(command)?;
        applied.changes.into_iter().for_each(|change| self.apply_change(change));
        Ok(applied.outcome)
    }

    /// Serves the calls that never wait at once, and answers or defers the others.
    fn serve_call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        let (now, to) = (self.now, channel.connection);
        match call {
            Call::Flow { queue, consumer, flow } => {
                self.flush();
                self.with_credit.insert(to);
                self.with_queue(queue, |queue, fx| queue.set_flow(consumer, flow, None, now, fx));
            }
            Call::PutBack { queue, consumer, ranges } => {
                self.flush();
                self.with_queue(queue, |it, fx| it.return_undelivered(consumer, &ranges, now, fx));
            }
            Call::Amend { queue, position, amendment } => {
                let result =
                    self.with_queue(queue, |it, fx| it.amend(position, &amendment, now, fx));
                if let (Some(Err(error)), Some((_, consumer))) = (result, amendment.author) {
                    let notice = ConsumerNotice::AmendRefused(error);
                    self.notify(to, Event::Consumer { channel, consumer, notice });
                }
            }
            Call::ReportUnstored => _ = self.with_outcomes.insert(to),
            Call::WatchQueue(queue) => {
                self.watches.insert((queue, channel));
                if !self.queues.contains_key(&queue) {
                    self.end_watches(queue);
                }
            }
            Call::UnwatchQueue(queue) => _ = self.watches.remove(&(queue, channel)),
            Call::Lookup { queue, ticket, lookup } => {
                let result = self.look_up(queue, lookup);
                self.notify(to, Event::Found { channel, ticket, result });
            }
            Call::Lock(request) => {
                self.lock_calls.push_back(LockCall { channel, request: *request });
            }
            Call::KeepLocks(locks) => self.locks.keep(locks),
            Call::CheckReply(token) => {
                let is_alive = self.reply_alive(&token);
                self.notify(to, Event::ReplyChecked { channel, is_alive });
            }
            call => {
                self.flush();
                // The calls of one channel are answered in order.
                if self.defer || self.deferred.iter().any(|(key, _)| *key == channel) {
                    self.deferred.push_back((channel, call));
                    return None;
                }
                return Some(self.answer(channel, call));
            }
        }
        Some(Answer::Noted)
    }

    fn answer(&mut self, channel: ChannelKey, call: Call) -> Answer {
        let now = self.now;
        match call {
            Call::Open { vhost, user } => {
                Answer::Opened(self.open(channel.connection, vhost, user))
            }
            Call::OpenChannel { user } => Answer::Opened(self.open_channel(user)),
            Call::CloseChannel { user, .. } => {
                if let Some(open) = self.channels.get_mut(&user) {
                    *open -= 1;
                }
                Answer::Noted
            }
            Call::Command(command) => Answer::Applied(self.apply(&command)),
            Call::Propose(command) => Answer::Applied(self.apply_command(&command)),
            Call::DeclareQueue(declare) => {
                let applied = self.apply(&Command::DeclareQueue(declare));
                Answer::Declared(applied.and_then(|outcome| self.declared(outcome)))
            }
            Call::DeleteQueue { queue, if_unused, if_empty } => {
                Answer::Deleted(self.delete(&queue, if_unused, if_empty, None))
            }
            Call::DeleteUnclaimed { queue, since } => {
                Answer::Deleted(self.delete(&queue, true, false, Some(since)))
            }
            Call::Consume { queue, spec } => Answer::Consuming(
                self.with_queue(queue, |queue, fx| queue.consume(spec, now, fx)).unwrap_or(Ok(())),
            ),
            Call::Cancel { queue, consumer, hand_over } => {
                let mut last = Vec::new();
                self.with_queue(queue, |queue, fx| {
                    if hand_over == HandOver::AtOnce {
                        queue.take_remaining(consumer, now, &mut last, fx);
                    }
                    queue.cancel(consumer, hand_over, now, fx);
                });
                Answer::Cancelled(last)
            }
            Call::Get { queue, no_ack } => Answer::Got(Ok(self
                .with_queue(queue, |queue, fx| {
                    if no_ack { queue.get_no_ack(now, fx) } else { queue.get(now, fx) }
                })
                .flatten())),
            Call::Purge { queue } => {
                Answer::Purged(Ok(self.with_queue(queue, |queue, fx| queue.purge(fx)).unwrap_or(0)))
            }
            Call::Counts { queue } => Answer::Counts(Ok(self.counts(queue))),
            Call::ShareCredit { queue, consumer, credit } => {
                self.with_queue(queue, |queue, _| queue.share_credit(consumer, credit));
                Answer::Noted
            }
            Call::Credit { queue, consumer } => {
                self.with_queue(queue, |queue, fx| queue.credit_changed(consumer, now, fx));
                Answer::Noted
            }
            call => unreachable!("{call:?} is never deferred"),
        }
    }
}

/// A borrow of the topology.
#[derive(Debug)]
pub struct Guard<'a>(&'a Topology);

impl Deref for Guard<'_> {
    type Target = Topology;

    fn deref(&self) -> &Topology {
        self.0
    }
}
