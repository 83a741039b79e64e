//! [`StreamAdmin`]: asks the leaders of streams, and this node's connections for their stream
//! publishers and consumers.

use leveret_engine::queue::lookup::LookupError;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall, Tracking};
use leveret_engine::view::streams::{ErrorCounts, StreamClients};
use leveret_engine::{ConnectionId, QueueId, Timestamp};

use super::led_queue;
use crate::proxy::OriginProxy;
use crate::state::{Errand, NodeState};

/// The management API's access to streams and their clients. It checks no permission.
#[doc(hidden)]
pub struct StreamAdmin<'a> {
    state: &'a NodeState,
    origin: &'a OriginProxy,
}

impl<'a> StreamAdmin<'a> {
    pub(crate) fn new(state: &'a NodeState, origin: &'a OriginProxy) -> Self {
        Self { state, origin }
    }

    /// Asks a connection for its publishers and consumers. `answer` is dropped if there is no such
    /// connection.
    pub fn clients(
        &self,
        connection: ConnectionId,
        answer: impl FnOnce(StreamClients) + Send + Sync + 'static,
    ) {
        if let Some(handle) = self.state.connections().get(connection) {
            handle.mailbox.ask(Errand::StreamClients(Box::new(answer)));
        }
    }

    /// Asks a stream's leader, on whichever node. `answer` may run before this returns.
    pub fn ask(
        &self,
        stream: QueueId,
        call: StreamCall,
        now: Timestamp,
        answer: impl FnOnce(Result<StreamAnswer, LookupError>) + Send + 'static,
    ) {
        self.origin.lookups().ask_stream(stream, call, now, Box::new(answer));
    }

    /// Returns the tracking of a stream, or `None` unless this node leads it.
    #[must_use]
    pub fn tracking(&self, stream: QueueId, now: Timestamp) -> Option<Tracking> {
        let cell = led_queue(self.state, stream)?;
        cell.queue.lock().tracking(now)
    }

    /// Returns the counters that the connections of the stream protocol share.
    #[must_use]
    pub fn errors(&self) -> &'a ErrorCounts {
        &self.state.environment().stream_errors
    }
}
