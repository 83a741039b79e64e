//! [`Amqp10Sessions`]: asks this node's AMQP 1.0 connections for their sessions and links.

use std::sync::Arc;

use leveret_engine::ConnectionId;
use leveret_engine::view::sessions::SessionView;

use crate::state::{Errand, NodeState};

/// The management API's access to AMQP 1.0 connections.
#[doc(hidden)]
pub struct Amqp10Sessions<'a> {
    pub(super) state: &'a NodeState,
}

impl Amqp10Sessions<'_> {
    /// Returns the container id of a connection, or `None` if it uses another protocol or is gone.
    #[must_use]
    pub fn container_id(&self, connection: ConnectionId) -> Option<Arc<str>> {
        self.state.connections().get(connection)?.details()?.container_id.clone()
    }

    /// Asks a connection for its sessions. `answer` is dropped if there is no such connection.
    pub fn ask(
        &self,
        connection: ConnectionId,
        answer: impl FnOnce(Vec<SessionView>) + Send + Sync + 'static,
    ) {
        if let Some(handle) = self.state.connections().get(connection) {
            handle.mailbox.ask(Errand::Sessions(Box::new(answer)));
        }
    }
}
