//! The deadlines of a node (message TTL, `x-expires`, delayed messages, the lease, periodic
//! work), and one waker for the task that watches them.
//!
//! *Invariant:* each [`Timer`] has at most one entry. An earlier deadline replaces the entry, and a
//! deleted queue has none, so the table is bounded by the number of queues.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use foldhash::HashMap;
use leveret_cluster::bugs::Regression;
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

/// A deadline that is due on every clock. Raft entries carry the time of their proposer.
pub(crate) const AT_ONCE: Timestamp = Timestamp(1);

/// The owner of a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Timer {
    /// A queue and its replica.
    Queue(QueueId),
    /// The summaries of the drop log.
    DropLog,
    /// The repetition and review of resource alarms.
    Alarms,
    /// The confirms and fetches of deduplication exchanges that wait for peers.
    Dedup,
    /// The next round of grants for the letters that a disk alarm holds back.
    Letters,
    /// The end of the lease, which stops the deliveries of all replicated queues.
    Lease,
    /// The next step of the assignments that wait to be followed.
    Assignments,
    /// The next scan of the store for replicas that wait to be rebuilt.
    Rebuilds,
    /// The next attempts to repair damaged chunks.
    Repairs,
    /// The next step of merging or rechecking the transient topology.
    Transients,
    /// The next steps of the lookups that wait.
    Lookups,
    /// The next expiry of a lock whose consumer has ended.
    Locks,
    /// The next copies of the messages that fan out in steps.
    FanOuts,
    /// The next renewal of the queues whose declares wait.
    Declares,
    /// The next steps of the deleted queues that have dead letters left.
    ClosedQueues,
    /// The next step of the replays of recent histories.
    Replays,
}

/// The owner's cache of its deadline, which lets [`Timers::arm`] skip the lock.
pub(crate) struct Armed(AtomicU64);

impl Default for Armed {
    fn default() -> Self {
        Self(AtomicU64::new(u64::MAX))
    }
}

impl Armed {
    /// Records that the timer has fired. Call it before computing the owner's next deadline.
    pub(crate) fn reset(&self) {
        self.0.store(u64::MAX, Ordering::Relaxed);
    }
}

/// All pending deadlines.
#[derive(Default)]
pub(crate) struct Timers {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    by_time: BTreeSet<(u64, Timer)>,
    by_timer: HashMap<Timer, u64>,
    waker: Option<Waker>,
}

impl Timers {
    /// Makes `timer` fire no later than `deadline`. An earlier deadline stays: firing early is
    /// harmless, and a deadline that moves later (the usual case) costs one atomic load.
    #[inline]
    pub(crate) fn arm(&self, timer: Timer, armed: &Armed, deadline: Option<Timestamp>) {
        if let Some(Timestamp(at)) = deadline
            && at < armed.0.load(Ordering::Relaxed)
        {
            self.advance(timer, armed, at);
        }
    }

    fn advance(&self, timer: Timer, armed: &Armed, at: u64) {
        let waker = {
            let mut inner = self.inner.lock();
            if armed.0.load(Ordering::Relaxed) <= at {
                return;
            }
            if Regression::TimersMultiply.is_planted() {
                inner.by_timer.remove(&timer);
            }
            let at = inner.remove(timer).map_or(at, |before| before.min(at));
            armed.0.store(at, Ordering::Relaxed);
            let earliest = inner.by_time.first().is_none_or(|(first, _)| at < *first);
            inner.by_time.insert((at, timer));
            inner.by_timer.insert(timer, at);
            debug_assert!(
                inner.by_time.len() == inner.by_timer.len()
                    || Regression::TimersMultiply.is_planted(),
                "one entry per timer"
            );
            if earliest { inner.waker.take() } else { None }
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Removes the timer of a deleted owner and keeps it from being armed again.
    pub(crate) fn retire(&self, timer: Timer, armed: &Armed) {
        let mut inner = self.inner.lock();
        inner.remove(timer);
        armed.0.store(0, Ordering::Relaxed);
    }

    /// Returns the earliest deadline. `waker` is woken when it moves earlier.
    pub(crate) fn next(&self, waker: &Waker) -> Option<Timestamp> {
        let mut inner = self.inner.lock();
        inner.waker = Some(waker.clone());
        inner.by_time.first().map(|(at, _)| Timestamp(*at))
    }

    /// Returns the number of pending deadlines.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.inner.lock().by_time.len()
    }

    /// Removes and returns the timers that are due.
    pub(crate) fn due(&self, now: Timestamp) -> Vec<Timer> {
        let mut inner = self.inner.lock();
        let mut due = Vec::new();
        while let Some((at, timer)) = inner.by_time.first().copied()
            && at <= now.0
        {
            inner.by_time.pop_first();
            inner.by_timer.remove(&timer);
            due.push(timer);
        }
        due
    }
}

impl Inner {
    fn remove(&mut self, timer: Timer) -> Option<u64> {
        let at = self.by_timer.remove(&timer)?;
        self.by_time.remove(&(at, timer));
        Some(at)
    }
}
