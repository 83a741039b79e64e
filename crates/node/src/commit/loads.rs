//! Hands chunk reads to the store's reader and the results back to their queues.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_engine::Timestamp;

use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::replication::ReplicaManager;
use crate::state::{ChunkLoad, NodeState, Turn};

/// Loads paged-out chunks back into their queues.
pub(crate) struct ChunkLoader {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    dispatcher: Arc<Dispatcher>,
}

impl ChunkLoader {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            dispatcher: Arc::clone(dispatcher),
        })
    }

    /// The next chunk to be read; `None` if there is none: then `waker` is woken when there is.
    pub(crate) fn next_load(&self, waker: &Waker) -> Option<ChunkLoad> {
        self.state.journal().loads().next(waker)
    }

    /// A chunk has been read; `None` if its bytes are damaged or gone. Says whether its messages are in memory now or
    /// nobody wanted them any more; otherwise those that the queue still had are lost.
    pub(crate) fn loaded(&self, load: ChunkLoad, bytes: Option<&Bytes>, now: Timestamp) -> bool {
        if !load.is_wanted() {
            return true;
        }
        let key = load.key;
        let load = if load.is_unusable(bytes) {
            self.replicas.repair().repair_replica(load, now)
        } else {
            Some(load)
        };
        let Some(ChunkLoad { cell, id, .. }) = load else {
            tracing::error!(chunk = %key, "a chunk is missing or cannot be decoded; an in-sync replica takes over");
            return true;
        };
        let mut turn = Turn::new(now);
        let sound = self
            .executor
            .with_queue(&cell, &mut turn, |queue, fx| queue.chunk_loaded(id, bytes, now, fx));
        self.executor.retry_gets(&cell, &mut turn);
        self.dispatcher.finish(&mut turn);
        sound
    }
}
