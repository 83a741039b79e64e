//! Keeps a broker out of service while it runs alone in the place of a member of another cluster.

use leveret_node::Node;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::{error, info};

/// The reply text for the connections that are closed when the broker leaves service.
const CLOSE_TEXT: &str = "this broker is not part of its cluster";

/// Whether another cluster keeps this broker out of service.
#[derive(Default)]
pub(crate) struct Displacement {
    reason: Mutex<Option<String>>,
    /// The address of the last member that has missed a peer at this broker's address.
    caller: Mutex<Option<String>>,
    called: Notify,
}

impl Displacement {
    pub(super) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    pub(super) fn caller(&self) -> Option<String> {
        self.caller.lock().clone()
    }

    pub(super) async fn wait_for_caller(&self) {
        self.called.notified().await;
    }

    pub(super) fn note_caller(&self, address: String) {
        *self.caller.lock() = Some(address);
        self.called.notify_one();
    }

    /// Fails the load balancer's check, and sends the clients back to it once. The listeners stay
    /// open, so that the operator can move the messages.
    pub(super) fn begin(&self, node: &Node, reason: String) {
        if self.reason.lock().replace(reason.clone()).is_none() {
            error!("{reason}");
            node.close_all(CLOSE_TEXT);
        }
    }

    pub(super) fn end(&self) {
        if self.reason.lock().take().is_some() {
            info!("the cluster has forgotten the member in this broker's place; back in service");
        }
    }
}
