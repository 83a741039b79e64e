//! The entry points for reading chunks, and for those that turn out to be damaged.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_engine::{QueueMeta, Timestamp};
use leveret_store::{ChunkKey, Gcn, ReadError};

use super::Node;
use crate::commit::SealedGroup;
use crate::replication::Scrub;
use crate::state::ChunkLoad;

impl Node {
    /// Returns the next chunk to read. If there is none, `waker` is woken when there is.
    pub fn next_load(&self, waker: &Waker) -> Option<ChunkLoad> {
        self.commit.loader().next_load(waker)
    }

    /// Passes the result of reading a chunk to its queue. After a failure the node reads it again
    /// or fetches its messages from other replicas, and logs and counts those that are lost.
    #[doc(hidden)]
    pub fn finish_load(&self, load: &ChunkLoad, read: Result<Bytes, ReadError>, now: Timestamp) {
        self.commit.loader().finish_load(load, read, now);
    }

    /// Passes a chunk to its queue; `bytes` is `None` if it is corrupt or missing. Returns `false`
    /// if the queue has no other replica, and messages that it still had are lost.
    pub fn loaded(&self, load: ChunkLoad, bytes: Option<&Bytes>, now: Timestamp) -> bool {
        self.commit.loader().loaded(&load, bytes, now)
    }

    /// Returns the queue that a chunk is read for, unless it has been deleted.
    pub fn queue_of_load(&self, load: &ChunkLoad) -> Option<Arc<QueueMeta>> {
        self.state.queue_meta(load.queue())
    }

    /// Reports a chunk with a wrong checksum, so that its messages are fetched from other replicas.
    /// Returns the load if there are none: its messages are lost, which the caller reports to
    /// [`Node::loaded`].
    pub fn repair_replica(&self, load: ChunkLoad, now: Timestamp) -> Option<ChunkLoad> {
        if !self.replicas.repair().has_other_replicas(&load.cell) {
            return Some(load);
        }
        self.loaded(load, None, now);
        None
    }

    /// Has chunks read and, if that fails, repaired. The store has found them to be damaged.
    #[doc(hidden)]
    pub fn check_chunks(&self, keys: &[ChunkKey]) {
        self.commit.loader().check_chunks(keys);
    }

    /// Like [`Node::written`], for a batch whose `damaged` chunks lack their data. They are written
    /// again from memory.
    #[doc(hidden)]
    pub fn written_with_damage(
        &self,
        sealed: &mut SealedGroup,
        gcn: Gcn,
        damaged: &[ChunkKey],
        now: Timestamp,
    ) {
        self.commit.loader().replace_unwritten(damaged, || self.written(sealed, gcn), now);
    }

    /// Begins a pass that checks the stored chunks of this node's replicas.
    #[doc(hidden)]
    pub fn scrub(&self) -> Scrub {
        self.replicas.scrub()
    }
}
