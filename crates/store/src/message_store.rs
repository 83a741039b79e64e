//! The contract of the message store. Implementations must pass `testing::conformance`; callers may
//! rely only on the guarantees documented here.

use bytes::Bytes;

use crate::{
    Batch, BodyId, ChunkIndex, ChunkKey, Gcn, ReadError, Slot, StoreError, StoreId, StoreStats,
};

/// A synchronous message store: every call does its work on the caller's thread.
///
/// **Atomic and ordered.** A batch takes effect entirely or not at all. After a crash the store
/// holds a prefix of the written batches.
///
/// **Durable.** That prefix includes every group commit up to the last number that
/// [`sync`](Self::sync) returned. Later ones may or may not survive.
///
/// **Visible.** Reads see a batch as soon as [`write`](Self::write) returns, before it is durable.
///
/// **Numbered.** Group commit numbers increase by one. A number that was durable is never reused
/// for other content, even after a crash, restore or repair.
///
/// **Checked.** Every record, chunk, checkpoint and body has a checksum that is verified on each
/// read. Corrupt bytes are never returned.
///
/// **Fail-stop.** After a write or sync fails, all later ones return [`StoreError::Stopped`]. The
/// process should exit and recover from the disk at the next start.
///
/// Any number of threads may call the store. Writes are serialised; a sync and any number of reads
/// may run concurrently with them.
pub trait MessageStore: Send + Sync {
    /// Returns the id of this store.
    fn id(&self) -> StoreId;

    /// Allocates a slot that this store has never returned before, even before a crash. Writes to
    /// the disk once per [`crate::SLOT_STEP`] calls.
    ///
    /// # Errors
    /// The same as [`write`](Self::write).
    fn allocate_slot(&self) -> Result<Slot, StoreError>;

    /// Writes a batch and returns its group commit number. An empty batch is skipped and returns
    /// the previous number.
    ///
    /// # Errors
    /// `Misuse` if the batch breaks the contract of [`Batch`]; nothing is written and the store
    /// stays usable. Disk errors stop the store; see *Fail-stop* above.
    fn write(&self, batch: Batch) -> Result<Gcn, StoreError>;

    /// Fsyncs all earlier writes and returns the last durable group commit. The call is cheap if
    /// nothing is unsynced. Call it once more when the store is idle, to fsync the durable marker,
    /// which otherwise lags by up to [`crate::MARKER_EVERY`].
    ///
    /// # Errors
    /// Disk errors, which stop the store; see *Fail-stop* above.
    fn sync(&self) -> Result<Gcn, StoreError>;

    /// Reads the data of a chunk.
    ///
    /// # Errors
    /// `Damaged` and `Missing` concern only this chunk.
    fn read_chunk(&self, key: &ChunkKey) -> Result<Bytes, ReadError>;

    /// Reads the content of a record. Returns `None` if the record is retired, empty or was never
    /// written.
    ///
    /// # Errors
    /// `Damaged` concerns the whole log: a store with a corrupt record does not open.
    fn read_record(&self, gcn: Gcn) -> Result<Option<Bytes>, ReadError>;

    /// Reads a shared body.
    ///
    /// # Errors
    /// `Damaged` and `Missing` concern only this body.
    fn read_body(&self, id: &BodyId) -> Result<Bytes, ReadError>;

    /// Visits the newest checkpoint of every slot, in slot order, holding one in memory at a time.
    ///
    /// # Errors
    /// `Damaged` if a checkpoint is corrupt; the store then needs a repair.
    fn checkpoints(&self, each: &mut dyn FnMut(Slot, &[u8])) -> Result<(), StoreError>;

    /// Visits the index entries of a slot's chunks by descending priority, then position, then
    /// group commit. Does not read chunk data.
    ///
    /// # Errors
    /// `Damaged` if an index entry is corrupt; a repair rebuilds it from the chunk.
    fn chunk_indexes(
        &self,
        slot: Slot,
        each: &mut dyn FnMut(ChunkKey, ChunkIndex),
    ) -> Result<(), StoreError>;

    /// Visits all unretired, non-empty records, oldest first, holding one in memory at a time.
    ///
    /// # Errors
    /// `Damaged` if a record is corrupt; the store then needs a repair.
    fn records(&self, each: &mut dyn FnMut(Gcn, &[u8])) -> Result<(), StoreError>;

    /// Visits the bodies that a slot refers to.
    ///
    /// # Errors
    /// Disk errors.
    fn body_refs(&self, slot: Slot, each: &mut dyn FnMut(BodyId)) -> Result<(), StoreError>;

    /// Returns the store's statistics. Takes a few microseconds, but may wait for a write in
    /// progress.
    fn figures(&self) -> StoreStats;
}
