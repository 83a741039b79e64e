//! [`Presence`]: whether a client is still there to wait for its requests.
//!
//! A client that gives up repeats its request on another connection, and goes on from there. The
//! first request would undo that later work, so it ends with the connection.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_cluster::liveness::LEASE_MS;
use leveret_engine::{BrokerError, Command, Timestamp};

/// How long the requests of a client that has left stay valid on a node that serves it, in
/// milliseconds. A client need not wait for the response to its last request.
const GRACE_MS: u64 = LEASE_MS;

const PRESENT: u64 = u64::MAX;

/// The time from which the requests of a connection are abandoned, in milliseconds.
#[derive(Debug)]
pub(crate) struct Presence(AtomicU64);

impl Default for Presence {
    fn default() -> Self {
        Self(AtomicU64::new(PRESENT))
    }
}

impl Presence {
    /// Records that the client has left while the node was serving it.
    pub(crate) fn leave(&self, now: Timestamp) {
        self.0.fetch_min(now.plus(GRACE_MS).0, Ordering::Relaxed);
    }

    /// Records that the client has left while the node kept it waiting.
    pub(crate) fn give_up(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_left(&self) -> bool {
        self.0.load(Ordering::Relaxed) != PRESENT
    }

    /// Returns whether its requests may no longer take effect.
    pub(crate) fn is_abandoned(&self, now: Timestamp) -> bool {
        now.0 >= self.0.load(Ordering::Relaxed)
    }
}

/// Returns the answer to an abandoned request, which only a half-closed socket still carries.
pub(crate) fn abandoned_error() -> BrokerError {
    let text = "the client has closed its connection while the request was waiting";
    BrokerError::Validation(text.into())
}

/// Returns whether a command could undo later work. A declare cannot, and the messages that a
/// client has left behind may need it.
pub(crate) fn can_undo_work(command: &Command) -> bool {
    matches!(
        command.inner(),
        Command::Bind(_)
            | Command::Unbind(_)
            | Command::DeleteQueue { .. }
            | Command::DeleteExchange { .. }
    )
}
