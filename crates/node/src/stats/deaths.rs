//! Counts the messages that died in this node's queues, and the dead letters that their targets
//! confirmed.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_engine::settings::{DeadLetterStrategy, QueueKind};
use leveret_engine::{DeathCount, DeathReason};

/// One counter for each combination of queue type, reason and dead-letter strategy.
pub(crate) struct DeathCounters(Vec<(DeathCount, AtomicU64)>);

impl Default for DeathCounters {
    fn default() -> Self {
        let most = DeadLetterStrategy::AtMostOnce;
        let least = DeadLetterStrategy::AtLeastOnce;
        let mut cases = Vec::new();
        for kind in [QueueKind::Classic, QueueKind::Quorum] {
            for reason in DeathReason::ALL {
                for strategy in [None, Some(most), Some(least)] {
                    cases.push(DeathCount { kind, reason: Some(reason), strategy, n: 0 });
                }
            }
            cases.push(DeathCount { kind, reason: None, strategy: Some(least), n: 0 });
        }
        // In a stream, only the messages of a group die.
        let kind = QueueKind::Stream;
        for reason in [DeathReason::Rejected, DeathReason::DeliveryLimit] {
            for strategy in [None, Some(least)] {
                cases.push(DeathCount { kind, reason: Some(reason), strategy, n: 0 });
            }
        }
        cases.push(DeathCount { kind, reason: None, strategy: Some(least), n: 0 });
        Self(cases.into_iter().map(|case| (case, AtomicU64::new(0))).collect())
    }
}

impl DeathCounters {
    pub(crate) fn add(&self, deaths: DeathCount) {
        let case = DeathCount { n: 0, ..deaths };
        if let Some((_, n)) = self.0.iter().find(|(own, _)| *own == case) {
            n.fetch_add(deaths.n, Ordering::Relaxed);
        }
    }

    /// Returns all counters.
    pub(crate) fn all(&self) -> Vec<DeathCount> {
        let read = |(case, n): &(DeathCount, AtomicU64)| DeathCount {
            n: n.load(Ordering::Relaxed),
            ..*case
        };
        self.0.iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_of_stream_groups_have_counters() {
        let counters = DeathCounters::default();
        let strategy = Some(DeadLetterStrategy::AtLeastOnce);
        for reason in [Some(DeathReason::Rejected), Some(DeathReason::DeliveryLimit), None] {
            let count = DeathCount { kind: QueueKind::Stream, reason, strategy, n: 2 };
            counters.add(count);
            assert!(counters.all().contains(&count));
        }
    }
}
