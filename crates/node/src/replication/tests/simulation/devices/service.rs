//! [`Service`]: the MQTT tasks of a node's process.

use std::sync::Arc;

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{ConnectionId, Timestamp, User};
use leveret_protocol_mqtt::{Connection, Hub, Settings, StoreWorker, testing};

use crate::client::ClientSession;
use crate::node::Node;
use crate::testing::Socket;

pub(super) struct Service {
    pub(super) node: Arc<Node>,
    /// The task that stores wills, sessions and retained messages.
    pub(super) worker: Socket,
    pub(super) worker_id: ConnectionId,
    hub: Arc<Hub>,
}

impl Service {
    /// `number` counts the processes of all machines.
    pub(super) fn start(node: &Arc<Node>, number: u64, now: Timestamp) -> Self {
        // Every process of a machine has the same seed, which a real one does not.
        (0..number * 1_000).for_each(|_| _ = node.state().random_bytes());
        let hub = Hub::new(Settings { prefetch: 32, ..testing::settings() }, number);
        let weak = Arc::downgrade(node);
        hub.watch_level_3(move || {
            weak.upgrade().is_some_and(|node| node.feature_level() >= FeatureLevel::V3)
        });
        let mut session: ClientSession<StoreWorker> =
            node.open_internal_session(&Arc::new(User::operator()), now);
        session.protocol_mut().serve(Arc::clone(&hub));
        let worker_id = node.state().connections().all().iter().map(|it| it.id).max().unwrap();
        Self { node: Arc::clone(node), worker_id, worker: Socket::of(session), hub }
    }

    pub(super) fn accept(&self, now: Timestamp) -> Socket {
        Socket::open(&self.node, now, |connection: &mut Connection| {
            connection.configure(Arc::clone(&self.hub));
        })
    }
}
