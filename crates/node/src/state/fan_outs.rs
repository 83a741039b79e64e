//! The node's own messages whose copies reach their queues in steps.
//!
//! Each queue has its own copy of a message's properties, so all of them can exceed the memory. A
//! message waits here once, with the list of its queues. Its confirms are merely late, like those
//! of another node, so its source needs no knowledge of the steps.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_engine::exchange::rules::PlannedCopy;
use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::{Block, ConfirmRun, QueueId};
use parking_lot::Mutex;

use super::ids::IdMap;
use super::queues::QueueCell;
use super::timers::Armed;

/// One publish of a message to a queue. The rules of a topic can ask for several to one queue.
pub(crate) struct Recipient {
    pub(crate) cell: Arc<QueueCell>,
    pub(crate) confirm: Option<ConfirmRun>,
    /// The number of earlier publishes to this queue.
    pub(crate) number: u64,
    /// What the queue gets in place of the message.
    pub(crate) copy: Option<Box<PlannedCopy>>,
}

/// A message that some of its queues still lack.
pub(crate) struct FanOut {
    pub(crate) block: Block,
    pub(crate) id: Option<SendId>,
    pub(crate) attempt: Attempt,
    pub(crate) recipients: VecDeque<Recipient>,
}

/// The fan-outs that have not ended.
#[derive(Default)]
pub(crate) struct FanOutLine {
    /// No other lock is taken under this one.
    inner: Mutex<Inner>,
    /// The recipients of all of them, also of one that a step has taken.
    n_recipients: AtomicUsize,
    pub(crate) armed: Armed,
}

#[derive(Default)]
struct Inner {
    /// Oldest first.
    waiting: VecDeque<FanOut>,
    /// How often each queue is among the recipients.
    by_queue: IdMap<QueueId, usize>,
}

impl FanOutLine {
    pub(crate) fn push(&self, fan_out: FanOut) {
        let mut inner = self.inner.lock();
        for Recipient { cell, .. } in &fan_out.recipients {
            *inner.by_queue.entry(cell.id).or_default() += 1;
        }
        self.n_recipients.fetch_add(fan_out.recipients.len(), Ordering::AcqRel);
        inner.waiting.push_back(fan_out);
    }

    /// Takes the oldest one, which the caller must pass to [`Self::put_back`].
    pub(crate) fn take(&self) -> Option<FanOut> {
        self.inner.lock().waiting.pop_front()
    }

    /// Removes the first `n_served` recipients of a fan-out. With any left, it is the oldest again.
    pub(crate) fn put_back(&self, mut fan_out: FanOut, n_served: usize) {
        let mut inner = self.inner.lock();
        for Recipient { cell, .. } in fan_out.recipients.drain(..n_served) {
            let Some(n) = inner.by_queue.get_mut(&cell.id) else { unreachable!("it is counted") };
            *n -= 1;
            if *n == 0 {
                inner.by_queue.remove(&cell.id);
            }
        }
        self.n_recipients.fetch_sub(n_served, Ordering::AcqRel);
        if !fan_out.recipients.is_empty() {
            inner.waiting.push_front(fan_out);
        }
    }

    /// Returns whether a copy for this queue waits, which a later message must not overtake.
    pub(crate) fn has_copy_for(&self, queue: QueueId) -> bool {
        !self.is_empty() && self.inner.lock().by_queue.contains_key(&queue)
    }

    pub(crate) fn n_recipients(&self) -> usize {
        self.n_recipients.load(Ordering::Acquire)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.n_recipients() == 0
    }
}
