//! The chunks that queues wait for, and the `basic.get` calls that wait for those queues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_engine::queue::storage::checkpoint::{ChunkId, check_chunk};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{ChannelKey, QueueId};
use leveret_store::{ChunkKey, Gcn, Slot};
use parking_lot::Mutex;

use crate::state::connections::ConnectionHandle;
use crate::state::id_map::IdMap;
use crate::state::mailbox::Retry;
use crate::state::queues::QueueCell;

/// A chunk to be read.
pub struct ChunkLoad {
    /// Its name in the store.
    pub key: ChunkKey,
    pub(crate) cell: Arc<QueueCell>,
    pub(crate) id: ChunkId,
}

impl ChunkLoad {
    pub(crate) fn queue(&self) -> QueueId {
        self.cell.id
    }

    /// Whether a replicated queue needs the chunk and it is missing or cannot be decoded. Other replicas may still have it.
    pub(crate) fn is_unusable(&self, bytes: Option<&Bytes>) -> bool {
        self.cell.replica.is_present()
            && bytes.is_none_or(|bytes| check_chunk(bytes).is_err())
            && self.cell.queue.lock().awaits_chunk(self.id)
    }

    /// Whether it belongs to the copy that is here now.
    pub(crate) fn is_wanted(&self) -> bool {
        self.cell.journal.slot() == Some(self.key.slot)
    }
}

/// What has been asked for and not been handed out. Bounded by the read-ahead of the queues.
#[derive(Default)]
pub(crate) struct LoadQueue {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    wanted: VecDeque<ChunkLoad>,
    /// Damaged ones of which nothing could be agreed on.
    postponed: Vec<ChunkLoad>,
    wakers: Vec<Waker>,
    /// Calls of `basic.get` that wait for their queue to have its head in memory, or to be allowed to hand it out.
    gets: IdMap<QueueId, Vec<WaitingGet>>,
}

enum WaitingGet {
    /// Of a client of this node.
    Client { handle: Arc<ConnectionHandle>, channel: ChannelKey, no_ack: bool, asked_at: OpIndex },
    /// Of another node, with the number of its question.
    Peer { request: (NodeId, u64), asked_at: OpIndex },
}

impl LoadQueue {
    /// Notes a `basic.get` that found the head of its queue on disk. The caller holds the queue's lock.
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

    /// The same for another node.
    pub(crate) fn wait_for_node(
        &self,
        cell: &QueueCell,
        request: (NodeId, u64),
        asked_at: OpIndex,
    ) {
        let get = WaitingGet::Peer { request, asked_at };
        self.inner.lock().gets.entry(cell.id).or_default().push(get);
    }

    /// Forgets those of a node. It asks again; or it is another process by then, whose questions have the same numbers.
    pub(crate) fn forget_gets_of(&self, node: NodeId) {
        self.inner.lock().gets.retain(|_, gets| {
            gets.retain(
                |get| !matches!(get, WaitingGet::Peer { request, .. } if request.0 == node),
            );
            !gets.is_empty()
        });
    }

    /// Has the calls of `basic.get` tried again that waited for a queue; those of other nodes are given back.
    pub(crate) fn retry_gets(&self, cell: &Arc<QueueCell>) -> Vec<((NodeId, u64), OpIndex)> {
        let gets = self.inner.lock().gets.remove(&cell.id);
        let mut of_nodes = Vec::new();
        for get in gets.into_iter().flatten() {
            match get {
                WaitingGet::Client { handle, channel, no_ack, asked_at } => {
                    let (queue, asked_at) = (Arc::clone(cell), Some(asked_at));
                    handle.mailbox.retry(Retry::Get { queue, channel, no_ack, asked_at });
                }
                WaitingGet::Peer { request, asked_at } => of_nodes.push((request, asked_at)),
            }
        }
        of_nodes
    }

    /// Takes a chunk back that was not read.
    pub(crate) fn put_back(&self, load: ChunkLoad) {
        self.inner.lock().wanted.push_front(load);
    }

    /// Keeps a chunk until [`Self::retry_postponed`].
    pub(crate) fn postpone(&self, load: ChunkLoad) {
        self.inner.lock().postponed.push(load);
    }

    /// Asks for what was put off.
    pub(crate) fn retry_postponed(&self) {
        let put_off = std::mem::take(&mut self.inner.lock().postponed);
        for ChunkLoad { cell, id, .. } in put_off.into_iter().filter(ChunkLoad::is_wanted) {
            self.request(&cell, &mut vec![id]);
        }
    }

    /// Asks for chunks of a queue.
    pub(crate) fn request(&self, cell: &Arc<QueueCell>, ids: &mut Vec<ChunkId>) {
        let Some(slot) = cell.journal.slot() else { return ids.clear() };
        let wakers = {
            let mut inner = self.inner.lock();
            let load = |id| ChunkLoad { key: chunk_key(slot, id), cell: Arc::clone(cell), id };
            inner.wanted.extend(ids.drain(..).map(load));
            std::mem::take(&mut inner.wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Takes the next chunk to read. If there is none, `waker` is woken when there is.
    pub(crate) fn next(&self, waker: &Waker) -> Option<ChunkLoad> {
        let mut inner = self.inner.lock();
        let next = inner.wanted.pop_front();
        if next.is_none() && !inner.wakers.iter().any(|known| known.will_wake(waker)) {
            inner.wakers.push(waker.clone());
        }
        next
    }
}

/// A chunk as the store names it.
pub(crate) fn chunk_key(slot: Slot, id: ChunkId) -> ChunkKey {
    ChunkKey { slot, priority: id.first.level(), first_seq: id.first.index(), gcn: Gcn(id.gcn) }
}
