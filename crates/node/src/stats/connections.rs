//! Node-wide counts: what the connections that are gone have counted, so that totals never go down.

use std::collections::HashMap;
use std::sync::Arc;

use leveret_frontend::{ConnectionCounters, MessageCounters};
use parking_lot::Mutex;

use crate::state::{ConnectionHandle, NodeState, SentTotals};

/// What ended connections leave behind.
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

/// The counters of closed connections, for the node and for each existing vhost.
pub(crate) struct ConnectionTotals {
    state: Arc<NodeState>,
    node: Mutex<Counters>,
    vhosts: Mutex<HashMap<Arc<str>, Counters>>,
}

impl ConnectionTotals {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            node: Mutex::default(),
            vhosts: Mutex::default(),
        })
    }

    pub(crate) fn add(&self, handle: &ConnectionHandle) {
        let counted = handle.counters();
        if let Some(vhost) = handle.vhost() {
            self.vhosts.lock().entry(vhost).or_default().add(counted);
        }
        let mut tally = self.node.lock();
        tally.connections_closed += 1;
        tally.add(counted);
    }

    /// Everything counted since the start, by connections gone and present.
    pub(crate) fn connection_counters(&self) -> Counters {
        let mut tally = *self.node.lock();
        for handle in self.state.connections().all() {
            tally.add(handle.counters());
        }
        tally
    }

    /// The same of each vhost that there is and that clients were in.
    pub(crate) fn vhost_counters(&self) -> HashMap<Arc<str>, Counters> {
        let mut retired = self.vhosts.lock();
        let topology = self.state.topology().read();
        retired.retain(|vhost, _| topology.vhost(vhost).is_some());
        drop(topology);
        let mut tallies = retired.clone();
        drop(retired);
        for handle in self.state.connections().all() {
            if let Some(vhost) = handle.vhost() {
                tallies.entry(vhost).or_default().add(handle.counters());
            }
        }
        tallies
    }
}
