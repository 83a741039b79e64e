//! Decides how much memory all recent histories of a node may take. Paging cannot free it, and an
//! eviction loses messages, so a passing shortage must not cause one.

use leveret_engine::Timestamp;

/// How long the memory alarm must last until it counts as permanent, in milliseconds. Publishers
/// are blocked meanwhile, and the queues are paged out.
const LASTING_MS: u64 = 10_000;

/// The percentage of an idle node's room up to which histories are no cause of an alarm. The rest
/// suffices for the store's buffers.
const HARMLESS_PERCENT: u64 = 60;

/// The divisor of the watermark that gives what stays free once histories have caused an alarm.
const RESERVE_SHARE: u64 = 8;

/// The sizes at one memory check, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct HistoryReading {
    pub(crate) histories: u64,
    /// The whole process, as the memory alarm measures it.
    pub(crate) resident: u64,
    pub(crate) watermark: u64,
    /// A replay is a passing load, and would keep the evicted messages in memory.
    pub(crate) is_replaying: bool,
}

/// The limit of the histories: the most that has ever fitted below the watermark, because larger
/// ones would keep the alarm on even in an idle node. Only a lasting alarm lowers it.
#[derive(Default)]
pub(super) struct HistoryLimit {
    bytes: u64,
    /// The resident bytes of the first reading.
    idle: Option<u64>,
    blamed_since: Option<Timestamp>,
    has_caused_alarm: bool,
}

impl HistoryLimit {
    /// Takes a reading, and returns the limit in bytes.
    pub(super) fn review(&mut self, reading: HistoryReading, now: Timestamp) -> u64 {
        let HistoryReading { histories, resident, watermark, is_replaying } = reading;
        let idle = *self.idle.get_or_insert(resident);
        let harmless = watermark.saturating_sub(idle).saturating_mul(HARMLESS_PERCENT) / 100;
        let excess = resident.saturating_sub(watermark);
        let is_blamed = histories > harmless && (1..histories).contains(&excess);
        if !is_blamed {
            self.blamed_since = None;
        } else if now.since(*self.blamed_since.get_or_insert(now)) >= LASTING_MS && !is_replaying {
            self.bytes = 0;
            self.blamed_since = None;
            self.has_caused_alarm = true;
        }
        let reserve = if self.has_caused_alarm { watermark / RESERVE_SHARE } else { 0 };
        let fitting = histories.saturating_add(watermark - reserve).saturating_sub(resident);
        // A body in several histories counts in each, so what has fitted once may not fit again.
        let kept = self.bytes.min(histories.saturating_add(watermark));
        self.bytes = kept.max(fitting).max(harmless);
        self.bytes
    }

    /// Returns whether there is an alarm that there would not be without large histories.
    pub(super) fn are_blamed(&self) -> bool {
        self.blamed_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limits after these readings of (second, histories, resident), in an idle node of
    /// 40 with a watermark of 160.
    fn limits<const N: usize>(readings: [(u64, u64, u64); N]) -> [u64; N] {
        let mut limit = HistoryLimit::default();
        let mut review = |(second, histories, resident): (u64, u64, u64)| {
            let reading =
                HistoryReading { histories, resident, watermark: 160, is_replaying: false };
            limit.review(reading, Timestamp(second * 1000))
        };
        review((0, 0, 40));
        readings.map(review)
    }

    #[test]
    fn passing_alarms_evict_nothing() {
        let readings = [(1, 90, 200), (10, 90, 170), (11, 90, 160), (12, 90, 170), (20, 90, 170)];
        assert_eq!(limits(readings), [120; 5]);
    }

    #[test]
    fn lasting_alarm_with_another_cause_evicts_nothing() {
        assert_eq!(limits([(1, 80, 250), (99, 80, 250)]), [120; 2]);
        assert_eq!(limits([(1, 64, 170), (99, 64, 170)]), [120; 2]);
    }

    #[test]
    fn lasting_alarm_lowers_the_limit_until_memory_is_free_again() {
        let readings = [(1, 110, 170), (11, 110, 170), (12, 70, 130), (13, 70, 110)];
        assert_eq!(limits(readings), [120, 80, 80, 100]);
    }

    #[test]
    fn shared_bodies_raise_the_limit_while_they_are_kept() {
        assert_eq!(limits([(1, 120, 80), (2, 180, 100), (3, 0, 40)]), [200, 240, 160]);
    }
}
