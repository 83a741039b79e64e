//! Tracks the process that sends frames for each peer, so that a second process with the same node
//! id cannot take over its connections or its address.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use crate::admission::twins::is_shut_out;
use crate::ids::{Incarnation, NodeId};
use crate::wire::Hello;

/// The peers that have an inbound frame connection.
#[derive(Default)]
pub(super) struct Incumbents(Mutex<BTreeMap<NodeId, Incumbent>>);

struct Incumbent {
    incarnation: Incarnation,
    heard_at: Instant,
    is_twin_logged: bool,
}

/// The place of one frame connection, which ends when this is dropped.
pub(super) struct Tenure {
    incumbents: Arc<Incumbents>,
    node: NodeId,
}

impl Incumbents {
    /// Records a frame connection. The previous one of its node must have ended.
    pub(super) fn enter(self: &Arc<Self>, theirs: &Hello) -> Tenure {
        let Hello { node, incarnation, .. } = *theirs;
        self.0
            .lock()
            .insert(node, Incumbent { incarnation, heard_at: now(), is_twin_logged: false });
        Tenure { incumbents: Arc::clone(self), node }
    }

    /// Returns whether another process of the sender's node is running and takes precedence.
    pub(super) fn shuts_out(&self, theirs: &Hello) -> bool {
        let mut incumbents = self.0.lock();
        let Some(incumbent) = incumbents.get_mut(&theirs.node) else { return false };
        let silent_ms = incumbent.heard_at.elapsed().as_millis() as u64;
        let is_out = is_shut_out(theirs.incarnation, incumbent.incarnation, silent_ms);
        if is_out && !std::mem::replace(&mut incumbent.is_twin_logged, true) {
            warn!(
                node = %theirs.node, name = ?theirs.name,
                "refusing a second process of a node that is still connected; it may be a clone"
            );
        }
        is_out
    }
}

impl Tenure {
    /// Records a sign of life.
    pub(super) fn renew(&self) {
        self.incumbents.0.lock().entry(self.node).and_modify(|it| it.heard_at = now());
    }
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.incumbents.0.lock().remove(&self.node);
    }
}

#[expect(clippy::disallowed_methods, reason = "connections time out by the local monotonic clock")]
fn now() -> Instant {
    Instant::now()
}
