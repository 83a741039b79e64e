//! The chunks that queues wait for, and the `basic.get` calls that wait for those queues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::ids::NodeId;
use leveret_engine::queue::storage::checkpoint::ChunkId;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{ChannelKey, QueueId, Seq};
use leveret_frontend::memory::Reservation;
use leveret_store::{ChunkKey, Gcn, Slot};
use parking_lot::Mutex;

use super::{Generation, Scope};
use crate::state::connections::ConnectionHandle;
use crate::state::ids::IdMap;
use crate::state::mailbox::Retry;
use crate::state::queues::QueueCell;

/// A request to read a paged-out chunk from the store.
pub struct ChunkLoad {
    /// The chunk's key in the store.
    pub key: ChunkKey,
    pub(crate) cell: Arc<QueueCell>,
    pub(crate) id: ChunkId,
    generation: Generation,
    /// The memory for a large chunk, until it has been read.
    pub(crate) reservation: Option<Reservation>,
}

impl ChunkLoad {
    /// Drains `ids` and returns the reads for them. A queue without a slot has no chunks.
    pub(super) fn all_of<'a>(
        cell: &'a Arc<QueueCell>,
        ids: &'a mut Vec<ChunkId>,
    ) -> impl Iterator<Item = Self> + 'a {
        let generation = cell.journal.generation();
        let slot = cell.journal.slot();
        let load = move |id| {
            let key = chunk_key(slot?, id);
            Some(Self { key, cell: Arc::clone(cell), id, generation, reservation: None })
        };
        ids.drain(..).filter_map(load)
    }

    pub(crate) fn queue(&self) -> QueueId {
        self.cell.id
    }

    /// Returns whether the queue that requested the chunk has not been rebuilt or discarded since.
    pub(crate) fn is_wanted(&self) -> bool {
        self.cell.journal.is_current(self.generation, Scope::Queue)
    }
}

/// The chunk reads that wait for the store's reader. The queues' read-ahead bounds their number.
#[derive(Default)]
pub(crate) struct LoadQueue {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    wanted: VecDeque<ChunkLoad>,
    wakers: Vec<Waker>,
    /// The bytes of small chunks that may be read before the next memory check, if bounded.
    allowance: Option<usize>,
    /// `basic.get` calls that wait until the queue's head is in memory and may be delivered.
    gets: IdMap<QueueId, Vec<WaitingGet>>,
}

enum WaitingGet {
    /// A call by a local client.
    Client { handle: Arc<ConnectionHandle>, channel: ChannelKey, no_ack: bool, asked_at: OpIndex },
    /// A call forwarded by a peer, identified by the node and its request id.
    Peer { request: (NodeId, u64), asked_at: OpIndex },
}

impl LoadQueue {
    /// Parks a local client's `basic.get`. The caller holds the queue's lock.
    pub(crate) fn wait_for_client(
        &self,
        cell: &QueueCell,
        handle: &Arc<ConnectionHandle>,
        (channel, no_ack): (ChannelKey, bool),
        asked_at: OpIndex,
    ) {
        let get = WaitingGet::Client { handle: Arc::clone(handle), channel, no_ack, asked_at };
        self.inner.lock().gets.entry(cell.id).or_default().push(get);
    }

    /// Parks a peer's `basic.get`. The caller holds the queue's lock.
    pub(crate) fn wait_for_node(
        &self,
        cell: &QueueCell,
        request: (NodeId, u64),
        asked_at: OpIndex,
    ) {
        let get = WaitingGet::Peer { request, asked_at };
        self.inner.lock().gets.entry(cell.id).or_default().push(get);
    }

    /// Forgets a peer's parked calls. The peer resends them, or has restarted and reuses the
    /// request ids.
    pub(crate) fn forget_gets_of(&self, node: NodeId) {
        self.inner.lock().gets.retain(|_, gets| {
            gets.retain(
                |get| !matches!(get, WaitingGet::Peer { request, .. } if request.0 == node),
            );
            !gets.is_empty()
        });
    }

    /// Retries a queue's parked calls through their mailboxes. Returns those of peers, which the
    /// caller must retry.
    pub(crate) fn retry_gets(&self, cell: &Arc<QueueCell>) -> Vec<((NodeId, u64), OpIndex)> {
        let gets = self.inner.lock().gets.remove(&cell.id);
        let mut from_peers = Vec::new();
        for get in gets.into_iter().flatten() {
            match get {
                WaitingGet::Client { handle, channel, no_ack, asked_at } => {
                    let asked_at = Some(asked_at);
                    handle.mailbox.retry(Retry::Get {
                        queue: Arc::clone(cell),
                        channel,
                        no_ack,
                        asked_at,
                    });
                }
                WaitingGet::Peer { request, asked_at } => from_peers.push((request, asked_at)),
            }
        }
        from_peers
    }

    /// Returns a chunk that was not read to the front of the queue.
    pub(crate) fn put_back(&self, load: ChunkLoad) {
        self.inner.lock().wanted.push_front(load);
    }

    /// Requests chunks of a queue and wakes the readers.
    pub(crate) fn request(&self, cell: &Arc<QueueCell>, ids: &mut Vec<ChunkId>) {
        self.push(ChunkLoad::all_of(cell, ids));
    }

    /// Adds reads and wakes the readers.
    pub(super) fn push(&self, loads: impl Iterator<Item = ChunkLoad>) {
        let wakers = {
            let mut inner = self.inner.lock();
            inner.wanted.extend(loads);
            std::mem::take(&mut inner.wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Sets the bytes of small chunks after which reads wait for the next call.
    pub(crate) fn set_allowance(&self, bytes: usize) {
        let was_spent = self.inner.lock().allowance.replace(bytes) == Some(0);
        if was_spent {
            self.push(std::iter::empty());
        }
    }

    /// Counts a small chunk that has been read.
    pub(crate) fn spend_allowance(&self, bytes: usize) {
        if let Some(allowance) = &mut self.inner.lock().allowance {
            *allowance = allowance.saturating_sub(bytes);
        }
    }

    /// Takes the next chunk to read. If there is none, `waker` is woken when there is.
    pub(crate) fn next(&self, waker: &Waker) -> Option<ChunkLoad> {
        let mut inner = self.inner.lock();
        let next = if inner.allowance == Some(0) { None } else { inner.wanted.pop_front() };
        if next.is_none() && !inner.wakers.iter().any(|known| known.will_wake(waker)) {
            inner.wakers.push(waker.clone());
        }
        next
    }
}

/// Converts the engine's chunk id to the store's key.
pub(crate) fn chunk_key(slot: Slot, id: ChunkId) -> ChunkKey {
    ChunkKey { slot, priority: id.first.level(), first_seq: id.first.index(), gcn: Gcn(id.gcn) }
}

/// Converts the store's key to the engine's chunk id.
pub(crate) fn chunk_id(key: ChunkKey) -> ChunkId {
    ChunkId { first: Seq::new(key.priority, key.first_seq), gcn: key.gcn.0 }
}
