//! [`RequestFence`]: decides whether a client's request that has had to wait may still take effect.

use std::sync::Arc;

use leveret_cluster::metadata::late_request_error;
use leveret_engine::{BrokerError, Command, Timestamp};

use super::{ConnectionHandle, NodeState};

/// The epochs of a request that could undo later work: its connection and, for a removal, its
/// node's time in the cluster.
#[derive(Clone)]
pub(crate) struct RequestFence {
    client: Arc<ConnectionHandle>,
    /// The node's interruptions before the request. `None` if it outlasts them.
    n_interruptions: Option<u64>,
}

impl RequestFence {
    /// Creates the fence of a request in the client's current input that removes or overwrites.
    pub(crate) fn of_removal(client: &Arc<ConnectionHandle>, node: &NodeState) -> Self {
        let n_interruptions = client.presence.interruptions_before_input(node.n_interruptions());
        Self { client: Arc::clone(client), n_interruptions: Some(n_interruptions) }
    }

    /// Creates the fence of a command. A declare has none, because the messages that a client has
    /// left behind may need it.
    pub(crate) fn of_command(
        command: &Command,
        client: &Arc<ConnectionHandle>,
        node: &NodeState,
    ) -> Option<Self> {
        match command.inner() {
            Command::Bind(_) => Some(Self { client: Arc::clone(client), n_interruptions: None }),
            other if other.is_removal() => Some(Self::of_removal(client, node)),
            _ => None,
        }
    }

    /// Fails once an epoch has ended.
    pub(crate) fn check(&self, node: &NodeState, now: Timestamp) -> Result<(), BrokerError> {
        if self.client.presence.is_abandoned(now) {
            // Only a half-closed socket still carries this answer.
            let text = "the client has closed its connection while the request was waiting";
            return Err(BrokerError::Validation(text.into()));
        }
        if self.n_interruptions.is_some_and(|n| n != node.n_interruptions()) {
            return Err(late_request_error());
        }
        Ok(())
    }
}
