//! The memory of session states and scheduled messages: what the queues had when they were last
//! measured, and what was accepted too recently for that.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::QueueId;
use leveret_model::topology::{ClientBound, VHOST_BOUNDS};

use super::subtract;

/// The estimate for the index entries of a scheduled message. Its record can be paged out.
pub const SCHEDULED_BYTES: usize = 128;

/// The estimate for a session state with the longest id, without its content.
pub const SESSION_STATE_BYTES: usize = 352;

#[derive(Debug, Default)]
pub(super) struct StoredTotals {
    /// No entry has zero bytes.
    by_queue: BTreeMap<QueueId, Measurement>,
    measured: Sums,
    /// Accepted since the last measurement ended.
    recent: Sums,
    /// Accepted in the interval before. It may have reached its queue after that was measured.
    earlier: Sums,
}

#[derive(Debug)]
struct Measurement {
    vhost: Arc<str>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Sums {
    node: usize,
    by_vhost: BTreeMap<Arc<str>, usize>,
}

impl Sums {
    fn add(&mut self, vhost: &Arc<str>, bytes: usize) {
        self.node += bytes;
        *self.by_vhost.entry(Arc::clone(vhost)).or_default() += bytes;
    }

    fn of_vhost(&self, vhost: &str) -> usize {
        self.by_vhost.get(vhost).copied().unwrap_or(0)
    }
}

impl StoredTotals {
    pub(super) fn measured(&self) -> usize {
        self.measured.node
    }

    pub(super) fn of_node(&self) -> usize {
        self.measured.node + self.recent.node + self.earlier.node
    }

    pub(super) fn of_vhost(&self, vhost: &str) -> usize {
        self.measured.of_vhost(vhost) + self.recent.of_vhost(vhost) + self.earlier.of_vhost(vhost)
    }

    pub(super) fn accept(&mut self, vhost: &Arc<str>, bytes: usize) {
        self.recent.add(vhost, bytes);
    }

    pub(super) fn set(&mut self, queue: QueueId, vhost: &Arc<str>, bytes: usize) {
        self.forget(queue);
        if bytes > 0 {
            self.measured.add(vhost, bytes);
            self.by_queue.insert(queue, Measurement { vhost: Arc::clone(vhost), bytes });
        }
    }

    pub(super) fn forget(&mut self, queue: QueueId) {
        if let Some(Measurement { vhost, bytes }) = self.by_queue.remove(&queue) {
            self.measured.node -= bytes;
            subtract(&mut self.measured.by_vhost, &vhost, bytes);
        }
    }

    pub(super) fn end_measurement(&mut self) {
        self.earlier = std::mem::take(&mut self.recent);
    }
}

/// The bound that a session state or a scheduled message would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the limit {} of {limit} bytes has no room for more session states or scheduled messages; an \
     administrator can change it in the global parameter {VHOST_BOUNDS}",
    .bound.key()
)]
pub struct StoredRefusal {
    pub(super) bound: ClientBound,
    pub(super) limit: usize,
}
