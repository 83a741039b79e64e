//! Hands chunk reads to the store's reader and the results back to their queues.

use std::task::Waker;

use bytes::Bytes;
use leveret_engine::Timestamp;

use crate::node::Node;
use crate::state::{ChunkLoad, Turn};

impl Node {
    /// The next chunk to be read; `None` if there is none: then `waker` is woken when there is.
    pub fn next_load(&self, waker: &Waker) -> Option<ChunkLoad> {
        let mut inner = self.journal.loads.inner.lock();
        let next = inner.wanted.pop_front();
        if next.is_none() && !inner.wakers.iter().any(|known| known.will_wake(waker)) {
            inner.wakers.push(waker.clone());
        }
        next
    }

    /// A chunk has been read; `None` if its bytes are damaged or gone. Says whether its messages are in memory now or
    /// nobody wanted them any more; otherwise those that the queue still had are lost.
    pub fn loaded(&self, load: ChunkLoad, bytes: Option<&Bytes>, now: Timestamp) -> bool {
        if !load.is_wanted() {
            return true;
        }
        let key = load.key;
        let load =
            if load.is_unusable(bytes) { self.repair_replica(load, now) } else { Some(load) };
        let Some(ChunkLoad { cell, id, .. }) = load else {
            tracing::error!(chunk = %key, "a chunk is missing or cannot be decoded; an in-sync replica takes over");
            return true;
        };
        let mut turn = Turn::new(now);
        let sound =
            self.with_queue(&cell, &mut turn, |queue, fx| queue.chunk_loaded(id, bytes, now, fx));
        self.retry_gets(&cell, &mut turn);
        self.finish(&mut turn);
        sound
    }
}
