//! Copies of a history that was given up (rule R13). A mirror that lacked messages leads their queue, so they may hold the
//! last of what was confirmed: whoever owns the store reads them out before it writes the group with which they go.

use std::sync::Arc;

use leveret_engine::queue::storage::ops::LogMode;
use leveret_engine::settings::QueueSettings;
use leveret_engine::view::AdminMessage;
use leveret_engine::{Effects, Queue};
use leveret_store::{MessageStore, ReadError, Slot, StoreError};

use super::group::SealedGroup;
use super::scan::{RecoveryError, StoredQueue, scan_store};
use crate::state::{BEFORE_ALL, chunk_key};
use crate::views::admin_message;

/// The messages of a copy that is given up, in the order of their queue. Takes memory for a few chunks, however many there are.
pub struct QuarantinedReplica<'a> {
    /// Where the store has it. No other copy ever has this slot.
    pub slot: Slot,
    store: &'a dyn MessageStore,
    queue: Queue,
    fx: Effects,
}

impl SealedGroup {
    /// The copies with messages that are to be put in a safe place before this group is written; as a rule none.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn quarantined_replicas<'a>(
        &self,
        store: &'a dyn MessageStore,
    ) -> Result<Vec<QuarantinedReplica<'a>>, RecoveryError> {
        if self.quarantined.is_empty() {
            return Ok(Vec::new());
        }
        let find = |slot, _| self.quarantined.get(&slot).cloned();
        let found = scan_store(store, &find, &mut |_, _, _| {})?.queues.into_iter();
        let copies = found.map(|(slot, found)| QuarantinedReplica::new(store, slot, found));
        let mut copies = copies.collect::<Result<Vec<_>, _>>()?;
        copies.retain(|driver| driver.queue.counts().ready > 0);
        Ok(copies)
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
            let (vhost, name) = (Arc::clone(live.vhost()), Arc::clone(live.name()));
            Queue::new(live.id(), vhost, name, QueueSettings::default(), BEFORE_ALL)
        };
        let (mut recovery, _) = found.finish(true)?;
        recovery.unpark_all();
        let mut fx = Effects::default();
        queue.recover(recovery, LogMode::Memory, BEFORE_ALL, &mut fx);
        Ok(Self { slot, store, queue, fx })
    }

    /// The vhost and the name of its queue.
    #[must_use]
    pub fn names(&self) -> (Arc<str>, Arc<str>) {
        (Arc::clone(self.queue.vhost()), Arc::clone(self.queue.name()))
    }
}

/// What is damaged is left out.
impl Iterator for QuarantinedReplica<'_> {
    type Item = Result<AdminMessage, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            while let Some(id) = self.fx.loads.pop() {
                let bytes = match self.store.read_chunk(&chunk_key(self.slot, id)) {
                    Err(ReadError::Store(failed)) => return Some(Err(failed)),
                    read => read.ok(),
                };
                self.queue.chunk_loaded(id, bytes.as_ref(), BEFORE_ALL, &mut self.fx);
            }
            match self.queue.get_no_ack(BEFORE_ALL, &mut self.fx) {
                Some((got, message_count)) if !got.block.is_hole(got.first) => {
                    return Some(Ok(AdminMessage {
                        message_count,
                        ..admin_message(&got, usize::MAX)
                    }));
                }
                None if self.fx.loads.is_empty() => return None,
                _ => {}
            }
        }
    }
}
