//! From the open group to a batch for the store, and back to the publishers once it is on disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use foldhash::HashSet;
use leveret_cluster::ids::Position;
use leveret_cluster::replication::WriteTicket;
use leveret_engine::Timestamp;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, WrittenBodies, encode_ops_to};
use leveret_engine::queue::storage::ops::{LoggedOp, OpIndex};
use leveret_store::{Batch, Gcn, Slot, StoreError};

use super::relocate::Relocation;
use super::retire::{Ops, WrittenCheckpoint};
use super::{
    ClosedGroup, Content, Entry, HOLD_WAIT, Journal, JournalState, OpenGroup, ReplicaWrite, copies,
};
use crate::effects::Turn;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::QueueCell;

/// A group that is closed, on its way to the disk.
pub struct SealedGroup {
    /// What is to be written. Empty if the disk need not hear of anything in the group.
    pub batch: Batch,
    /// The queues in the group.
    queues: Vec<GroupMember>,
    /// Which group it is.
    number: u64,
    /// Checkpoints in the batch.
    checkpoints: Vec<WrittenCheckpoint>,
    /// Slots that are to be read out before it is written.
    pub(super) quarantined: IdMap<Slot, Arc<QueueCell>>,
    record_bytes: u64,
    gcn: Gcn,
    /// Whether the ops may be written before the rest.
    is_splittable: bool,
}

/// Bytes of chunks from which a group is divided: what less takes is little beside a sync.
const SPLIT_BYTES: usize = 1024 * 1024;

/// The slots that go with a group, and those of them that are read out first.
struct DroppedSlots {
    dropped: Vec<Slot>,
    quarantined: IdMap<Slot, Arc<QueueCell>>,
}

/// A queue in a group.
pub(super) struct GroupMember {
    pub(super) cell: Arc<QueueCell>,
    /// Which life of its place it is in.
    pub(super) generation: u64,
    /// The last of its ops.
    pub(super) last: OpIndex,
    /// What was written that is no op.
    pub(super) notes: u64,
    /// Of what a copy keeps.
    pub(super) ticket: Option<WriteTicket>,
    /// The blocks that the record has as chunks.
    whole: Vec<LoggedChunk>,
    /// The same of a copy, with the entries that they are in.
    replica_blocks: Vec<(Position, LoggedChunk)>,
    relocation: Relocation,
    /// Whether the group repeats the queue's whole replication log.
    has_whole_log: bool,
}

impl GroupMember {
    fn ops(&self) -> Ops {
        let (cell, notes) = (Arc::clone(&self.cell), self.notes);
        Ops {
            cell,
            generation: self.generation,
            last: self.last,
            notes,
            relocation: self.relocation,
        }
    }
}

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
        super::wake(waker);
    }

    /// Says whether a group that was written is being synced now. Meanwhile [`Node::seal`] closes no small one, since each costs a
    /// sync. Whoever has one writer only need not say so.
    pub fn set_syncing(&self, syncing: bool) {
        let waker = {
            let mut open = self.journal.open.lock();
            open.syncing = syncing;
            open.waker_if_due()
        };
        super::wake(waker);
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

impl SealedGroup {
    fn add(
        &mut self,
        entry: Entry,
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<(), StoreError> {
        let Entry { cell, n_discarded: given_up, content, producers } = entry;
        if cell.journal.n_discarded.load(Ordering::Relaxed) != given_up {
            return Ok(());
        }
        let (mut copied, mut relocation, mut has_whole_log) =
            (Vec::new(), Relocation::Impossible, false);
        let (last, ticket, whole) = match content {
            Content::Ops(ops) => {
                let last = ops.last().map(|logged| logged.index).unwrap_or_default();
                let is_gone = cell.journal.is_deleted();
                if !is_gone && !producers.0.is_empty() {
                    super::producers::encode(&mut self.batch, &cell, &producers, slot)?;
                }
                let whole =
                    if is_gone { Vec::new() } else { self.encode(&cell, &ops, bodies, slot)? };
                (last, None, whole)
            }
            Content::Replica { writes, last, ticket } => {
                if cell.journal.is_deleted() {
                    return Ok(());
                }
                relocation = Relocation::of(writes.iter().filter_map(ReplicaWrite::as_log));
                has_whole_log = writes.iter().any(|write| matches!(write, ReplicaWrite::Relocated));
                copied = copies::encode(&mut self.batch, &cell, writes, slot)?;
                (last, Some(ticket), Vec::new())
            }
        };
        let alone = whole.iter().filter(|block| block.bodies.is_none());
        let chunks = alone.chain(copied.iter().map(|(_, block)| block));
        self.batch.record_parts.extend(chunks.map(|block| block.bytes.clone()));
        let (life, notes) = (cell.journal.generation(), cell.journal.notes());
        self.queues.push(GroupMember {
            cell,
            generation: life,
            last,
            notes,
            ticket,
            whole,
            replica_blocks: copied,
            relocation,
            has_whole_log,
        });
        Ok(())
    }

    /// Appends to the record: slot, length, ops. Says which blocks are chunks there.
    fn encode(
        &mut self,
        cell: &Arc<QueueCell>,
        ops: &[LoggedOp],
        bodies: &mut WrittenBodies,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Vec<LoggedChunk>, StoreError> {
        let record = &mut self.batch.record;
        let start = record.len();
        record.extend_from_slice(&[0; ENTRY_HEAD]);
        let whole = encode_ops_to(record, bodies, ops);
        let len = record.len() - start - ENTRY_HEAD;
        if len == 0 {
            record.truncate(start);
            return Ok(whole);
        }
        let own = slot_of(&mut self.batch, cell, slot)?;
        end_entry(&mut self.batch.record, start, own);
        Ok(whole)
    }
}

/// The slot of a queue. A queue without one gets it in this batch, with a checkpoint that names the queue.
pub(super) fn slot_of(
    batch: &mut Batch,
    cell: &QueueCell,
    allocate: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if let Some(own) = cell.journal.slot() {
        return Ok(own);
    }
    let own = allocate()?;
    cell.journal.set_slot(own);
    batch.checkpoints.push((own, super::recovery::head(cell.id)));
    Ok(own)
}

/// Fills in the head of the entry that began at `start` and is complete.
pub(super) fn end_entry(record: &mut [u8], start: usize, slot: Slot) {
    let len = record.len() - start - ENTRY_HEAD;
    if let Some(head) = record.get_mut(start..start + ENTRY_HEAD) {
        head[..8].copy_from_slice(&slot.0.to_le_bytes());
        head[8..].copy_from_slice(&(len as u32).to_le_bytes());
    }
}

/// Bytes before the ops of a queue in a record: its slot and their length.
pub(super) const ENTRY_HEAD: usize = 12;

/// The first byte of an entry that is a copy's; ops begin with their version, which is lower.
pub(super) const REPLICA_ENTRY: u8 = 0xc0;

impl Journal {
    /// Whether there is something to seal; otherwise `waker` is left.
    fn is_sealable(&self, waker: &Waker) -> bool {
        let mut open = self.open.lock();
        let any = open.is_due()
            || (!self.is_writing_checkpoints() && (!open.dropped.is_empty() || self.wants_group()));
        if !any && self.has_task_request() {
            // For something else than a group.
            waker.wake_by_ref();
        } else if !any && !open.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            open.waker = Some(waker.clone());
        }
        any
    }

    /// Whether checkpoints are being written beside the groups.
    fn is_writing_checkpoints(&self) -> bool {
        self.writing_checkpoints.load(Ordering::Acquire)
    }

    /// Takes the oldest group, and the slots that are to be dropped with it. The open one is taken once nothing is on its way from
    /// queue to queue: that is a matter of the microseconds in which another thread puts dead letters into their queues.
    fn close(&self) -> (ClosedGroup, DroppedSlots) {
        let mut open = self.open.lock();
        let is_held = |open: &mut OpenGroup| open.full.is_empty() && open.holds > 0;
        if self.released.wait_while_for(&mut open, is_held, HOLD_WAIT).timed_out() {
            self.closing.store(true, Ordering::Relaxed);
            self.released.wait_while(&mut open, is_held);
            self.closing.store(false, Ordering::Relaxed);
            self.closed.notify_all();
        }
        let closed = open.full.pop_front().unwrap_or_else(|| open.close());
        self.waiting_bytes.fetch_sub(closed.bytes, Ordering::Relaxed);
        if !self.is_behind() {
            for publisher in open.throttled.drain(..) {
                publisher.mailbox.resume_reading();
            }
        }
        // After the checkpoints that may be on their way.
        let dropped = if self.is_writing_checkpoints() {
            Vec::new()
        } else {
            std::mem::take(&mut open.dropped)
        };
        (closed, DroppedSlots { dropped, quarantined: std::mem::take(&mut open.quarantined) })
    }

    /// Whether a queue has ops in a later group than the one that is sealed next.
    pub(super) fn has_later_ops(&self, place: &JournalState) -> bool {
        let open = self.open.lock();
        let next = open.full.front().map_or(open.number, |full| full.number);
        place.group.load(Ordering::Relaxed) > next + 1
    }
}
