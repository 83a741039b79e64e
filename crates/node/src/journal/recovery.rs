//! Queues from what the store holds of them, before the first client comes.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::replication::stored::{FoundCopy, Head, Kept, read_kept};
use leveret_cluster::replication::{Entry, Ticket};
use leveret_engine::queue::checkpoint::{ChunkId, ChunkMeta};
use leveret_engine::queue::ops::OpIndex;
use leveret_engine::queue::ops::encode::{ReadRecord, WholeBlock, decode_ops_of};
use leveret_engine::queue::recovery::Recovery;
use leveret_engine::{QueueId, Seq, SeqRange, Timestamp};
use leveret_store::{ChunkIndex, ChunkKey, Gcn, MessageStore, Slot, StoreError};

use super::CopyWrite;
use super::copies::is_note;
use super::retire::Ops;
use super::seal::{COPY, ENTRY_HEAD};
use crate::effects::Scope;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::{QueueCell, kept};
use crate::replicas::ops_of;

/// What stands before a queue's state in its checkpoint: a version and the queue.
const HEAD: usize = 9;
const VERSION: u8 = 1;
/// The queue has other copies: what its log needs comes before its state.
const VERSION_COPY: u8 = 2;
/// A copy that is on its way here; after a crash it is sent again.
const VERSION_INCOMING: u8 = 3;

/// The start of a checkpoint: whose it is.
pub(super) fn head(queue: QueueId) -> Vec<u8> {
    head_of(VERSION, queue)
}

/// The start of the checkpoint of a copy.
pub(super) fn copy_head(queue: QueueId, copy: &Head) -> Vec<u8> {
    let mut head = head_of(VERSION_COPY, queue);
    copy.write(&mut head);
    head
}

/// All there is of the checkpoint of a copy that is on its way.
pub(super) fn incoming_head() -> Vec<u8> {
    head_of(VERSION_INCOMING, QueueId(0))
}

fn head_of(version: u8, queue: QueueId) -> Vec<u8> {
    let mut head = Vec::with_capacity(HEAD);
    head.push(version);
    head.extend_from_slice(&queue.0.to_le_bytes());
    head
}

/// Whose a checkpoint is, its copy if there are others, and the state.
fn read_head(bytes: &[u8]) -> Option<(QueueId, Option<Head>, &[u8])> {
    let (head, state) = bytes.split_first_chunk::<HEAD>()?;
    let (version, id) = head.split_first()?;
    let id = QueueId(u64::from_le_bytes(*id.first_chunk()?));
    match *version {
        VERSION => Some((id, None, state)),
        VERSION_COPY => {
            let (copy, state) = Head::read(state).ok()?;
            Some((id, Some(copy), state))
        }
        _ => None,
    }
}

/// What was delivered before of the messages in queues that are kept. Queues that are not named have none such.
pub type Delivered = Vec<(QueueId, Vec<SeqRange>)>;

/// What a recovery found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Queues with something on disk.
    pub queues: usize,
    /// Messages in them.
    pub messages: u64,
    /// Group commits that were replayed.
    pub records: u64,
    /// Queues on disk that no longer exist: what is left of them goes.
    pub forgotten: usize,
    /// Checkpoints and ops that could not be read although their checksums are right: another version wrote them,
    /// or there is a defect. Messages may come back that were done.
    pub unreadable: Vec<String>,
}

/// Why a recovery did not come to its end.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record has a form that this version does not know.
    #[error("group commit {gcn} cannot be read by this version of leveret: {what}")]
    Record {
        /// Which.
        gcn: Gcn,
        /// What is wrong with it.
        what: String,
    },
}

/// A queue as the store has it.
pub(crate) struct FoundQueue {
    pub(crate) cell: Arc<QueueCell>,
    recovery: Recovery,
    copy: Option<FoundCopy>,
    /// All entries that the records have of the log so far. If that ends, the checkpoint may be of a later time, know nothing
    /// of it, and need it all the same.
    entries: BTreeMap<OpIndex, Entry>,
    /// The op at which its copy began.
    began: OpIndex,
    /// What records have as chunks of it, and which.
    logged: Vec<(WholeBlock, Gcn)>,
}

/// A copy as the store has it, and the op up to which its queue has been made again.
pub(crate) type CopyUpto = Option<(FoundCopy, OpIndex)>;

impl FoundQueue {
    /// What makes the queue again. Of a copy only what is known to be committed is in that, what its checkpoint includes; if
    /// this node is `alone`, all of its log.
    pub(crate) fn finish(mut self, alone: bool) -> (Recovery, CopyUpto) {
        let Some(copy) = self.copy.take() else { return (self.recovery, None) };
        if alone {
            self.replay_log(&copy, OpIndex(u64::MAX));
            return (self.recovery, None);
        }
        let applied = self.recovery.included().max(copy.base().index).max(self.began);
        self.replay_log(&copy, applied);
        (self.recovery, Some((copy, applied)))
    }

    fn replay_log(&mut self, copy: &FoundCopy, upto: OpIndex) {
        for (index, entry) in copy.entries().take_while(|(index, _)| *index <= upto) {
            self.replay_entry(index, entry);
        }
    }

    fn replay_entry(&mut self, index: OpIndex, entry: &Entry) {
        self.recovery.saw(index);
        for (index, op) in ops_of(entry) {
            self.recovery.replay(index, op);
        }
    }

    fn take(&mut self, kept: Kept) {
        match &kept {
            Kept::Begins { .. } => self.entries.clear(),
            Kept::Append { first, entries } => {
                self.entries.extend((first.0..).map(OpIndex).zip(entries.iter().cloned()))
            }
            Kept::Truncate { first } => _ = self.entries.split_off(first),
            Kept::Life(_) | Kept::Ends => {}
        }
        match kept {
            Kept::Begins { life, base } if self.copy.is_none() => {
                self.began = base.index;
                self.copy = Some(FoundCopy::beginning(life, base));
            }
            Kept::Ends => {
                self.copy = None;
                for (index, entry) in std::mem::take(&mut self.entries) {
                    self.replay_entry(index, &entry);
                }
            }
            kept => {
                if let Some(copy) = &mut self.copy {
                    copy.take(kept);
                }
            }
        }
    }

    /// Takes in an entry of a record, whose bytes begin `at` that place; says up to which op it goes.
    fn replay(
        &mut self,
        record: &mut ReadRecord<'_>,
        at: usize,
        bytes: &[u8],
    ) -> Result<OpIndex, String> {
        let mut last = OpIndex::default();
        let Some(kept) = bytes.strip_prefix(&[COPY]) else {
            for op in decode_ops_of(record, at..at + bytes.len()) {
                let (index, op) = op.map_err(|error| error.to_string())?;
                last = index;
                self.recovery.replay(index, op);
            }
            return Ok(last);
        };
        for kept in read_kept(kept).map_err(|error| error.to_string())? {
            if let Kept::Append { first, entries } = &kept {
                last = last.max(OpIndex(first.0 + entries.len() as u64 - 1));
            }
            if is_note(&kept) {
                self.cell.place.count_note();
            }
            self.take(kept);
        }
        Ok(last)
    }
}

/// The queues that a store has.
#[derive(Default)]
pub(crate) struct Stock {
    pub(crate) queues: IdMap<Slot, FoundQueue>,
    /// Slots of queues that are not there any more.
    dropped: Vec<Slot>,
    unreadable: Vec<String>,
}

/// Reads what a store has of the queues that `find` knows. Each record is told, with what it has of them.
pub(crate) fn take_stock(
    store: &dyn MessageStore,
    find: &dyn Fn(Slot, QueueId) -> Option<Arc<QueueCell>>,
    each_record: &mut dyn FnMut(Gcn, u64, Vec<Ops>),
) -> Result<Stock, RecoveryError> {
    let mut stock = Stock::default();
    store.checkpoints(&mut |slot, bytes| {
        let found =
            read_head(bytes).and_then(|(id, copy, state)| Some((find(slot, id)?, copy, state)));
        let Some((cell, copy, state)) = found else { return stock.dropped.push(slot) };
        let mut recovery = Recovery::default();
        if !state.is_empty()
            && let Err(error) = recovery.checkpoint(state)
        {
            stock.unreadable.push(format!("the checkpoint of slot {slot}: {error}"));
        }
        if copy.is_some() {
            recovery.keep_transient();
        }
        let copy = copy.map(FoundCopy::with_head);
        let (entries, began, logged) = Default::default();
        stock.queues.insert(slot, FoundQueue { cell, recovery, copy, entries, began, logged });
    })?;
    for (slot, one) in &mut stock.queues {
        store.chunk_indexes(*slot, &mut |key, index| {
            let (id, meta) = chunk(key, index);
            one.recovery.chunk(id, &meta);
        })?;
    }
    let mut failed = None;
    store.records(&mut |gcn, record| match replay_record(gcn, record, &mut stock.queues) {
        Ok(queues) => each_record(gcn, record.len() as u64, queues),
        Err(what) => {
            failed.get_or_insert(RecoveryError::Record { gcn, what });
        }
    })?;
    failed.map_or(Ok(stock), Err)
}

impl Node {
    /// What was delivered before, for [`Node::recover`] after a start that follows. To be called when all clients were told to
    /// go and all is on disk. `None` if some still consume.
    #[must_use]
    pub fn delivered_before(&self) -> Option<Delivered> {
        let mut all = Delivered::new();
        for cell in self.queues.all().into_iter().filter(|cell| cell.keep.is_some()) {
            let ranges = cell.queue.lock().delivered_before()?;
            if !ranges.is_empty() {
                all.push((cell.id, ranges));
            }
        }
        Some(all)
    }

    /// Fills the queues of the topology with what `store` holds of them. To be called once, before anything else
    /// happens to the queues. Unless it is known what was `delivered` before, all is taken for that.
    ///
    /// # Errors
    /// When the store cannot be read, or is not of this version.
    pub fn recover(
        &self,
        store: &dyn MessageStore,
        delivered: Option<Delivered>,
        now: Timestamp,
    ) -> Result<Recovered, RecoveryError> {
        let mut delivered = delivered.map(IdMap::from_iter);
        let find = |slot, id| {
            let cell = self.queues.get(id).filter(|cell| cell.keep.is_some())?;
            cell.place.set_slot(slot);
            Some(cell)
        };
        let mut report = Recovered::default();
        let stock = take_stock(store, &find, &mut |gcn, bytes, queues| {
            report.records += 1;
            self.journal.window.lock().add(gcn, bytes, queues);
        })?;
        report.unreadable = stock.unreadable;
        report.forgotten = stock.dropped.len();
        self.journal.drop_slots(stock.dropped);
        report.queues = stock.queues.len();
        let mut scope = Scope::new(now);
        for found in stock.queues.into_values() {
            let of_queue =
                delivered.as_mut().map(|all| all.remove(&found.cell.id).unwrap_or_default());
            report.messages += self.come_back(found, of_queue, &mut scope);
        }
        // Only now: what has expired may be dead-lettered into any of the others.
        self.finish(&mut scope);
        self.restore_histories(store, now);
        self.learn_all(now);
        Ok(report)
    }

    /// Makes a queue again; says how many messages are in it.
    fn come_back(
        &self,
        mut found: FoundQueue,
        delivered: Option<Vec<SeqRange>>,
        scope: &mut Scope<'_>,
    ) -> u64 {
        let (cell, now) = (Arc::clone(&found.cell), scope.now);
        let was_copy = found.copy.is_some();
        let logged = std::mem::take(&mut found.logged);
        let (mut recovery, copy) = found.finish(self.membership().is_none());
        if let Some(copy) = copy {
            // Another node may have led the queue since, and delivered.
            return self.copy_found(&cell, recovery, copy, scope);
        }
        if let Some(delivered) = delivered {
            recovery.delivered(delivered);
        }
        let log = kept(cell.keep, recovery.next_op());
        if was_copy {
            let end = (OpIndex(recovery.next_op().0 - 1), Ticket::default());
            self.journal.keep(&cell, vec![CopyWrite::Kept(Kept::Ends)], end);
        }
        self.with_queue(&cell, scope, |queue, fx| {
            queue.recover(recovery, log, now, fx);
            if !was_copy {
                logged.iter().for_each(|(block, gcn)| queue.logged(block, gcn.0));
            }
            queue.counts().ready
        })
    }
}

/// Replays what a record has of each queue; says what that is.
fn replay_record(
    gcn: Gcn,
    record: &[u8],
    queues: &mut IdMap<Slot, FoundQueue>,
) -> Result<Vec<Ops>, String> {
    let (mut all, mut read, mut left) = (Vec::new(), ReadRecord::new(record), record);
    while !left.is_empty() {
        let (slot, ops, rest) = split_entry(left).ok_or("an entry is cut short")?;
        left = rest;
        // The queue was deleted since.
        let Some(found) = queues.get_mut(&slot) else { continue };
        let last = found.replay(&mut read, record.len() - rest.len() - ops.len(), ops);
        let last = last.map_err(|error| format!("slot {slot}: {error}"))?;
        found.logged.extend(read.take_whole().into_iter().map(|block| (block, gcn)));
        let place = &found.cell.place;
        let (life, notes) = (place.life(), place.notes());
        all.push(Ops { cell: Arc::clone(&found.cell), life, last, notes });
    }
    Ok(all)
}

/// The first entry of a record: slot, ops, and what comes after.
fn split_entry(record: &[u8]) -> Option<(Slot, &[u8], &[u8])> {
    let (head, rest) = record.split_first_chunk::<ENTRY_HEAD>()?;
    let slot = u64::from_le_bytes(*head.first_chunk()?);
    let len = u32::from_le_bytes(*head.last_chunk()?) as usize;
    let (ops, rest) = rest.split_at_checked(len)?;
    Some((Slot(slot), ops, rest))
}

/// A descriptor as the engine sees it.
fn chunk(key: ChunkKey, index: ChunkIndex) -> (ChunkId, ChunkMeta) {
    let id = ChunkId { first: Seq::new(key.priority, key.first_seq), gcn: key.gcn.0 };
    let ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags } = index;
    (id, ChunkMeta { n, end, bytes, min_expiry, first_at, flags })
}
