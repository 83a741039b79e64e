//! How much the memory that paging cannot free has grown while the process is above its watermark.
//!
//! The alarm stops publishers, but not the copies of messages that the node has accepted. Each copy
//! that is paged out leaves an entry in its queue's index, so a wide fan-out would go on to fill
//! the memory. Only the growth counts, because work that shrinks an index helps to end the alarm.

use std::sync::atomic::{AtomicUsize, Ordering};

use tracing::{info, warn};

/// The divisor of the memory budget that gives one share of growth.
const GROWTH_SHARE: usize = 8;

/// Whose work a pause stops. The value is the number of shares of growth beyond which it waits.
#[derive(Clone, Copy)]
pub(crate) enum Originator {
    /// The fan-outs, commits and replays of this node's clients.
    Client = 1,
    /// The messages that this node sends by itself, and the publishes from other nodes. They stop
    /// later, because they may be what empties the queues that a client has filled.
    Broker = 2,
}

/// What a memory check has found.
pub(crate) struct IndexReading {
    /// The size of all indexes.
    pub(crate) index_bytes: usize,
    /// The limit of the memory budget.
    pub(crate) budget_bytes: usize,
    pub(crate) is_above_watermark: bool,
}

/// Only the task that checks the memory changes it.
pub(crate) struct IndexGrowth {
    /// The least size since the last reading below the watermark.
    least_bytes: AtomicUsize,
    /// The growth since then in shares, rounded up.
    n_shares: AtomicUsize,
}

impl Default for IndexGrowth {
    fn default() -> Self {
        Self { least_bytes: AtomicUsize::new(usize::MAX), n_shares: AtomicUsize::new(0) }
    }
}

impl IndexGrowth {
    pub(crate) fn note_check(&self, reading: &IndexReading) {
        let mut least_bytes = reading.index_bytes;
        if reading.is_above_watermark {
            least_bytes = least_bytes.min(self.least_bytes.load(Ordering::Relaxed));
        }
        self.least_bytes.store(least_bytes, Ordering::Relaxed);
        let share_bytes = reading.budget_bytes.div_ceil(GROWTH_SHARE).max(1);
        let n_shares = (reading.index_bytes - least_bytes).div_ceil(share_bytes);
        let was_paused = self.pauses(Originator::Client);
        self.n_shares.store(n_shares, Ordering::Relaxed);
        match (was_paused, self.pauses(Originator::Client)) {
            (false, true) => {
                warn!(
                    "memory is above the watermark; fan-outs and large commits wait for consumers"
                )
            }
            (true, false) => info!("fan-outs and large commits continue"),
            _ => {}
        }
    }

    /// Returns whether work must wait until the queues are shorter.
    #[inline]
    pub(crate) fn pauses(&self, originator: Originator) -> bool {
        self.n_shares.load(Ordering::Relaxed) > originator as usize
    }

    /// Records a reading above the watermark.
    #[cfg(test)]
    pub(crate) fn note_above_watermark(&self, index_bytes: usize, budget_bytes: usize) {
        self.note_check(&IndexReading { index_bytes, budget_bytes, is_above_watermark: true });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 100 * GROWTH_SHARE;

    fn pauses_at(growth: &IndexGrowth, index_bytes: usize, is_above_watermark: bool) -> bool {
        growth.note_check(&IndexReading { index_bytes, budget_bytes: BUDGET, is_above_watermark });
        growth.pauses(Originator::Client)
    }

    #[test]
    fn only_growth_above_the_watermark_counts() {
        let growth = IndexGrowth::default();
        assert_eq!([0, 5000].map(|bytes| pauses_at(&growth, bytes, false)), [false; 2]);
        let readings = [5100, 5101, 5100, 3000, 3101];
        let expected = [false, true, false, false, true];
        assert_eq!(readings.map(|bytes| pauses_at(&growth, bytes, true)), expected);
        assert!(!pauses_at(&growth, 9000, false));
    }

    #[test]
    fn letters_stop_after_clients() {
        let growth = IndexGrowth::default();
        for (index_bytes, pauses) in [(0, [false; 2]), (200, [true, false]), (201, [true; 2])] {
            growth.note_above_watermark(index_bytes, BUDGET);
            let originators = [Originator::Client, Originator::Broker];
            assert_eq!(originators.map(|originator| growth.pauses(originator)), pauses);
        }
    }

    #[test]
    fn indexes_that_a_start_has_recovered_are_no_growth() {
        assert!(!pauses_at(&IndexGrowth::default(), 5000, true));
    }
}
