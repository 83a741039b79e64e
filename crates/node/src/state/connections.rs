//! The client connections of this node, as everybody but their own task sees them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use leveret_engine::view::TlsView;
use leveret_engine::{ConnectionId, QueueId, Timestamp};
use leveret_frontend::{
    ChannelInfo, ConnectionCounters, ConnectionInfo, ConnectionState, Event, Protocol,
};
use parking_lot::{Mutex, RwLock};

use super::id_map::IdMap;
use super::mailbox::Mailbox;

/// How old what management shows of a busy connection may be, in milliseconds.
const INFO_AGE_MS: u64 = 1000;

/// Bytes of messages that one connection may have under way to other nodes, or to queues with several copies. Beyond
/// it the connection is not read until some are settled: as much as a fast network and a fast disk have under way.
const UNCONFIRMED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What a connection shows to the rest of the node.
pub(crate) struct ConnectionHandle {
    pub(crate) id: ConnectionId,
    pub(crate) mailbox: Mailbox,
    pub(crate) endpoints: Endpoints,
    /// What it has published to other nodes, or to queues with several copies, and no answer has come for.
    pub(crate) unconfirmed: UnconfirmedBytes,
    /// The queues that it works with by way of their leaders.
    proxied: Mutex<BTreeSet<QueueId>>,
    /// Whether it has used `basic.get` on a non-durable queue of this node.
    polls_transient: AtomicBool,
    /// Written by the connection's own task at the end of a turn, read by whoever asks.
    report: Mutex<Report>,
}

/// Bytes of messages under way. Written by whoever hands them over or settles them, read by the connection's own task.
#[derive(Default)]
pub(crate) struct UnconfirmedBytes(AtomicUsize);

impl UnconfirmedBytes {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Takes off what is settled; says whether the connection is to be read again.
    pub(crate) fn release(&self, bytes: usize) -> bool {
        let before = self.0.fetch_sub(bytes, Ordering::Relaxed);
        before >= UNCONFIRMED_BYTES_MAX && before - bytes < UNCONFIRMED_BYTES_MAX
    }

    /// Whether nothing is under way.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }

    /// Whether so much is under way that the connection is not to be read.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= UNCONFIRMED_BYTES_MAX
    }
}

/// What was sent to a client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SentTotals {
    pub(crate) bytes: u64,
    /// The turns in which something was.
    pub(crate) packets: u64,
}

#[derive(Default)]
struct Report {
    counters: ConnectionCounters,
    sent: SentTotals,
    details: Option<Arc<ConnectionDetails>>,
    state: Option<ConnectionState>,
    /// Whether `shape` is behind, and since when it is as it is.
    stale: bool,
    at: Timestamp,
}

/// What changes seldom.
pub(crate) struct ConnectionDetails {
    pub(crate) connection: ConnectionInfo,
    pub(crate) channels: Vec<ChannelInfo>,
}

impl ConnectionHandle {
    pub(crate) fn new(id: ConnectionId, endpoints: Endpoints) -> Self {
        Self {
            id,
            mailbox: Mailbox::default(),
            endpoints,
            unconfirmed: UnconfirmedBytes::default(),
            proxied: Mutex::default(),
            polls_transient: AtomicBool::new(false),
            report: Mutex::default(),
        }
    }

    /// Notes a `basic.get` on a queue that this node leads.
    pub(crate) fn note_get(&self, queue: QueueId) {
        if queue.is_transient() {
            self.polls_transient.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn polls_transient(&self) -> bool {
        self.polls_transient.load(Ordering::Relaxed)
    }

    /// Notes that it works with a queue by way of its leader.
    pub(crate) fn note_proxied(&self, queue: QueueId) {
        self.proxied.lock().insert(queue);
    }

    /// One of these queues is gone: a server may reply to a new one each time.
    pub(crate) fn forget_proxied(&self, queue: QueueId) {
        self.proxied.lock().remove(&queue);
    }

    /// The queues that it has worked with by way of their leaders.
    pub(crate) fn take_proxied(&self) -> BTreeSet<QueueId> {
        std::mem::take(&mut self.proxied.lock())
    }

    /// Ends a turn: counters are copied, and what else management shows if that is due.
    pub(crate) fn refresh(&self, connection: &mut impl Protocol, bytes_sent: u64, now: Timestamp) {
        let mut shown = self.report.lock();
        shown.counters = connection.counters();
        if bytes_sent > shown.sent.bytes {
            shown.sent = SentTotals { bytes: bytes_sent, packets: shown.sent.packets + 1 };
        }
        let state = connection.state();
        if shown.state == Some(state) && now.since(shown.at) < INFO_AGE_MS {
            shown.stale = true;
            return;
        }
        let shape = ConnectionDetails {
            connection: connection.info(),
            channels: connection.channel_infos(),
        };
        shown.details = Some(Arc::new(shape));
        shown.state = Some(state);
        shown.stale = false;
        shown.at = now;
    }

    /// When [`ConnectionHandle::refresh`] is due although nothing happens: what is shown is behind.
    pub(crate) fn refresh_due(&self) -> Option<Timestamp> {
        let shown = self.report.lock();
        shown.stale.then(|| shown.at.plus(INFO_AGE_MS))
    }

    /// What the connection has counted, and what was sent to it.
    pub(crate) fn counters(&self) -> (ConnectionCounters, SentTotals) {
        let shown = self.report.lock();
        (shown.counters, shown.sent)
    }

    /// The vhost that the client is in; `None` before `connection.open`.
    pub(crate) fn vhost(&self) -> Option<Arc<str>> {
        let vhost = Arc::clone(&self.details()?.connection.vhost);
        (!vhost.is_empty()).then_some(vhost)
    }

    /// The connection and its channels, as of its last turns; `None` before the first.
    pub(crate) fn details(&self) -> Option<Arc<ConnectionDetails>> {
        self.report.lock().details.clone()
    }
}

/// All connections by id.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    handles: RwLock<IdMap<ConnectionId, Arc<ConnectionHandle>>>,
}

impl ConnectionTable {
    pub(crate) fn add(&self, handle: &Arc<ConnectionHandle>) {
        self.handles.write().insert(handle.id, Arc::clone(handle));
    }

    pub(crate) fn remove(&self, id: ConnectionId) {
        self.handles.write().remove(&id);
    }

    /// Runs `work` with the connection, if it is still there.
    pub(crate) fn with<R>(
        &self,
        id: ConnectionId,
        work: impl FnOnce(&ConnectionHandle) -> R,
    ) -> Option<R> {
        self.handles.read().get(&id).map(|handle| work(handle))
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<Arc<ConnectionHandle>> {
        self.handles.read().get(&id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<ConnectionHandle>> {
        self.handles.read().values().cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.handles.read().len()
    }

    /// Closes the connections that `chosen` names: 320 with `text`.
    pub(crate) fn close_where(&self, text: &str, chosen: impl Fn(&ConnectionDetails) -> bool) {
        for handle in self.all() {
            if handle.details().is_some_and(|shape| chosen(&shape)) {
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

    /// Closes one connection with reply code 320 and `text`. Returns whether it existed.
    pub(crate) fn close(&self, id: ConnectionId, text: &str) -> bool {
        self.with(id, |handle| handle.mailbox.post(Event::forced_close(text))).is_some()
    }
}

/// The two ends of a connection, as management shows them.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// The broker's address and port.
    pub local: Arc<str>,
    /// What TLS has settled; `None` without TLS.
    pub tls: Option<Arc<TlsView>>,
}
