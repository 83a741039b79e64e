//! The node's own messages whose copies reach their queues in steps.
//!
//! Each queue has its own copy of a message's properties, so all of them can exceed the memory. A
//! message waits here once, with the list of its queues. Its confirms are merely late, like those
//! of another node, so its source needs no knowledge of the steps.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::{Block, ConfirmRun, QueueId};
use parking_lot::Mutex;

use super::queues::QueueCell;
use super::timers::Armed;

/// A queue that gets a message, with the confirm that it answers.
pub(crate) type Recipient = (Arc<QueueCell>, Option<ConfirmRun>);

/// All that a queue gets in place of a message, if the rules of a topic made copies for it.
pub(crate) type RuleCopies = BTreeMap<QueueId, Vec<Block>>;

/// A message that some of its queues still lack.
pub(crate) struct FanOut {
    pub(crate) block: Block,
    pub(crate) id: Option<SendId>,
    pub(crate) copies: RuleCopies,
    pub(crate) attempt: Attempt,
    pub(crate) recipients: VecDeque<Recipient>,
}

/// The fan-outs that have not ended.
#[derive(Default)]
pub(crate) struct FanOutLine {
    /// Oldest first. No other lock is taken under this one.
    waiting: Mutex<VecDeque<FanOut>>,
    /// Also counts those that a step has taken.
    n_open: AtomicUsize,
    pub(crate) armed: Armed,
}

impl FanOutLine {
    pub(crate) fn push(&self, fan_out: FanOut) {
        self.n_open.fetch_add(1, Ordering::AcqRel);
        self.waiting.lock().push_back(fan_out);
    }

    /// Takes the oldest one, which the caller must pass to [`Self::put_back`].
    pub(crate) fn take(&self) -> Option<FanOut> {
        self.waiting.lock().pop_front()
    }

    /// Ends a fan-out, or makes it the oldest again if it has recipients left.
    pub(crate) fn put_back(&self, fan_out: FanOut) {
        if fan_out.recipients.is_empty() {
            self.n_open.fetch_sub(1, Ordering::AcqRel);
        } else {
            self.waiting.lock().push_front(fan_out);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.n_open.load(Ordering::Acquire)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
