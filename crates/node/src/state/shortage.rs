//! Whether the queues hold much more memory than their limit, because paging cannot evict what they
//! keep for their consumers, or falls behind the reads.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use leveret_engine::Timestamp;

/// The memory checks for which a shortage outlasts its cause. Without them, all queues would read
/// ahead again as soon as paging has caught up.
const LASTING_CHECKS: u32 = 50;

/// The time in which a consumer must ask for its messages during a shortage, in milliseconds.
const REVIEW_INTERVAL_MS: u64 = 100;

/// The state of a shortage. Only the task that checks the memory changes it.
#[derive(Default)]
pub(crate) struct Shortage {
    /// The checks after which it ends.
    n_checks_left: AtomicU32,
    next_review: AtomicU64,
    /// Whether the reviews of the consumers may leave more for paging.
    expects_relief: AtomicBool,
}

impl Shortage {
    pub(crate) fn is_on(&self) -> bool {
        self.n_checks_left.load(Ordering::Relaxed) > 0
    }

    /// Records the result of a memory check.
    pub(crate) fn note_check(&self, is_short: bool) {
        let n_left = self.n_checks_left.load(Ordering::Relaxed).saturating_sub(1);
        self.n_checks_left.store(if is_short { LASTING_CHECKS } else { n_left }, Ordering::Relaxed);
        if !is_short {
            self.expects_relief.store(false, Ordering::Relaxed);
        }
    }

    /// Returns whether the last check found too much memory, and the consumers' review is due.
    pub(crate) fn is_review_due(&self, now: Timestamp) -> bool {
        self.n_checks_left.load(Ordering::Relaxed) == LASTING_CHECKS
            && now.0 >= self.next_review.load(Ordering::Relaxed)
    }

    pub(crate) fn note_review(&self, expects_relief: bool, now: Timestamp) {
        self.next_review.store(now.plus(REVIEW_INTERVAL_MS).0, Ordering::Relaxed);
        self.expects_relief.store(expects_relief, Ordering::Relaxed);
    }

    pub(crate) fn expects_relief(&self) -> bool {
        self.expects_relief.load(Ordering::Relaxed)
    }
}
