//! The messages whose copies reach their queues in steps, and that no connection holds: the node's
//! own, and those of connections that have closed.
//!
//! Each queue has its own copy of a message's properties, so all of them can exceed the memory. A
//! message waits here once, with the list of its queues. Its confirms are merely late, like those
//! of another node, so its source needs no knowledge of the steps.
//!
//! The recipients whose queues are unavailable are *set aside*, so that the steps skip them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leveret_engine::exchange::rules::PlannedCopy;
use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::{Block, ConfirmRun, QueueId};
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse, untracked_bytes};
use parking_lot::Mutex;

use super::connections::ConnectionHandle;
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

/// A closed connection with messages in the line.
pub(crate) struct ClosedPublisher {
    /// The copies are published in its name, so that they follow its earlier messages.
    pub(crate) handle: Arc<ConnectionHandle>,
    /// Counts the messages and their recipients.
    pub(crate) _charge: Charge,
}

/// A message that some of its queues still lack.
pub(crate) struct FanOut {
    pub(crate) block: Block,
    pub(crate) id: Option<SendId>,
    pub(crate) attempt: Attempt,
    /// `None` for a message of the node.
    pub(crate) publisher: Option<Arc<ClosedPublisher>>,
    pub(crate) recipients: VecDeque<Recipient>,
}

impl FanOut {
    /// Returns its memory, besides a body that has a charge of its own.
    pub(crate) fn bytes(&self) -> usize {
        Self::bytes_with(&self.block, self.recipients.capacity())
    }

    /// Returns the same for one with this message and room for `n_recipients`.
    pub(crate) fn bytes_with(block: &Block, n_recipients: usize) -> usize {
        untracked_bytes(block) + n_recipients * size_of::<Recipient>()
    }
}

/// The fan-outs that have not ended.
#[derive(Default)]
pub(crate) struct FanOutLine {
    /// No other lock is taken under this one.
    inner: Mutex<Inner>,
    /// The recipients of all of them, also of one that a step has taken.
    n_recipients: AtomicUsize,
    /// Those of them that are set aside.
    n_set_aside: AtomicUsize,
    pub(crate) armed: Armed,
}

#[derive(Default)]
struct Inner {
    /// Oldest first.
    waiting: VecDeque<FanOut>,
    /// How often each queue is among the recipients.
    by_queue: IdMap<QueueId, usize>,
    /// Oldest first. Each recipient is older than all that wait for the same queue.
    set_aside: Vec<(FanOut, Charge)>,
    set_aside_queues: BTreeSet<QueueId>,
    /// The sum of their charges.
    set_aside_bytes: usize,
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

    /// Sets aside the recipients of a taken fan-out whose queues are unavailable, or have earlier
    /// ones set aside.
    pub(crate) fn set_aside(
        &self,
        fan_out: &mut FanOut,
        is_unavailable: impl Fn(QueueId) -> bool,
        memory: &Arc<MemoryBudget>,
    ) {
        let mut queues = BTreeSet::new();
        for Recipient { cell, .. } in &fan_out.recipients {
            if self.has_set_aside(cell.id) || is_unavailable(cell.id) {
                queues.insert(cell.id);
            }
        }
        if queues.is_empty() {
            return;
        }
        let all = std::mem::take(&mut fan_out.recipients).into_iter();
        let (recipients, others): (VecDeque<_>, _) =
            all.partition(|to| queues.contains(&to.cell.id));
        fan_out.recipients = others;
        let block = fan_out.block.clone();
        let publisher = fan_out.publisher.clone();
        let part = FanOut { block, publisher, recipients, ..*fan_out };
        let bytes = part.bytes();
        let charge = memory.charge(MemoryUse::Unstored, bytes);
        let mut inner = self.inner.lock();
        self.n_set_aside.fetch_add(part.recipients.len(), Ordering::AcqRel);
        inner.set_aside_queues.extend(queues);
        inner.set_aside_bytes += bytes;
        inner.set_aside.push((part, charge));
    }

    /// Makes all that are set aside the oldest ones again. No step may be in progress.
    pub(crate) fn resume_set_aside(&self) {
        let mut inner = self.inner.lock();
        let mut charges = Vec::new();
        while let Some((fan_out, charge)) = inner.set_aside.pop() {
            inner.waiting.push_front(fan_out);
            charges.push(charge);
        }
        inner.set_aside_queues.clear();
        inner.set_aside_bytes = 0;
        self.n_set_aside.store(0, Ordering::Release);
        // A charge takes the budget's lock as it ends.
        drop(inner);
        drop(charges);
    }

    pub(crate) fn set_aside_bytes(&self) -> usize {
        self.inner.lock().set_aside_bytes
    }

    pub(crate) fn set_aside_queues(&self) -> Vec<QueueId> {
        self.inner.lock().set_aside_queues.iter().copied().collect()
    }

    /// Returns whether a copy for this queue is set aside. Further messages should not follow it.
    pub(crate) fn has_set_aside(&self, queue: QueueId) -> bool {
        self.n_set_aside.load(Ordering::Acquire) > 0
            && self.inner.lock().set_aside_queues.contains(&queue)
    }

    /// Returns whether a recipient waits for a step, rather than for its queue.
    pub(crate) fn is_busy(&self) -> bool {
        self.n_recipients() > self.n_set_aside.load(Ordering::Acquire)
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
