//! How much the memory that paging cannot free has grown during a memory alarm.
//!
//! The alarm stops publishers, but not the copies of messages that the node has accepted. Each copy
//! that is paged out leaves an entry in its queue's index, so a wide fan-out would go on to fill
//! the memory. Only the growth counts, because work that shrinks an index helps to end the alarm.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tracing::{info, warn};

/// The divisor of the memory budget that gives the growth at which the work of clients waits.
const GROWTH_SHARE: usize = 8;

/// The same for the messages that the node sends itself. They stop later, because they may be what
/// empties the queues that a client has filled.
const OWN_GROWTH_SHARE: usize = 4;

pub(crate) struct IndexGrowth {
    has_alarm: AtomicBool,
    /// The least size since the alarm began. Only the memory check changes this and the next two.
    least_bytes: AtomicUsize,
    stops_clients: AtomicBool,
    stops_all: AtomicBool,
}

impl Default for IndexGrowth {
    fn default() -> Self {
        Self {
            has_alarm: AtomicBool::new(false),
            least_bytes: AtomicUsize::new(usize::MAX),
            stops_clients: AtomicBool::new(false),
            stops_all: AtomicBool::new(false),
        }
    }
}

impl IndexGrowth {
    /// Records whether this node has a memory alarm.
    pub(crate) fn set_alarm(&self, has_alarm: bool) {
        self.has_alarm.store(has_alarm, Ordering::Relaxed);
    }

    #[inline]
    fn has_alarm(&self) -> bool {
        self.has_alarm.load(Ordering::Relaxed)
    }

    /// Records the size of all indexes, and the limit of the memory budget.
    pub(crate) fn note_check(&self, index_bytes: usize, budget_bytes: usize) {
        let mut least_bytes = index_bytes;
        if self.has_alarm() {
            least_bytes = least_bytes.min(self.least_bytes.load(Ordering::Relaxed));
        }
        self.least_bytes.store(least_bytes, Ordering::Relaxed);
        let growth = index_bytes - least_bytes;
        self.stops_all.store(growth > budget_bytes / OWN_GROWTH_SHARE, Ordering::Relaxed);
        let stops_clients = growth > budget_bytes / GROWTH_SHARE;
        match (self.stops_clients.swap(stops_clients, Ordering::Relaxed), stops_clients) {
            (false, true) => {
                warn!("memory alarm: fan-outs and large commits wait for consumers or a purge")
            }
            (true, false) => info!("fan-outs and large commits continue"),
            _ => {}
        }
    }

    /// Returns whether the fan-outs and commits of clients must wait until the queues are shorter.
    #[inline]
    pub(crate) fn stops_clients(&self) -> bool {
        self.has_alarm() && self.stops_clients.load(Ordering::Relaxed)
    }

    /// Returns whether the node's own fan-outs, and the publishes of other nodes, must wait too.
    #[inline]
    pub(crate) fn stops_all(&self) -> bool {
        self.has_alarm() && self.stops_all.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 100 * GROWTH_SHARE;

    fn stops_at(growth: &IndexGrowth, index_bytes: usize) -> bool {
        growth.note_check(index_bytes, BUDGET);
        growth.stops_clients()
    }

    #[test]
    fn only_growth_during_an_alarm_counts() {
        let growth = IndexGrowth::default();
        assert_eq!([0, 5000].map(|bytes| stops_at(&growth, bytes)), [false; 2]);
        growth.set_alarm(true);
        let readings = [5100, 5101, 5100, 3000, 3101];
        let expected = [false, true, false, false, true];
        assert_eq!(readings.map(|bytes| stops_at(&growth, bytes)), expected);
        growth.set_alarm(false);
        assert!(!growth.stops_clients(), "the publishers are unblocked before the next check");
        assert!(!stops_at(&growth, 9000));
    }

    #[test]
    fn letters_stop_after_clients() {
        let growth = IndexGrowth::default();
        growth.set_alarm(true);
        for (index_bytes, stops) in [(0, [false; 2]), (200, [true, false]), (201, [true; 2])] {
            growth.note_check(index_bytes, BUDGET);
            assert_eq!([growth.stops_clients(), growth.stops_all()], stops);
        }
    }

    #[test]
    fn indexes_that_a_start_has_recovered_are_no_growth() {
        let growth = IndexGrowth::default();
        growth.set_alarm(true);
        assert!(!stops_at(&growth, 5000));
    }
}
