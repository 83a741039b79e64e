//! Queue operations for the management API: peek, purge, and cancelling a delayed message.

use std::sync::Arc;

use leveret_engine::view::AdminMessage;
use leveret_engine::{
    BrokerError, Budget, Delivery, QueueId, QueueKind, QueueMeta, ResourceName, Seq, Timestamp,
    with_returns,
};

use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, Peers, Turn};

/// What is looked at with the queue held, at most; more takes more calls.
const AT_ONCE: Budget = Budget { records: 256, bytes: 1 << 20 };

/// Performs the management API's operations on queues.
pub(crate) struct QueueAdmin {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    dispatcher: Arc<Dispatcher>,
}

/// Some messages of a queue.
#[derive(Debug, Default)]
pub struct Peeked {
    /// They are as they were.
    pub messages: Vec<AdminMessage>,
    /// How many are ready in the queue.
    pub ready: u64,
    /// Where to look on, if there may be more. Nothing may have come yet: what is on disk is being read.
    pub next: Option<Seq>,
}

impl QueueAdmin {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            dispatcher: Arc::clone(dispatcher),
        })
    }

    /// Looks at ready messages of a queue that this node leads, at most `n`, from a position on or from the first.
    #[must_use]
    pub(crate) fn peek(
        &self,
        queue: QueueId,
        from: Option<Seq>,
        (n, keep_bytes): (u32, usize),
        now: Timestamp,
    ) -> Peeked {
        let Some(cell) = self.state.queues().get(queue).filter(|_| self.peers.leads(queue)) else {
            return Peeked::default();
        };
        let mut turn = Turn::new(now);
        let mut found = Vec::new();
        let budget = Budget { records: n.min(AT_ONCE.records), ..AT_ONCE };
        let (next, ready) = self.executor.with_queue(&cell, &mut turn, |queue, fx| {
            (queue.peek(from, budget, &mut found, fx), queue.counts().ready)
        });
        self.dispatcher.finish(&mut turn);
        let messages = found.iter().map(|message| admin_message(message, keep_bytes)).collect();
        Peeked { messages, ready, next }
    }

    /// Removes what is ready in a queue, and says how much that was.
    ///
    /// # Errors
    /// When there is no such queue, or it is a stream.
    pub(crate) fn purge_queue(
        &self,
        vhost: &str,
        name: &str,
        now: Timestamp,
    ) -> Result<u64, BrokerError> {
        let queue = self.find_queue(vhost, name)?;
        if queue.kind == QueueKind::Stream {
            let text = format!("queue.purge not supported by stream queues {}", queue.resource());
            return Err(BrokerError::NotImplemented(text.into()));
        }
        let Some(cell) = self.state.queues().get(queue.id) else { return Ok(0) };
        let mut turn = Turn::new(now);
        let purged = self.executor.with_queue(&cell, &mut turn, |queue, fx| queue.purge(fx));
        self.dispatcher.finish(&mut turn);
        Ok(purged)
    }

    /// Takes a delayed message out of its queue; `false` if it does not wait there any more.
    pub(crate) fn cancel_delayed(&self, queue: QueueId, id: u64, now: Timestamp) -> bool {
        let Some(cell) = self.state.queues().get(queue).filter(|_| self.peers.leads(queue)) else {
            return false;
        };
        let mut turn = Turn::new(now);
        let cancelled = self
            .executor
            .with_queue(&cell, &mut turn, |queue, fx| queue.cancel_delayed(Seq(id), fx));
        self.dispatcher.finish(&mut turn);
        cancelled
    }

    /// A queue by its name.
    ///
    /// # Errors
    /// When there is none.
    pub(crate) fn find_queue(
        &self,
        vhost: &str,
        name: &str,
    ) -> Result<Arc<QueueMeta>, BrokerError> {
        let found = self.state.topology().read().queue(vhost, name).cloned();
        found.ok_or_else(|| BrokerError::NotFound(ResourceName::queue(&Arc::from(vhost), name)))
    }
}

/// A message as `basic.get` would show it; how many are behind it, whoever puts them together knows.
pub(crate) fn admin_message(found: &Delivery, keep_bytes: usize) -> AdminMessage {
    let record = found.block.record(found.first);
    let body = record.body().bytes();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    AdminMessage {
        redelivered: found.redelivered || record.redelivered(),
        exchange: text(record.exchange()),
        routing_key: text(record.routing_key()),
        message_count: 0,
        properties: with_returns(record.properties(), found.returns).into_owned(),
        body: body.get(..keep_bytes).unwrap_or(body).to_vec(),
        body_bytes: body.len() as u64,
    }
}
