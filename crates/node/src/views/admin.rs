//! Queue operations for the management API: peek, purge, and cancelling a delayed message.

use std::sync::Arc;

use leveret_engine::view::AdminMessage;
use leveret_engine::{
    BrokerError, Budget, Delivery, QueueId, QueueKind, QueueMeta, ResourceName, Seq, Timestamp,
    with_returns,
};

use super::{QueueBrowser, led_queue};
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, Peers, Removal, Turn};
use crate::stats::Stats;

/// The maximum that one peek reads under the queue's lock; the caller repeats the call for more.
const PEEK_BUDGET: Budget = Budget { records: 256, bytes: 1 << 20 };

/// Performs the management API's operations on queues.
pub(crate) struct QueueAdmin {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    dispatcher: Arc<Dispatcher>,
    browser: QueueBrowser,
}

/// One page of peeked messages.
#[derive(Debug, Default)]
pub struct Peeked {
    /// The messages; they remain in the queue unchanged.
    pub messages: Vec<AdminMessage>,
    /// The number of messages in the queue that are ready or wait to be forwarded.
    pub ready: u64,
    /// The position to continue from, if there may be more. `messages` can be empty while a chunk
    /// is being loaded from disk.
    pub next: Option<Seq>,
}

/// Like [`Peeked`], with messages that share the queue's memory.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct PeekedPage {
    pub messages: Vec<Delivery>,
    pub ready: u64,
    pub next: Option<Seq>,
}

impl QueueAdmin {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        executor: &Arc<QueueExecutor>,
        dispatcher: &Arc<Dispatcher>,
        now: Timestamp,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            dispatcher: Arc::clone(dispatcher),
            browser: QueueBrowser::new(state, stats, executor, dispatcher, now),
        })
    }

    pub(crate) fn browser(&self) -> &QueueBrowser {
        &self.browser
    }

    /// Returns up to `n` ready messages of a queue that this node leads, starting at `from` or at
    /// the head.
    #[must_use]
    pub(crate) fn peek(
        &self,
        queue: QueueId,
        from: Option<Seq>,
        n: u32,
        now: Timestamp,
    ) -> PeekedPage {
        let Some(cell) = led_queue(&self.state, queue) else {
            return PeekedPage::default();
        };
        let mut turn = Turn::new(now);
        let mut found = Vec::new();
        let budget = Budget { records: n.min(PEEK_BUDGET.records), ..PEEK_BUDGET };
        let (next, ready) = self.executor.with_queue(&cell, &mut turn, |queue, fx| {
            (
                queue.log_mut().peek(from, budget, &mut found, fx),
                queue.counts().ready + queue.log().n_in_transfer(),
            )
        });
        self.dispatcher.finish(&mut turn);
        PeekedPage { messages: found, ready, next }
    }

    /// Removes the ready messages and delayed retries of a queue, and returns their number.
    ///
    /// # Errors
    /// If the queue does not exist, is a stream, or is in the middle of a failover.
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
        self.check_taken_over(&queue, Removal::Purge)?;
        let Some(cell) = self.state.queues().get(queue.id) else { return Ok(0) };
        let mut turn = Turn::new(now);
        let purged = self.executor.with_queue(&cell, &mut turn, |queue, fx| queue.purge(fx));
        self.dispatcher.finish(&mut turn);
        Ok(purged)
    }

    /// Refuses a queue that this node is still taking over, like one without a leader.
    pub(crate) fn check_taken_over(
        &self,
        queue: &QueueMeta,
        removal: Removal,
    ) -> Result<(), BrokerError> {
        if !self.state.is_taking_over(queue.id, removal) {
            return Ok(());
        }
        let node = self.peers.home_node(queue.id);
        Err(BrokerError::HomeNodeDown { queue: queue.resource(), node })
    }

    /// Removes a delayed message from its queue. Returns whether it was still waiting there.
    pub(crate) fn cancel_delayed(&self, queue: QueueId, id: u64, now: Timestamp) -> bool {
        let Some(cell) = led_queue(&self.state, queue) else {
            return false;
        };
        let mut turn = Turn::new(now);
        let cancelled = self
            .executor
            .with_queue(&cell, &mut turn, |queue, fx| queue.cancel_delayed(Seq(id), fx));
        self.dispatcher.finish(&mut turn);
        cancelled
    }

    /// Looks up a queue by name.
    ///
    /// # Errors
    /// If the queue does not exist.
    pub(crate) fn find_queue(
        &self,
        vhost: &str,
        name: &str,
    ) -> Result<Arc<QueueMeta>, BrokerError> {
        let found = self.state.topology().read().queue(vhost, name).cloned();
        found.ok_or_else(|| BrokerError::NotFound(ResourceName::queue(&Arc::from(vhost), name)))
    }
}

/// Converts a delivery to the form that `basic.get` would show. The caller fills in
/// `message_count`.
#[doc(hidden)]
#[must_use]
pub fn admin_message(found: &Delivery, keep_bytes: usize) -> AdminMessage {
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
