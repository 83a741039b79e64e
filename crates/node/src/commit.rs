//! From the open group to a batch for the store, and back to the publishers once it is on disk.

mod checkpoints;
mod encode;
mod format;
mod group;
mod loads;
mod pending;
mod quarantine;
mod rebuild;
mod recovery;
mod relocate;
mod scan;
#[cfg(test)]
mod tests;
mod window;

use std::sync::atomic::Ordering;
use std::task::Waker;

use foldhash::HashSet;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::encode::WrittenBodies;
use leveret_store::{Batch, Gcn, Slot, StoreError};

use self::group::GroupMember;
use crate::node::Node;
use crate::state::{ClosedGroup, DroppedSlots, IdMap, Turn, wake};

pub use self::group::SealedGroup;
pub(crate) use self::pending::PendingCheckpoints;
pub use self::quarantine::QuarantinedReplica;
pub use self::rebuild::ReplicaError;
pub use self::recovery::{Delivered, Recovered};
pub use self::scan::RecoveryError;
pub(crate) use self::window::Window;

/// Bytes of chunks from which a group is divided: what less takes is little beside a sync.
const SPLIT_BYTES: usize = 1024 * 1024;

impl Node {
    /// Closes the open group and says what is to be written of it, with checkpoints where it is time for them. `None` if
    /// there is nothing to do; then `waker` is woken when there is. `slot` gives slots to queues that had nothing on
    /// disk yet.
    ///
    /// Whoever calls saves [`SealedGroup::quarantined_replicas`], writes [`SealedGroup::batch`], calls [`Node::written`], syncs, and calls
    /// [`Node::synced`]. Groups are written in the order in which they were sealed.
    ///
    /// # Errors
    /// Those of `slot`.
    pub fn seal(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        let journal = &self.journal;
        if !journal.is_sealable(waker) {
            return Ok(None);
        }
        let mut n_slots = 0;
        let slot = &mut || {
            n_slots += 1;
            slot()
        };
        let mut batch = Batch::default();
        // Checkpoints first: the ops that they include are in this group at the latest.
        let checkpoints = if journal.is_writing_checkpoints() {
            Vec::new()
        } else {
            self.add_due_checkpoints(&mut batch, slot)?
        };
        let (
            ClosedGroup { number, entries, bytes },
            DroppedSlots { dropped, quarantined: set_aside },
        ) = journal.close();
        // At once: growing step by step copies it several times. What is over already leaves some of it untouched.
        batch.record.reserve(bytes);
        let mut sealed = SealedGroup {
            batch,
            queues: Vec::with_capacity(entries.len()),
            number,
            checkpoints,
            quarantined: set_aside,
            record_bytes: 0,
            gcn: Gcn(0),
            is_splittable: false,
        };
        let mut bodies = WrittenBodies::default();
        for entry in entries {
            sealed.add(entry, &mut bodies, slot)?;
        }
        // What a new slot is for has to be there with its first ops, and copies of queues write more than ops.
        sealed.is_splittable = n_slots == 0 && self.membership().is_none();
        sealed.batch.dropped_slots.extend(dropped);
        sealed.record_bytes = sealed.batch.record.len() as u64;
        if journal.window.lock().leaves_none {
            sealed.batch.record_parts.clear();
        }
        Ok(Some(sealed))
    }

    /// Takes the checkpoints out of a group if they bring much to write, so that its publishers need not wait for that. What
    /// is returned is to be written like a group when this one has been, and further ones may be written meanwhile: none of
    /// them has checkpoints until [`Node::checkpoints_synced`] is called.
    pub fn split_checkpoints(&self, group: &mut SealedGroup) -> Option<SealedGroup> {
        let bytes: usize = group.batch.chunks.iter().map(|chunk| chunk.data.len()).sum();
        if !group.is_splittable || bytes < SPLIT_BYTES {
            return None;
        }
        self.journal.writing_checkpoints.store(true, Ordering::Release);
        let ops = group.batch.take_record();
        Some(SealedGroup {
            batch: std::mem::replace(&mut group.batch, ops),
            queues: Vec::new(),
            number: group.number,
            checkpoints: std::mem::take(&mut group.checkpoints),
            quarantined: IdMap::default(),
            record_bytes: 0,
            gcn: Gcn(0),
            is_splittable: false,
        })
    }

    /// What [`Node::split_checkpoints`] gave has been written and synced.
    pub fn checkpoints_synced(&self) {
        self.journal.writing_checkpoints.store(false, Ordering::Release);
        let waker = self.journal.open.lock().waker.take();
        wake(waker);
    }

    /// Says whether a group that was written is being synced now. Meanwhile [`Node::seal`] closes no small one, since each costs a
    /// sync. Whoever has one writer only need not say so.
    pub fn set_syncing(&self, syncing: bool) {
        let waker = {
            let mut open = self.journal.open.lock();
            open.syncing = syncing;
            open.waker_if_due()
        };
        wake(waker);
    }

    /// Whether a group should be written during the sync of the one before, because there is much of it. Otherwise `waker` is woken
    /// when that is so.
    pub fn wants_second_writer(&self, waker: &Waker) -> bool {
        let mut open = self.journal.open.lock();
        let wants = open.syncing && open.is_due();
        if !wants {
            open.second_writer = Some(waker.clone());
        }
        wants
    }

    /// The batch of a group has been written as number `gcn`.
    pub fn written(&self, sealed: &mut SealedGroup, gcn: Gcn) {
        sealed.gcn = gcn;
        let mut relocated = HashSet::default();
        for GroupMember {
            cell,
            generation: life,
            whole,
            replica_blocks: copied,
            has_whole_log,
            ..
        } in &mut sealed.queues
        {
            if *has_whole_log && self.refer_to_relocated(cell, *life, copied, gcn) {
                relocated.insert(cell.id);
            }
            if whole.is_empty() && copied.is_empty() {
                continue;
            }
            let mut queue = cell.queue.lock();
            match cell.replica.lock().as_mut() {
                None => whole.iter().for_each(|block| queue.note_logged_chunk(block, gcn.0)),
                Some(copy) if cell.journal.generation() == *life => {
                    copy.logged(&mut queue, std::mem::take(copied), gcn.0);
                }
                // It was replaced meanwhile.
                Some(_) => {}
            }
        }
        for done in &sealed.checkpoints {
            done.cell.queue.lock().checkpoint_stored(done.number, gcn.0);
            self.snapshot_stored(&done.cell, done.number);
        }
        self.replicas.group_written(sealed.number);
        if sealed.record_bytes > 0 {
            let ops = sealed.queues.iter().map(GroupMember::ops);
            let mut window = self.journal.window.lock();
            window.add(gcn, sealed.record_bytes, ops);
            window.supersede(relocated);
        }
    }

    /// A group is on disk, or nothing of it had to be: publishers get their confirms.
    pub fn synced(&self, sealed: SealedGroup, now: Timestamp) {
        let mut turn = Turn::new(now);
        for GroupMember { cell, last, ticket, .. } in sealed.queues {
            match ticket {
                None => {
                    self.with_queue(&cell, &mut turn, |queue, fx| queue.mark_durable(last, now, fx))
                }
                Some(ticket) => self.replica_written(&cell, ticket, &mut turn),
            }
        }
        self.note_synced(sealed.record_bytes, now);
        let window = self.journal.window.lock().bytes_max();
        for done in sealed.checkpoints {
            done.cell.retire_log(window);
        }
        self.finish(&mut turn);
    }
}
