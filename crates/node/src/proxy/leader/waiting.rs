//! The nodes whose requests a queue's leader could not serve yet. They resend when notified.

use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::QueueId;

use crate::node::Node;

impl Node {
    /// Tells those who asked for a queue too early that this node leads it, if it does.
    pub(crate) fn notify_waiting(&self, queue: QueueId) {
        if self.leads(queue) {
            for node in self.remote.producers.call_back(queue) {
                self.send_event(node, ProxyEvent::Leads { queue });
            }
        }
    }
}
