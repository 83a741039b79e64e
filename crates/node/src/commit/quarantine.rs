//! Reads the messages of quarantined replicas, so that the store's writer can export them.
//!
//! An unclean promotion (R13) discards the other replicas, which may be the only ones with some
//! confirmed messages. The writer saves them before it writes the group that deletes their slots.

use std::sync::Arc;

use leveret_engine::queue::storage::ops::LogMode;
use leveret_engine::record::sections::SectionsBuf;
use leveret_engine::settings::QueueSettings;
use leveret_engine::view::AdminMessage;
use leveret_engine::{Effects, Queue, QueueFormat};
use leveret_store::{MessageStore, ReadError, ReadFault, Slot, StoreError};

use super::group::SealedGroup;
use super::scan::{RecoveryError, StoredQueue, scan_store};
use crate::state::{BEFORE_ANY_EXPIRY, chunk_key};
use crate::views::admin_message;

/// An iterator over the messages of a quarantined replica, in queue order. It holds only a few
/// chunks in memory at a time.
pub struct QuarantinedReplica<'a> {
    /// The replica's slot in the store. Slots are never reused.
    pub slot: Slot,
    store: &'a dyn MessageStore,
    queue: Queue,
    fx: Effects,
}

impl SealedGroup {
    /// Returns the non-empty replicas to export before this group is written. Usually there are
    /// none.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn quarantined_replicas<'a>(
        &self,
        store: &'a dyn MessageStore,
    ) -> Result<Vec<QuarantinedReplica<'a>>, RecoveryError> {
        if self.quarantined.is_empty() {
            return Ok(Vec::new());
        }
        let find = |slot, _| self.quarantined.get(&slot).cloned();
        // The writer holds these queues only while it exports them.
        let uncounted = Arc::default();
        let scan = scan_store(store, QueueFormat::Legacy, &uncounted, &find, &mut |_, _, _| {})?;
        let found = scan.queues.into_iter();
        let replicas = found.map(|(slot, found)| QuarantinedReplica::new(store, slot, found));
        let mut replicas = replicas.collect::<Result<Vec<_>, _>>()?;
        replicas.retain(|replica| replica.queue.counts().ready > 0);
        Ok(replicas)
    }
}

impl<'a> QuarantinedReplica<'a> {
    fn new(
        store: &'a dyn MessageStore,
        slot: Slot,
        found: StoredQueue,
    ) -> Result<Self, RecoveryError> {
        let mut queue = {
            let live = found.cell.queue.lock();
            let vhost = Arc::clone(live.vhost());
            let name = Arc::clone(live.name());
            Queue::create(live.id(), vhost, name, QueueSettings::default(), BEFORE_ANY_EXPIRY)
        };
        let (mut recovery, _) = found.finish(true)?;
        recovery.unpark_all();
        let mut fx = Effects::default();
        queue.recover(recovery, LogMode::Memory, BEFORE_ANY_EXPIRY, &mut fx);
        Ok(Self { slot, store, queue, fx })
    }

    /// Returns the queue's vhost and name.
    #[must_use]
    pub fn names(&self) -> (Arc<str>, Arc<str>) {
        (Arc::clone(self.queue.vhost()), Arc::clone(self.queue.name()))
    }

    /// Returns the next message with its extension sections.
    #[doc(hidden)]
    pub fn next_extended(&mut self) -> Option<Result<(AdminMessage, SectionsBuf), StoreError>> {
        loop {
            while let Some(id) = self.fx.loads.pop() {
                let bytes = match self.store.read_chunk(&chunk_key(self.slot, id)) {
                    Ok(bytes) => Some(bytes),
                    Err(error) => match (error.fault(), error) {
                        (ReadFault::Transient, ReadError::Store(failed)) => {
                            return Some(Err(failed));
                        }
                        (_, error) => {
                            let vhost = &**self.queue.vhost();
                            let queue = &**self.queue.name();
                            tracing::error!(vhost, queue, %error, "cannot set a damaged chunk aside");
                            None
                        }
                    },
                };
                self.queue.chunk_loaded(id, bytes.as_ref(), BEFORE_ANY_EXPIRY, &mut self.fx);
            }
            match self.queue.get_no_ack(BEFORE_ANY_EXPIRY, &mut self.fx) {
                Some((got, message_count)) if !got.block.is_hole(got.first) => {
                    let message = AdminMessage { message_count, ..admin_message(&got, usize::MAX) };
                    let sections = got.block.record(got.first).sections().carried();
                    return Some(Ok((message, sections.into())));
                }
                None if self.fx.loads.is_empty() => return None,
                _ => {}
            }
        }
    }
}

/// Skips corrupt and unreadable chunks.
impl Iterator for QuarantinedReplica<'_> {
    type Item = Result<AdminMessage, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_extended()?.map(|(message, _)| message))
    }
}
