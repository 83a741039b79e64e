//! Computes the memory and disk alarms from resource readings. This module does no IO: a timer
//! takes the readings and passes the result to the node.

use crate::config::MemoryWatermark;
use crate::monitor::resources::Readings;
use leveret_config::Config;
use std::sync::Arc;

/// The number of bytes that a fast disk can write per millisecond.
const FILLED_PER_MS: u64 = 1_000_000;

/// The minimum interval between checks in milliseconds. With very many connections, a check takes
/// several.
const CHECK_INTERVAL_MIN_MS: u64 = 50;

/// The interval between checks during a memory alarm, in milliseconds. Most such alarms end as soon
/// as a burst is written to disk.
const MEMORY_ALARM_INTERVAL_MS: u64 = 100;

/// The alarm thresholds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Thresholds {
    /// Memory use in bytes above which the memory alarm is active. 0 means always.
    pub memory: u64,
    /// Free disk space in bytes below which the disk alarm is active.
    pub disk: u64,
}

impl Thresholds {
    /// Computes the thresholds from the configuration and the total memory in bytes.
    pub(crate) fn of(config: &Config, memory_total: Option<u64>) -> Self {
        let resources = &config.resources;
        let total = match resources.total_memory_available_override_value.0 {
            0 => memory_total,
            set => Some(set),
        };
        let memory = match (resources.vm_memory_high_watermark, total) {
            (MemoryWatermark::Bytes(bytes), _) => bytes,
            (share, Some(total)) => share.bytes(total),
            // The total is unknown. Prefer no alarm to a permanent one.
            (MemoryWatermark::Share(_), None) => u64::MAX,
        };
        Self { memory, disk: resources.disk_free_limit.0 }
    }

    /// Returns the delay until the next check in milliseconds: short enough that a fast disk cannot
    /// use up the space above its limit and that a memory alarm ends promptly, and at most
    /// `interval`.
    // rabbitmq: the disk monitor checks more often as free space shrinks
    #[must_use]
    pub fn next_check_ms(self, readings: &Readings, interval: u64) -> u64 {
        let room = readings.disk_free.and_then(|free| free.checked_sub(self.disk));
        let full_in = room.map_or(u64::MAX, |room| room / FILLED_PER_MS);
        let may_end = self.memory > 0 && readings.memory_used > self.memory;
        let due = if may_end { full_in.min(MEMORY_ALARM_INTERVAL_MS) } else { full_in };
        due.max(CHECK_INTERVAL_MIN_MS).min(interval)
    }
}

/// The state of the alarms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    /// Memory use is above the watermark.
    pub memory: bool,
    /// Free disk space is below its limit.
    pub disk: bool,
}

impl Alarms {
    /// Compares the readings with the thresholds.
    // rabbitmq: vm_memory_high_watermark, disk_free_limit
    #[must_use]
    pub fn of(readings: &Readings, thresholds: Thresholds) -> Self {
        Self {
            memory: readings.memory_used > thresholds.memory,
            disk: readings.disk_free.is_some_and(|free| free < thresholds.disk),
        }
    }

    /// Returns the reason to send to blocked clients, or `None` if no alarm is active.
    // rabbitmq: reason of connection.blocked
    #[must_use]
    pub fn reason(self) -> Option<Arc<str>> {
        let reason = match (self.memory, self.disk) {
            (false, false) => return None,
            (true, false) => "low on memory",
            (false, true) => "low on disk",
            (true, true) => "low on memory & low on disk",
        };
        Some(reason.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(memory_used: u64, disk_free: Option<u64>, config: &Config) -> Alarms {
        let readings = Readings { memory_used, disk_free, descriptors_used: 0 };
        Alarms::of(&readings, Thresholds::of(config, Some(1000)))
    }

    #[test]
    fn memory_alarm_triggers_above_the_watermark() {
        let mut config = Config::default();
        assert_eq!(of(600, None, &config), Alarms { memory: false, disk: false });
        assert_eq!(of(601, None, &config), Alarms { memory: true, disk: false });
        config.resources.vm_memory_high_watermark = MemoryWatermark::Bytes(50);
        assert!(of(51, None, &config).memory);
        config.resources.vm_memory_high_watermark = MemoryWatermark::Share(0.0);
        assert!(of(1, None, &config).memory, "0 always blocks publishers");
        config.resources.vm_memory_high_watermark = MemoryWatermark::Share(0.5);
        config.resources.total_memory_available_override_value.0 = 100;
        assert!(of(51, None, &config).memory);
    }

    #[test]
    fn disk_alarm_triggers_below_the_limit() {
        let config = Config::default();
        assert!(of(0, Some(49_999_999), &config).disk);
        assert!(!of(0, Some(50_000_000), &config).disk);
    }

    #[test]
    fn nearly_full_disk_is_checked_more_often() {
        let thresholds = Thresholds { memory: 0, disk: 50_000_000 };
        let next = |disk_free, interval| {
            let readings = Readings { memory_used: 0, disk_free, descriptors_used: 0 };
            thresholds.next_check_ms(&readings, interval)
        };
        assert_eq!(next(Some(10_000_000_000), 1000), 1000);
        assert_eq!(next(Some(250_000_000), 1000), 200);
        assert_eq!(next(Some(50_000_001), 1000), 50);
        assert_eq!(next(Some(50_000_001), 5), 5, "the configured interval is the maximum");
        assert_eq!(
            (next(Some(0), 1000), next(None, 1000)),
            (1000, 1000),
            "no threshold can be crossed"
        );
    }

    #[test]
    fn memory_alarm_that_can_end_is_checked_more_often() {
        let next = |memory_used, memory| {
            let readings = Readings { memory_used, disk_free: None, descriptors_used: 0 };
            Thresholds { memory, disk: 0 }.next_check_ms(&readings, 1000)
        };
        assert_eq!([next(500, 500), next(501, 500), next(501, 0)], [1000, 100, 1000]);
    }

    #[test]
    fn reason_names_the_low_resources() {
        let reason = |memory, disk| Alarms { memory, disk }.reason();
        assert_eq!(reason(false, false), None);
        assert_eq!(reason(true, false).as_deref(), Some("low on memory"));
        assert_eq!(reason(true, true).as_deref(), Some("low on memory & low on disk"));
    }

    #[test]
    fn unknown_total_memory_disables_the_alarm() {
        let thresholds = Thresholds::of(&Config::default(), None);
        assert_eq!(thresholds.memory, u64::MAX);
    }
}
