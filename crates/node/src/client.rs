//! Client connections: the session that drives a protocol, and its way into the node.

mod batch;
mod broker;
mod commands;
mod session;

use std::sync::Arc;

use leveret_engine::{Command, Timestamp};
use leveret_frontend::{ConnectionConfig, Peer, Protocol};

use crate::node::Node;
use crate::state::{ConnectionHandle, Endpoints};

#[cfg(test)]
pub(crate) use self::batch::Batches;
#[cfg(test)]
pub(crate) use self::broker::NodeBroker;
pub use self::session::ClientSession;

impl Node {
    pub(crate) fn open_session_with<P: Protocol>(
        self: &Arc<Self>,
        config: Arc<ConnectionConfig>,
        peer: Peer,
        endpoints: Endpoints,
        now: Timestamp,
    ) -> ClientSession<P> {
        let id = self.ids.connection();
        let connection = P::new(id, config, peer, now);
        let handle = Arc::new(ConnectionHandle::new(id, endpoints));
        self.connections.add(&handle);
        self.alarms.notify_client(&handle);
        ClientSession::new(Arc::clone(self), connection, handle)
    }

    /// The socket of a connection is gone and its session has given back what it held.
    pub(crate) fn disconnected(&self, handle: &ConnectionHandle, now: Timestamp) {
        self.connections.remove(handle.id);
        self.end_producers_of(handle, now);
        self.admission.release(handle.id);
        self.retired.add(handle);
        let command = Command::DeleteOwned { connection: handle.id };
        // Nobody waits for this any more.
        let _ = self.propose(command, now, Box::new(|_| {}));
    }
}
