//! What the channels of a connection share, and the context in which they work: the node, the
//! output and the time.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::{ChannelKey, ConnectionId, ConsumerId, Settlement, Timestamp, Topology};
use leveret_frontend::{
    Access, Answer, Broker, Call, ClientState, ConnectionConfig, Delivered, Output, Peer, Run,
};

use crate::channel::Consumer;

/// What the client said it can do.
// rabbitmq: client capabilities
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) consumer_cancel_notify: bool,
    pub(crate) authentication_failure_close: bool,
    pub(crate) connection_blocked: bool,
}

/// The state that belongs to the connection and that its channels read.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) client: ClientState,
    pub(crate) config: Arc<ConnectionConfig>,
    pub(crate) capabilities: Capabilities,
    /// As negotiated; 0 is unlimited.
    pub(crate) frame_max: u32,
    /// As negotiated; 0 is unlimited.
    pub(crate) channel_max: u16,
    /// Every consumer of every channel.
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    /// Bytes of frames held on all channels.
    pub(crate) buffered_bytes: usize,
    /// Whether any consumer had a timeout for its acks.
    pub(crate) ack_timeouts: bool,
    /// Channels with confirms to tell at the end of the batch.
    pub(crate) dirty: Vec<u16>,
    /// When the connection last did something; the time of deliveries.
    pub(crate) now: Timestamp,
}

impl Shared {
    pub(crate) fn new(
        id: ConnectionId,
        config: Arc<ConnectionConfig>,
        peer: Peer,
        now: Timestamp,
    ) -> Self {
        Self {
            client: ClientState::new(id, peer),
            config,
            capabilities: Capabilities::default(),
            frame_max: crate::limits::INITIAL_FRAME_MAX,
            channel_max: 0,
            consumers: BTreeMap::new(),
            buffered_bytes: 0,
            ack_timeouts: false,
            dirty: Vec::new(),
            now,
        }
    }

    /// Whole minutes since the epoch, rounded up so that a timeout is never early.
    pub(crate) fn minute(&self) -> u32 {
        self.now.0.div_ceil(crate::limits::CONSUMER_TIMEOUT_TICK_MS) as u32
    }
}

/// What a channel works with.
pub(crate) struct Context<'a, B> {
    pub(crate) shared: &'a mut Shared,
    pub(crate) broker: &'a mut B,
    pub(crate) out: &'a mut Output,
    pub(crate) now: Timestamp,
}

impl<B: Broker> Context<'_, B> {
    /// Asks the node, after everything settled so far.
    pub(crate) fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        self.shared.client.call(channel, call, self.broker)
    }

    /// Settles a run of deliveries. Adjacent runs are merged before they reach the node.
    #[inline]
    pub(crate) fn settle(&mut self, run: &Run<Delivered>, how: Settlement) {
        let Delivered { queue, consumer, .. } = run.value;
        self.shared.client.settle(queue, consumer, run.range(), how, self.broker);
    }

    /// Passes the pending settlement to the node.
    #[inline]
    pub(crate) fn flush_settles(&mut self) {
        self.shared.client.flush_settles(self.broker);
    }

    /// Returns the client's view of the topology.
    pub(crate) fn access<'t>(&'t self, topology: &'t Topology) -> Access<'t> {
        Access::new(&self.shared.client, topology)
    }
}
