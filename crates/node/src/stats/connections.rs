//! Connection totals per node, vhost and protocol. They include closed connections, so they never
//! decrease.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use leveret_engine::view::without_transport;
use leveret_frontend::{ConnectionCounters, MessageCounters};
use parking_lot::Mutex;

use crate::state::{ConnectionHandle, NodeState, SentTotals};

/// The summed counters of connections.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections_closed: u64,
    pub(crate) channels_opened: u64,
    pub(crate) channels_closed: u64,
    pub(crate) bytes_received: u64,
    pub(crate) frames_received: u64,
    pub(crate) sent: SentTotals,
    pub(crate) messages: MessageCounters,
    pub(crate) routed: u64,
    pub(crate) replies: u64,
}

impl Counters {
    fn add(&mut self, (counters, sent): (ConnectionCounters, SentTotals)) {
        self.channels_opened += counters.channels_opened;
        self.channels_closed += counters.channels_closed;
        self.bytes_received += counters.bytes_received;
        self.frames_received += counters.frames_received;
        self.sent.bytes += sent.bytes;
        self.sent.packets += sent.packets;
        self.messages.add(&counters.messages);
        self.routed += counters.routed;
        self.replies += counters.replies;
    }
}

/// The counters of closed connections, for the node, each existing vhost and each protocol.
pub(crate) struct ConnectionTotals {
    state: Arc<NodeState>,
    node: Mutex<Counters>,
    vhosts: Mutex<HashMap<Arc<str>, Counters>>,
    protocols: Mutex<BTreeMap<&'static str, MessageCounters>>,
}

impl ConnectionTotals {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            node: Mutex::default(),
            vhosts: Mutex::default(),
            protocols: Mutex::default(),
        })
    }

    pub(crate) fn add(&self, handle: &ConnectionHandle) {
        let counted = handle.counters();
        if let Some(vhost) = handle.vhost() {
            self.vhosts.lock().entry(vhost).or_default().add(counted);
        }
        self.protocols
            .lock()
            .entry(without_transport(handle.protocol()))
            .or_default()
            .add(&counted.0.messages);
        let mut totals = self.node.lock();
        totals.connections_closed += 1;
        totals.add(counted);
    }

    /// Returns the totals since startup, over closed and open connections.
    pub(crate) fn connection_counters(&self) -> Counters {
        let mut totals = *self.node.lock();
        for handle in self.state.connections().all() {
            totals.add(handle.counters());
        }
        totals
    }

    /// Returns the message counters of each protocol that has had a connection.
    pub(crate) fn protocol_counters(&self) -> BTreeMap<&'static str, MessageCounters> {
        let mut totals = self.protocols.lock().clone();
        for handle in self.state.connections().all() {
            totals
                .entry(without_transport(handle.protocol()))
                .or_default()
                .add(&handle.counters().0.messages);
        }
        totals
    }

    /// Returns the totals of each existing vhost that has had a connection.
    pub(crate) fn vhost_counters(&self) -> HashMap<Arc<str>, Counters> {
        let topology = self.state.topology().read();
        let mut closed = self.vhosts.lock();
        closed.retain(|vhost, _| topology.vhost(vhost).is_some());
        drop(topology);
        let mut totals = closed.clone();
        drop(closed);
        for handle in self.state.connections().all() {
            if let Some(vhost) = handle.vhost() {
                totals.entry(vhost).or_default().add(handle.counters());
            }
        }
        totals
    }
}
