//! Logs the client that has purged or deleted a queue, or deleted an exchange or a binding. The
//! client's node writes the line once the change is made. The HTTP API has its own audit log.

use leveret_engine::view::DropPublisher;
use leveret_engine::{Command, Destination, Outcome, QueueId};
use tracing::info;

use super::drops::client_of;
use crate::state::{ConnectionHandle, NodeState};

/// Writes a line that ends with the client's user, name and address.
macro_rules! log_by {
    ($handle:expr, $text:literal, $($fields:tt)*) => {{
        let DropPublisher { connection, name, user } = client_of($handle).unwrap_or_default();
        let (user, client_name, client) = (user.as_str(), name.as_deref(), connection.as_str());
        info!($($fields)*, user, client_name, client, $text);
    }};
}

/// Logs a purge that has removed `count` messages.
pub(crate) fn log_purge(state: &NodeState, handle: &ConnectionHandle, queue: QueueId, count: u64) {
    let meta = state.queue_meta(queue);
    let vhost = handle.opened_vhost();
    let queue = meta.as_ref().map(|meta| &*meta.name);
    log_by!(handle, "queue purged by a client", vhost, queue, count);
}

/// Logs a command that has removed something.
pub(crate) fn log_removal(handle: &ConnectionHandle, command: &Command, outcome: &Outcome) {
    if matches!(outcome, Outcome::Deleted { existed: false } | Outcome::Unbound { existed: false })
    {
        return;
    }
    match command.inner() {
        Command::DeleteQueue { vhost, name, .. } => {
            log_by!(handle, "queue deleted by a client", vhost = &**vhost, queue = &**name);
        }
        Command::DeleteExchange { vhost, name, .. } => {
            log_by!(handle, "exchange deleted by a client", vhost = &**vhost, exchange = &**name);
        }
        Command::Unbind(binding) => {
            let (queue, destination) = match &binding.destination {
                Destination::Queue(name) => (Some(&**name), None),
                Destination::Exchange(name) => (None, Some(&**name)),
            };
            let key = String::from_utf8_lossy(&binding.key);
            let vhost = &*binding.vhost;
            let exchange = &*binding.source;
            let routing_key = &*key;
            log_by!(
                handle,
                "binding removed by a client",
                vhost,
                exchange,
                queue,
                destination,
                routing_key
            );
        }
        _ => debug_assert!(false, "not a removal: {command:?}"),
    }
}
