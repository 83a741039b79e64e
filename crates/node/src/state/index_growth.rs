//! How much the memory that paging cannot free has grown during a memory alarm.
//!
//! The alarm stops publishers, but not the copies of messages that the node has accepted. Each copy
//! that is paged out leaves an entry in its queue's index, so a wide fan-out would go on to fill
//! the memory. Only the growth counts, because work that shrinks an index helps to end the alarm.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tracing::{info, warn};

/// The divisor of the memory budget that gives the growth at which copies wait.
const GROWTH_SHARE: usize = 8;

pub(crate) struct IndexGrowth {
    has_alarm: AtomicBool,
    /// The least size since the alarm began. Only the memory check changes this and the next.
    least_bytes: AtomicUsize,
    is_excessive: AtomicBool,
}

impl Default for IndexGrowth {
    fn default() -> Self {
        Self {
            has_alarm: AtomicBool::new(false),
            least_bytes: AtomicUsize::new(usize::MAX),
            is_excessive: AtomicBool::new(false),
        }
    }
}

impl IndexGrowth {
    /// Records whether this node has a memory alarm.
    pub(crate) fn set_alarm(&self, has_alarm: bool) {
        self.has_alarm.store(has_alarm, Ordering::Relaxed);
    }

    /// Records the size of all indexes, and the limit of the memory budget.
    pub(crate) fn note_check(&self, index_bytes: usize, budget_bytes: usize) {
        let mut least_bytes = index_bytes;
        if self.has_alarm.load(Ordering::Relaxed) {
            least_bytes = least_bytes.min(self.least_bytes.load(Ordering::Relaxed));
        }
        self.least_bytes.store(least_bytes, Ordering::Relaxed);
        let is_excessive = index_bytes - least_bytes > budget_bytes / GROWTH_SHARE;
        match (self.is_excessive.swap(is_excessive, Ordering::Relaxed), is_excessive) {
            (false, true) => warn!("memory alarm: fan-outs and large commits wait for consumers"),
            (true, false) => info!("fan-outs and large commits continue"),
            _ => {}
        }
    }

    /// Returns whether copies must wait until consumers have shortened the queues.
    #[inline]
    pub(crate) fn is_excessive(&self) -> bool {
        self.is_excessive.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 100 * GROWTH_SHARE;

    fn is_excessive_at(growth: &IndexGrowth, index_bytes: usize) -> bool {
        growth.note_check(index_bytes, BUDGET);
        growth.is_excessive()
    }

    #[test]
    fn only_growth_during_an_alarm_counts() {
        let growth = IndexGrowth::default();
        assert_eq!([0, 5000].map(|bytes| is_excessive_at(&growth, bytes)), [false; 2]);
        growth.set_alarm(true);
        let readings = [5100, 5101, 5100, 3000, 3101];
        let expected = [false, true, false, false, true];
        assert_eq!(readings.map(|bytes| is_excessive_at(&growth, bytes)), expected);
        growth.set_alarm(false);
        assert!(!is_excessive_at(&growth, 9000));
    }

    #[test]
    fn indexes_that_a_start_has_recovered_are_no_growth() {
        let growth = IndexGrowth::default();
        growth.set_alarm(true);
        assert!(!is_excessive_at(&growth, 5000));
    }
}
