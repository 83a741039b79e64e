//! The state that a connection shares with its channels, and the context that their handlers
//! receive.

use std::sync::Arc;

use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::memory::IncompleteInput;
use leveret_frontend::subscriber::{Consumers, Role};
use leveret_frontend::{Answer, ClientState, ConnectionSettings, Output, Peer};
use leveret_model::{ChannelKey, ConnectionId, Timestamp};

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
    pub(crate) config: Arc<ConnectionSettings>,
    pub(crate) capabilities: Capabilities,
    /// The negotiated frame size limit; 0 means unlimited.
    pub(crate) frame_max: u32,
    /// The negotiated channel limit; 0 means unlimited.
    pub(crate) channel_max: u16,
    /// The consumers of all channels.
    pub(crate) consumers: Consumers,
    /// The size of the buffered frames of all channels.
    pub(crate) buffered_bytes: usize,
    /// The messages that its channels are assembling.
    pub(crate) incomplete: IncompleteInput,
    /// The channels with confirms to send at the end of the batch.
    pub(crate) dirty: Vec<u16>,
    /// The time of the connection's last activity, used as the time of deliveries.
    pub(crate) now: Timestamp,
}

impl Shared {
    pub(crate) fn new(
        id: ConnectionId,
        config: Arc<ConnectionSettings>,
        peer: Peer,
        now: Timestamp,
    ) -> Self {
        Self {
            client: ClientState::new(id, peer),
            frame_max: config.initial_frame_max.unwrap_or(crate::limits::INITIAL_FRAME_MAX),
            consumers: Consumers::new(Arc::clone(&config), Role::Application),
            config,
            capabilities: Capabilities::default(),
            channel_max: 0,
            buffered_bytes: 0,
            incomplete: IncompleteInput::default(),
            dirty: Vec::new(),
            now,
        }
    }

    pub(crate) fn set_capabilities(&mut self, capabilities: Capabilities) {
        self.capabilities = capabilities;
        if capabilities.is_link {
            self.consumers.set_role(Role::Link);
        }
        if capabilities.consumer_cancel_notify {
            self.consumers.enable_cancel_notices();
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

    /// Passes the pending settlement to the node.
    #[inline]
    pub(crate) fn flush_settles(&mut self) {
        self.shared.client.flush_settles(self.broker);
    }
}
