//! The table of client connections, and the part of each connection that other tasks can reach.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use leveret_cluster::limits::Limits;
use leveret_engine::queue::Attempt;
use leveret_engine::view::{AMQP_0_9_1, TlsView, without_transport};
use leveret_engine::{ChannelKey, Confirm, ConnectionId, QueueId, Table, Timestamp, link};
use leveret_frontend::contract::{Event, Protocol};
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};
use leveret_frontend::{
    ChannelInfo, ConnectionCounters, ConnectionInfo, ConnectionState, Container, FlowsInfo,
    Unstored,
};
use parking_lot::{Mutex, RwLock};

use super::ids::IdMap;
use super::mailbox::Mailbox;
use super::presence::Presence;
use super::shards::Shards;

/// The maximum age of a busy connection's details in the management API, in milliseconds.
const INFO_AGE_MS: u64 = 1000;

/// The age in milliseconds at which a baseline is replaced, and at which a connection without a
/// newer snapshot counts as idle.
const RATE_WINDOW_MS: u64 = 5_000;

/// The shortest time over which a rate is computed, in milliseconds.
const RATE_WINDOW_MS_MIN: u64 = 1_000;

/// The state that a connection shares with the rest of the node.
pub(crate) struct ConnectionHandle {
    pub(crate) id: ConnectionId,
    /// The [`Protocol::NAME`].
    protocol: &'static str,
    /// Whether that is AMQP 0-9-1.
    is_amqp: bool,
    /// The name with the version that the client has chosen, if the protocol has several.
    version: OnceLock<&'static str>,
    pub(crate) mailbox: Mailbox,
    pub(crate) endpoints: Endpoints,
    /// The size of its unconfirmed publishes to remote or replicated queues.
    pub(crate) unconfirmed: UnconfirmedBytes,
    pub(crate) presence: Presence,
    /// The vhost that it has opened. Unlike `report`, this is set within the turn.
    opened_vhost: OnceLock<Arc<str>>,
    /// The user who has opened it.
    opened_by: OnceLock<Arc<str>>,
    /// An empty charge in that vhost, which saves looking up the account for each batch.
    vhost_charge: OnceLock<Charge>,
    /// The queues that it uses through a proxy.
    proxied: Mutex<BTreeSet<QueueId>>,
    /// Whether it has used `basic.get` on a non-durable queue of this node.
    polls_transient: AtomicBool,
    /// Whether it is a link that publishes nacked messages again.
    retries: AtomicBool,
    /// Whether it has granted credit to a consumer.
    uses_credit: AtomicBool,
    /// Whether it has asked for [`Event::Unstored`].
    hears_unstored: AtomicBool,
    /// Whether it works for the broker itself. It is then found only by id.
    is_hidden: AtomicBool,
    /// Written by the connection's task at the end of a turn, and read by other tasks.
    report: Mutex<Report>,
}

/// The size of a connection's unconfirmed publishes. Any task may update it; the connection's task
/// reads it for backpressure.
#[derive(Default)]
pub(crate) struct UnconfirmedBytes(AtomicUsize);

impl UnconfirmedBytes {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Subtracts confirmed bytes. Returns true if that ends the backpressure.
    pub(crate) fn release(&self, bytes: usize) -> bool {
        let before = self.0.fetch_sub(bytes, Ordering::Relaxed);
        before >= Limits::get().unconfirmed_bytes
            && before - bytes < Limits::get().unconfirmed_bytes
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether no publish is unconfirmed.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    /// Returns whether the limit is reached, so that the connection must not be read.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= Limits::get().unconfirmed_bytes
    }
}

/// Bytes that count in a connection's [`UnconfirmedBytes`] until this is dropped.
pub(crate) struct UnconfirmedCharge {
    handle: Arc<ConnectionHandle>,
    bytes: usize,
}

impl UnconfirmedCharge {
    pub(crate) fn new(handle: &Arc<ConnectionHandle>, bytes: usize) -> Self {
        handle.unconfirmed.add(bytes);
        Self { handle: Arc::clone(handle), bytes }
    }
}

impl Drop for UnconfirmedCharge {
    fn drop(&mut self) {
        if self.handle.unconfirmed.release(self.bytes) {
            self.handle.mailbox.resume_reading();
        }
    }
}

/// Counters of the output to a client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SentTotals {
    pub(crate) bytes: u64,
    /// The number of turns that produced output.
    pub(crate) packets: u64,
}

#[derive(Default)]
struct Report {
    counters: ConnectionCounters,
    sent: SentTotals,
    details: Option<Arc<ConnectionDetails>>,
    state: Option<ConnectionState>,
    /// When `details` was captured.
    at: Timestamp,
    baseline: Baseline,
}

impl Report {
    /// Takes the client's properties out of details that are about to be replaced, unless they may
    /// have changed or another task is reading them.
    fn take_client_properties(&mut self) -> Option<Table> {
        let info = &mut Arc::get_mut(self.details.as_mut()?)?.connection;
        let are_final = info.state != ConnectionState::Starting;
        are_final.then(|| std::mem::take(&mut info.client_properties))
    }
}

/// The rarely changing properties of a connection and its channels.
pub(crate) struct ConnectionDetails {
    pub(crate) connection: ConnectionInfo,
    /// Set for AMQP 1.0.
    pub(crate) container_id: Option<Arc<str>>,
    /// Ordered by number.
    pub(crate) channels: Vec<ChannelInfo>,
}

impl ConnectionDetails {
    /// Returns the channels without number 0, which stands for a protocol that has none, and
    /// without those that stand for the sessions of AMQP 1.0.
    pub(crate) fn listed_channels(&self) -> impl Iterator<Item = &ChannelInfo> {
        self.channels
            .iter()
            .filter(|channel| channel.key.number != 0 && self.container_id.is_none())
    }

    pub(crate) fn channel(&self, key: ChannelKey) -> Option<&ChannelInfo> {
        let at = self.channels.binary_search_by_key(&key.number, |it| it.key.number).ok()?;
        Some(&self.channels[at]).filter(|channel| channel.key == key)
    }
}

impl ConnectionHandle {
    /// Returns whether the client has announced itself as a shovel or federation link.
    pub(crate) fn is_link(&self) -> bool {
        let details = self.details();
        details.is_some_and(|it| link::is_client(&it.connection.client_properties))
    }

    /// Returns the kind of attempt that the client's publishes are.
    #[inline]
    pub(crate) fn attempt(&self) -> Attempt {
        if self.retries.load(Ordering::Relaxed) { Attempt::Retried } else { Attempt::Final }
    }

    pub(crate) fn new(id: ConnectionId, protocol: &'static str, endpoints: Endpoints) -> Self {
        Self {
            id,
            protocol,
            is_amqp: protocol == AMQP_0_9_1,
            version: OnceLock::new(),
            mailbox: Mailbox::default(),
            endpoints,
            unconfirmed: UnconfirmedBytes::default(),
            presence: Presence::default(),
            opened_vhost: OnceLock::new(),
            opened_by: OnceLock::new(),
            vhost_charge: OnceLock::new(),
            proxied: Mutex::default(),
            polls_transient: AtomicBool::new(false),
            retries: AtomicBool::new(false),
            uses_credit: AtomicBool::new(false),
            hears_unstored: AtomicBool::new(false),
            is_hidden: AtomicBool::new(false),
            report: Mutex::default(),
        }
    }

    /// Returns the name of the connection's protocol, with its version once that is known.
    pub(crate) fn protocol(&self) -> &'static str {
        self.version.get().copied().unwrap_or(self.protocol)
    }

    /// Returns the protocol under which a client's deliveries count, unless it is AMQP 0-9-1.
    #[inline]
    pub(crate) fn other_protocol(&self) -> Option<&'static str> {
        let is_other = !self.is_amqp && !self.is_hidden.load(Ordering::Relaxed);
        is_other.then(|| without_transport(self.protocol()))
    }

    /// Records the protocol's name and the details of a connection that has no channel yet.
    pub(crate) fn identify(&self, protocol: &'static str, connection: ConnectionInfo) {
        self.version.get_or_init(|| protocol);
        let details = ConnectionDetails { connection, container_id: None, channels: Vec::new() };
        let mut report = self.report.lock();
        (report.details, report.state) = (Some(Arc::new(details)), None);
    }

    /// Records the vhost that the connection has opened, and its user.
    pub(crate) fn note_opened(&self, vhost: &Arc<str>, user: &Arc<str>) {
        self.opened_vhost.get_or_init(|| Arc::clone(vhost));
        self.opened_by.get_or_init(|| Arc::clone(user));
    }

    /// Returns the user whom its commands name, also in its first turn, which has no details yet.
    /// A removal without a user counts as the broker's own, and outlasts a fence.
    pub(crate) fn actor(&self) -> Option<Arc<str>> {
        match self.details() {
            Some(details) => Some(Arc::clone(&details.connection.user)),
            None => self.opened_by.get().cloned(),
        }
    }

    /// Returns the vhost that the connection has opened, or an empty name before that.
    pub(crate) fn opened_vhost(&self) -> &str {
        self.opened_vhost.get().map_or("", |vhost| vhost)
    }

    /// Counts publishes that wait for the disk or for another node, in the connection's vhost.
    pub(crate) fn charge_unstored(&self, memory: &Arc<MemoryBudget>, bytes: usize) -> Charge {
        self.vhost_charge(memory).another(bytes)
    }

    /// Returns the bytes that the connection's vhost has in the budget.
    pub(crate) fn vhost_bytes(&self, memory: &Arc<MemoryBudget>) -> usize {
        if self.opened_vhost.get().is_some() { self.vhost_charge(memory).holder_bytes() } else { 0 }
    }

    fn vhost_charge(&self, memory: &Arc<MemoryBudget>) -> &Charge {
        self.vhost_charge
            .get_or_init(|| memory.charge_in(self.opened_vhost(), MemoryUse::Unstored, 0))
    }

    /// Records a `basic.get` on a queue that this node leads.
    pub(crate) fn note_get(&self, queue: QueueId) {
        if queue.is_transient() {
            self.polls_transient.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn polls_transient(&self) -> bool {
        self.polls_transient.load(Ordering::Relaxed)
    }

    pub(crate) fn note_credit(&self) {
        self.uses_credit.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn uses_credit(&self) -> bool {
        self.uses_credit.load(Ordering::Relaxed)
    }

    pub(crate) fn report_unstored(&self) {
        self.hears_unstored.store(true, Ordering::Relaxed);
    }

    /// Records that the connection uses a queue through a proxy.
    pub(crate) fn note_proxied(&self, queue: QueueId) {
        self.proxied.lock().insert(queue);
    }

    /// Forgets a deleted queue. The set would otherwise grow without bound, for example for an RPC
    /// server that replies to a new queue each time.
    pub(crate) fn forget_proxied(&self, queue: QueueId) {
        self.proxied.lock().remove(&queue);
    }

    /// Returns the queues that the connection has used through a proxy.
    pub(crate) fn proxied(&self) -> BTreeSet<QueueId> {
        self.proxied.lock().clone()
    }

    /// Updates the report at the end of a turn: the counters always, and the details if the state
    /// has changed or they are too old. If it keeps the details, returns when an idle connection
    /// must call it again. Otherwise calls `on_capture` with the old and the new details. The old
    /// ones may lack the client's properties.
    pub(crate) fn refresh(
        &self,
        connection: &mut impl Protocol,
        bytes_sent: u64,
        now: Timestamp,
        on_capture: impl FnOnce(Option<&ConnectionDetails>, &ConnectionDetails),
    ) -> Option<Timestamp> {
        let mut report = self.report.lock();
        report.counters = connection.counters();
        if bytes_sent > report.sent.bytes {
            report.sent = SentTotals { bytes: bytes_sent, packets: report.sent.packets + 1 };
        }
        let state = connection.state();
        if report.state == Some(state) && now.since(report.at) < INFO_AGE_MS {
            return Some(report.at.plus(INFO_AGE_MS));
        }
        let details = ConnectionDetails {
            connection: match report.take_client_properties() {
                Some(properties) => connection.info_with(properties),
                None => connection.info(),
            },
            container_id: connection.container().map(Container::id),
            channels: connection.channel_infos(),
        };
        let retries = link::is_client_with(&details.connection.client_properties, link::RETRIES);
        self.retries.store(retries, Ordering::Relaxed);
        let Report { details: before, at, baseline, .. } = &mut *report;
        on_capture(before.as_deref(), &details);
        if let Some(before) = before {
            baseline.advance(&before.channels, *at, now);
        }
        report.details = Some(Arc::new(details));
        report.state = Some(state);
        report.at = now;
        None
    }

    /// Runs `read` on the details, if there are any, and on the window for their rates. The
    /// connection's task waits meanwhile.
    pub(crate) fn with_window(
        &self,
        now: Timestamp,
        read: impl for<'a> FnOnce(&'a ConnectionDetails, Window<'a>),
    ) {
        let report = self.report.lock();
        if let Some(details) = &report.details {
            read(details, report.baseline.window(report.at, now));
        }
    }

    /// Returns the protocol's counters and the output totals.
    pub(crate) fn counters(&self) -> (ConnectionCounters, SentTotals) {
        let report = self.report.lock();
        (report.counters, report.sent)
    }

    /// Returns the client's vhost, or `None` before `connection.open`.
    pub(crate) fn vhost(&self) -> Option<Arc<str>> {
        let vhost = Arc::clone(&self.details()?.connection.vhost);
        (!vhost.is_empty()).then_some(vhost)
    }

    /// Returns the most recently captured details, or `None` before the first turn.
    pub(crate) fn details(&self) -> Option<Arc<ConnectionDetails>> {
        self.report.lock().details.clone()
    }
}

/// All connections by id.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    handles: Shards<RwLock<IdMap<ConnectionId, Arc<ConnectionHandle>>>>,
    n_hidden: AtomicUsize,
    is_shutting_down: AtomicBool,
    n_continued_turns: AtomicUsize,
}

impl ConnectionTable {
    pub(crate) fn add(&self, handle: &Arc<ConnectionHandle>) {
        self.handles.of(handle.id.0).write().insert(handle.id, Arc::clone(handle));
    }

    pub(crate) fn remove(&self, id: ConnectionId) {
        let removed = self.handles.of(id.0).write().remove(&id);
        if removed.is_some_and(|handle| handle.is_hidden.load(Ordering::Relaxed)) {
            self.n_hidden.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn hide(&self, handle: &ConnectionHandle) {
        if !handle.is_hidden.swap(true, Ordering::Relaxed) {
            self.n_hidden.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs `work` on the connection if it still exists.
    pub(crate) fn with<R>(
        &self,
        id: ConnectionId,
        work: impl FnOnce(&ConnectionHandle) -> R,
    ) -> Option<R> {
        self.handles.of(id.0).read().get(&id).map(|handle| work(handle))
    }

    /// Posts an event to the connection of a channel, if it still exists.
    pub(crate) fn notify(&self, channel: ChannelKey, event: Event) {
        self.with(channel.connection, |handle| handle.mailbox.post(event));
    }

    /// Posts a confirm as [`Event::Unstored`] if its connection has asked for that, and returns
    /// whether it has.
    #[cold]
    pub(crate) fn notify_unstored(&self, confirm: Confirm, why: Unstored) -> bool {
        let handle = self.get(confirm.channel.connection);
        let handle = handle.filter(|handle| handle.hears_unstored.load(Ordering::Relaxed));
        handle.inspect(|to| to.mailbox.post(Event::Unstored { confirm, why })).is_some()
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<Arc<ConnectionHandle>> {
        self.handles.of(id.0).read().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<ConnectionHandle>> {
        let mut all = Vec::new();
        for shard in self.handles.iter() {
            all.extend(shard.read().values().cloned());
        }
        all.retain(|handle| !handle.is_hidden.load(Ordering::Relaxed));
        all
    }

    pub(crate) fn len(&self) -> usize {
        let n_handles: usize = self.handles.iter().map(|shard| shard.read().len()).sum();
        n_handles.saturating_sub(self.n_hidden.load(Ordering::Relaxed))
    }

    /// Closes the connections that match `predicate` with reply code 320 and `text`.
    pub(crate) fn close_where(&self, text: &str, predicate: impl Fn(&ConnectionDetails) -> bool) {
        for handle in self.all() {
            if handle.details().is_some_and(|details| predicate(&details)) {
                handle.mailbox.post(Event::forced_close(text));
            }
        }
    }

    /// Closes every connection with reply code 320 and `text`.
    pub(crate) fn close_all(&self, text: &str) {
        for handle in self.all() {
            handle.mailbox.post(Event::forced_close(text));
        }
    }

    /// Like [`Self::close_all`], but idle clients get little time to answer, and links stay.
    pub(crate) fn shut_down(&self, text: &str) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        for handle in self.all() {
            if !handle.is_link() {
                handle.mailbox.post(Event::forced_close(text));
            }
        }
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Relaxed)
    }

    /// Counts a turn in which a commit or a batch continues.
    pub(crate) fn note_continued(&self) {
        self.n_continued_turns.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn n_continued_turns(&self) -> usize {
        self.n_continued_turns.load(Ordering::Relaxed)
    }

    /// Makes every connection recompute its next deadline.
    pub(crate) fn wake_all(&self) {
        for handle in self.all() {
            handle.mailbox.wake();
        }
    }

    /// Closes one connection with reply code 320 and `text`. Returns whether it existed.
    pub(crate) fn close(&self, id: ConnectionId, text: &str) -> bool {
        self.with(id, |handle| handle.mailbox.post(Event::forced_close(text))).is_some()
    }
}

/// The local address and TLS parameters of a connection, for the management API.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// The broker's address and port.
    pub local: Arc<str>,
    /// The negotiated TLS parameters, or `None` without TLS.
    pub tls: Option<Arc<TlsView>>,
}

/// An earlier snapshot of a connection's counters per exchange and queue, for their rates.
///
/// The counters of the channels that had any, a few seconds before the current snapshot.
#[derive(Default)]
struct Baseline {
    at: Timestamp,
    /// Ordered by channel number.
    channels: Box<[(ChannelKey, FlowsInfo)]>,
}

/// The time between a baseline and the current snapshot.
pub(crate) struct Window<'a> {
    /// `None` if the connection is idle.
    baseline: Option<&'a Baseline>,
    /// The length in milliseconds; never 0.
    pub(crate) ms: u64,
}

impl Baseline {
    /// Takes over an outgoing snapshot from the time `at`, if the baseline is old enough.
    fn advance(&mut self, channels: &[ChannelInfo], at: Timestamp, now: Timestamp) {
        if now.since(self.at) >= RATE_WINDOW_MS {
            let used = channels.iter().filter(|it| it.flows != FlowsInfo::default());
            *self = Self { at, channels: used.map(|it| (it.key, it.flows.clone())).collect() };
        }
    }

    /// Returns the window up to a snapshot from the time `at`.
    fn window(&self, at: Timestamp, now: Timestamp) -> Window<'_> {
        let baseline = (now.since(at) < RATE_WINDOW_MS).then_some(self);
        Window { baseline, ms: at.since(self.at).max(RATE_WINDOW_MS_MIN) }
    }
}

impl<'a> Window<'a> {
    /// Returns a channel's counters at the start of the window, if it had any.
    pub(crate) fn earlier(&self, channel: &'a ChannelInfo) -> Option<&'a FlowsInfo> {
        let Some(Baseline { channels, .. }) = self.baseline else { return Some(&channel.flows) };
        let at = channels.binary_search_by_key(&channel.key.number, |it| it.0.number).ok()?;
        (channels[at].0 == channel.key).then_some(&channels[at].1)
    }
}
