//! The state that a connection shares with its channels, and the context that their handlers
//! receive.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_codec::put_description;
use leveret_engine::link::Description;
use leveret_engine::settings::DeliveryLimitRules;
use leveret_engine::{
    ChannelKey, ConnectionId, ConsumerId, QueueId, Settlement, Timestamp, Topology,
};
use leveret_frontend::{
    Access, Answer, Broker, Call, ClientState, ConnectionConfig, Delivered, Output, Peer, Run,
};

use crate::channel::{AckTimer, Consumer, VisibilityTimer};

/// The capabilities that the client declared.
// rabbitmq: client capabilities
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) consumer_cancel_notify: bool,
    pub(crate) authentication_failure_close: bool,
    pub(crate) connection_blocked: bool,
    /// The client is a shovel or federation link. The time for which it holds a message, and its
    /// requeues, do not count against that message.
    pub(crate) is_link: bool,
    /// The client is a link that moves messages to one queue.
    pub(crate) ignores_cc: bool,
}

/// The connection-level state that channels read and update.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) client: ClientState,
    pub(crate) config: Arc<ConnectionConfig>,
    pub(crate) capabilities: Capabilities,
    /// Whether messages travel with their extension sections.
    pub(crate) carries_sections: bool,
    /// The negotiated frame size limit; 0 means unlimited.
    pub(crate) frame_max: u32,
    /// The negotiated channel limit; 0 means unlimited.
    pub(crate) channel_max: u16,
    /// The consumers of all channels.
    pub(crate) consumers: BTreeMap<ConsumerId, Consumer>,
    /// The size of the buffered frames of all channels.
    pub(crate) buffered_bytes: usize,
    /// The next check for deliveries that have timed out.
    pub(crate) ack_timer: AckTimer,
    /// The next check for deliveries that have exceeded their visibility timeout.
    pub(crate) visibility_timer: VisibilityTimer,
    /// The channels with confirms to send at the end of the batch.
    pub(crate) dirty: Vec<u16>,
    /// The time of the connection's last activity, used as the time of deliveries.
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
            frame_max: config.initial_frame_max.unwrap_or(crate::limits::INITIAL_FRAME_MAX),
            config,
            capabilities: Capabilities::default(),
            carries_sections: false,
            channel_max: 0,
            consumers: BTreeMap::new(),
            buffered_bytes: 0,
            ack_timer: AckTimer::default(),
            visibility_timer: VisibilityTimer::default(),
            dirty: Vec::new(),
            now,
        }
    }
}

/// The environment of a channel's handler: the connection's state, the node, the output and the
/// time.
pub(crate) struct Context<'a, B> {
    pub(crate) shared: &'a mut Shared,
    pub(crate) broker: &'a mut B,
    pub(crate) out: &'a mut Output,
    pub(crate) now: Timestamp,
}

impl<B: Broker> Context<'_, B> {
    /// Calls the node, after flushing the pending settlement.
    pub(crate) fn call(&mut self, channel: ChannelKey, call: Call) -> Option<Answer> {
        self.shared.client.call(channel, call, self.broker)
    }

    /// Settles a run of deliveries. Adjacent runs are merged before they reach the node.
    #[inline]
    pub(crate) fn settle(&mut self, run: &Run<Delivered>, how: Settlement) {
        let Delivered { queue, consumer, .. } = run.value;
        let how = match how {
            Settlement::Requeue | Settlement::RequeueFailed if self.shared.capabilities.is_link => {
                Settlement::Requeue
            }
            Settlement::Requeue => self.requeue_settlement(queue),
            other => other,
        };
        self.shared.client.settle(queue, consumer, run.range(), how, self.broker);
    }

    /// Returns the settlement of a client's requeue: a failure if the queue counts every requeue.
    /// The queue cannot decide this, because the broker also requeues on its own account.
    #[cold]
    fn requeue_settlement(&self, queue: QueueId) -> Settlement {
        let topology = self.broker.topology();
        let rules = DeliveryLimitRules::of_version(&self.shared.config.product_version);
        if topology.queue_by_id(queue).is_some_and(|meta| meta.counts_requeues_under(rules))
            && !self.broker.is_shutting_down()
        {
            Settlement::RequeueFailed
        } else {
            Settlement::Requeue
        }
    }

    /// Tells a link about the subject of the next reply on `channel`.
    pub(crate) fn describe(&mut self, channel: u16, description: Description) {
        if self.shared.capabilities.is_link {
            put_description(self.out.buf(), channel, &description.to_bytes());
        }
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
