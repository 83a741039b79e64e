//! Disconnects the clients that read a non-durable queue of this node, once the node learns that it
//! was fenced.
//!
//! Peers do not route to the queues of a fenced node, but keep confirming publishes. A subscriber
//! that stayed connected would silently miss those messages.

use std::collections::BTreeSet;

use leveret_cluster::bugs::Regression;
use leveret_cluster::rare::Rare;
use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::contract::Event;

use super::MetadataApplier;
use crate::state::is_created_by;

/// The reply text that such a client gets, with code 320.
const FENCED_TEXT: &str = "this node was cut off from its cluster; its exclusive and \
                                      non-durable queues may have missed messages";

impl MetadataApplier {
    /// Ends the subscriptions and locks that a fence of this node may have made stale.
    pub(super) fn on_fenced(&self, now: Timestamp) {
        self.disconnect_subscribers();
        self.coordinator.end_locks(now);
    }

    /// Closes the connections that own, consume from or poll a non-durable queue of this node.
    fn disconnect_subscribers(&self) {
        let Some(me) = self.peers.membership() else { return };
        self.state.note_interruption();
        let cells = self.state.queues().all();
        let mut readers = BTreeSet::<ConnectionId>::new();
        let mut n_queues = 0;
        let is_unmirrored = |queue| {
            is_created_by(queue, me.incarnation) && self.peers.metadata().queue(queue).is_none()
        };
        for cell in cells.iter().filter(|cell| is_unmirrored(cell.id)) {
            n_queues += 1;
            readers.extend(self.state.queue_meta(cell.id).and_then(|meta| meta.exclusive_owner));
            let queue = cell.queue.lock();
            readers.extend(queue.consumers().map(|view| view.spec.channel.connection));
        }
        if n_queues == 0 || Regression::SubscriberMissesGap.is_planted() {
            return;
        }
        let mut handles = self.state.connections().all();
        handles.retain(|handle| readers.contains(&handle.id) || handle.polls_transient());
        tracing::warn!(
            n_queues,
            n_connections = handles.len(),
            "this node was unreachable for longer than cluster.node_timeout; its non-durable \
             queues may have missed messages, and their clients are disconnected"
        );
        for handle in handles {
            Rare::SubscribersDisconnected.reached();
            handle.mailbox.post(Event::forced_close(FENCED_TEXT));
        }
    }
}
