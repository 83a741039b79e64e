//! Writes producer positions to the commit log, so that an unreplicated queue recognises resent
//! publishes after a restart.
//!
//! *Invariant:* a position is in the same record as the publishes that it covers. In an earlier
//! record it would confirm messages that a crash has lost; in a later one it would admit
//! duplicates.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::replication::PublishSet;
use leveret_cluster::replication::stored::Producers;
use leveret_engine::QueueId;

use super::{Journal, OP_BYTES, OpenGroup, wake};
use crate::state::queues::QueueCell;

impl Journal {
    /// Stages a position to be written with the queue's next ops. The caller holds the queue's lock
    /// until it has appended them.
    pub(crate) fn stage_position(
        &self,
        queue: QueueId,
        producer: ProducerId,
        position: PublishSet,
    ) {
        self.open.lock().staged.push((queue, producer, position));
    }

    /// Appends positions whose publishes are all in the journal already. The caller holds the
    /// queue's lock.
    pub(crate) fn store_positions(&self, cell: &Arc<QueueCell>, mut update: Producers) {
        if update.0.is_empty() {
            return;
        }
        let bytes = update.0.len() * OP_BYTES;
        let waker = {
            let mut open = self.open.lock();
            let at = open.entry(cell, false);
            open.is_urgent = true;
            open.entries[at].producers.0.append(&mut update.0);
            open.bytes += bytes;
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            open.waker_if_due()
        };
        wake(waker);
    }
}

impl OpenGroup {
    /// Moves the staged positions of a queue into its entry, the one at index `at`.
    pub(super) fn take_staged(&mut self, queue: QueueId, at: usize) {
        let staged = self.staged.extract_if(.., |(of, ..)| *of == queue);
        self.entries[at]
            .producers
            .0
            .extend(staged.map(|(_, producer, position)| (producer, position)));
    }
}
