//! Derives the sizes of the broker's large buffers and its memory budget from the watermark and the
//! memory of the container or machine. This module does no IO.

use leveret_config::Config;
use std::time::Duration;

use crate::config::Resources;
use crate::monitor::alarms::Thresholds;
use leveret_frontend::memory::MemoryLimits;

const MIB: u64 = 1 << 20;

/// The usable memory from which all buffers have their full size.
const FULL_BYTES: u64 = 1024 * MIB;

/// The memory that an idle broker needs, which is not available for buffers.
const IDLE_BYTES: u64 = 32 * MIB;

/// No buffer shrinks below this fraction of its full size.
const SHRINK_MAX: u64 = 32;

/// The smallest write backlog. A smaller one would throttle publishers during every fsync.
const WRITE_BACKLOG_MIN: u64 = MIB;

/// The divisors of the usable memory that give the budget for messages on their way, on a
/// standalone broker and in a cluster, and the least such budget.
const TRANSIT_SHARE: u64 = 5;
const MEMBER_TRANSIT_SHARE: u64 = 12;
const TRANSIT_BYTES_MIN: u64 = 8 * MIB;

/// The divisor of the total memory that gives the largest message.
const LARGEST_MESSAGE_SHARE: u64 = 8;

/// The divisor that gives the size above which the members of a cluster take turns. Each holds the
/// messages of all: in its logs, and as they come from a peer or go to one.
const HUGE_MESSAGE_SHARE: u64 = 20;

/// The highest expected publish rate, in bytes per millisecond.
const PUBLISHED_PER_MS: u64 = 128 * MIB / 100;

/// The bounds of the interval between checks of the queues' memory, in milliseconds.
const CHECK_INTERVAL_MS: (u64, u64) = (20, 100);

/// The sizes of the broker's large buffers, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BufferSizes {
    /// The queued messages above which queues page out.
    pub(crate) messages: u64,
    /// The window of commit records, which recovery and replication logs hold in memory.
    pub(crate) window: u64,
    /// The unwritten ops above which publishers are throttled.
    pub(crate) write_backlog: u64,
    /// One RocksDB memtable of commit records or chunks.
    pub(crate) memtable: u64,
    /// RocksDB's block cache.
    pub(crate) cache: u64,
}

impl BufferSizes {
    /// Computes the budget. `memory_total` is the memory of the container or machine, if known.
    pub(crate) fn new(config: &Config, memory_total: Option<u64>) -> Self {
        let available = usable_memory(config, memory_total).min(FULL_BYTES);
        let spare = available.saturating_sub(IDLE_BYTES);
        let scale = |full: u64| (full * spare / (FULL_BYTES - IDLE_BYTES)).max(full / SHRINK_MAX);
        Self {
            messages: match config.resources.message_memory.0 {
                0 => scale(128 * MIB),
                explicit => explicit,
            },
            window: scale(64 * MIB),
            write_backlog: scale(8 * MIB).max(WRITE_BACKLOG_MIN),
            memtable: scale(32 * MIB),
            cache: scale(32 * MIB),
        }
    }

    /// Returns the interval between checks of the queues' memory: short enough that publishers add
    /// at most about [`Self::messages`] in it.
    pub(crate) fn check_interval(&self) -> Duration {
        let (min, max) = CHECK_INTERVAL_MS;
        Duration::from_millis((self.messages / PUBLISHED_PER_MS).clamp(min, max))
    }
}

/// Returns the limits of the memory budget.
///
/// Its total is the queues' memory and a share of the watermark for messages on their way. That
/// share is smaller in a cluster, where a node also receives the messages of its peers. The largest
/// message depends on the memory itself, so that a low watermark refuses none.
pub(crate) fn memory_limits(
    config: &Config,
    memory_total: Option<u64>,
    is_member: bool,
) -> MemoryLimits {
    let clamp = |bytes: u64| bytes.min(MemoryLimits::NONE.total as u64) as usize;
    let sizes = BufferSizes::new(config, memory_total);
    // A member's replication logs hold the window's messages.
    let queued = sizes.messages.saturating_add(if is_member { sizes.window } else { 0 });
    let share = if is_member { MEMBER_TRANSIT_SHARE } else { TRANSIT_SHARE };
    let transit = (usable_memory(config, memory_total) / share).max(TRANSIT_BYTES_MIN);
    let total = queued.saturating_add(transit);
    let memory = total_memory(config, memory_total);
    let mut limits = MemoryLimits::new(clamp(total), clamp(memory / LARGEST_MESSAGE_SHARE));
    if is_member {
        // A turn ends when its message is paged out, and queues may keep a quarter of the total.
        limits.huge = clamp((memory / HUGE_MESSAGE_SHARE).max(total / 4));
    }
    limits
}

/// Returns a warning if the memory does not suffice for a message of the configured size.
pub(crate) fn message_size_warning(config: &Config, memory_total: Option<u64>) -> Option<String> {
    let configured = config.amqp.max_message_size.0;
    let largest = total_memory(config, memory_total) / LARGEST_MESSAGE_SHARE;
    (configured > largest).then(|| {
        let needed = configured * LARGEST_MESSAGE_SHARE / MIB;
        format!(
            "the memory limit is too small for amqp.max_message_size: messages above {largest} \
             bytes are refused. Lower that setting, or give the broker {needed} MiB"
        )
    })
}

/// Returns the memory from which no further objects are created: a quarter of the way from the
/// watermark to the total. A watermark below the default does not lower it.
///
/// Raft snapshots may take half of the memory above that level. If `snapshot_bytes` is more, the
/// level falls by the excess.
pub(crate) fn object_limit(config: &Config, memory_total: Option<u64>, snapshot_bytes: u64) -> u64 {
    let total = total_memory(config, memory_total);
    let watermark = watermark_or_default(config, memory_total);
    let level = watermark + (total - watermark) / 4;
    let excess = snapshot_bytes.saturating_sub((total - level) / 2);
    level.saturating_sub(excess)
}

/// Returns the watermark, but at least the default one. An operator who lowers it to stop
/// publishers must not cause refusals or evictions.
pub(crate) fn watermark_or_default(config: &Config, memory_total: Option<u64>) -> u64 {
    let total = total_memory(config, memory_total);
    let default = Resources::default().vm_memory_high_watermark.bytes(total);
    usable_memory(config, memory_total).max(default)
}

/// Returns the memory beyond which the process is killed.
pub(crate) fn total_memory(config: &Config, memory_total: Option<u64>) -> u64 {
    match config.resources.total_memory_available_override_value.0 {
        0 => memory_total.unwrap_or(u64::MAX),
        set => set.min(memory_total.unwrap_or(u64::MAX)),
    }
}

/// Returns the memory that the broker should stay below: the watermark, or less if the watermark is
/// beyond the total memory.
fn usable_memory(config: &Config, memory_total: Option<u64>) -> u64 {
    let total = total_memory(config, memory_total);
    match Thresholds::of(config, memory_total).memory {
        // 0 only blocks publishers, and a watermark beyond the total is never reached.
        watermark if watermark == 0 || watermark > total => {
            Resources::default().vm_memory_high_watermark.bytes(total)
        }
        watermark => watermark,
    }
}

#[cfg(test)]
mod tests {
    use leveret_store::{RocksOptions, StoreId};

    use super::*;
    use crate::config::MemoryWatermark;

    fn budget(total: u64, set: impl FnOnce(&mut Resources)) -> BufferSizes {
        let mut config = Config::default();
        set(&mut config.resources);
        BufferSizes::new(&config, Some(total))
    }

    #[test]
    fn only_large_snapshots_lower_the_object_limit() {
        let limit = |mib: u64| object_limit(&Config::default(), Some(256 * MIB), mib * MIB) / MIB;
        assert_eq!([0, 38, 100, 300].map(limit), [179, 179, 117, 0]);
    }

    #[test]
    fn large_or_unknown_memory_gets_the_full_sizes() {
        let store = RocksOptions::new(StoreId(1));
        let full = BufferSizes {
            messages: 128 * MIB,
            window: 64 * MIB,
            write_backlog: 8 * MIB,
            memtable: store.log_buffer_bytes as u64,
            cache: store.cache_bytes as u64,
        };
        assert_eq!(budget(2048 * MIB, |_| {}), full);
        assert_eq!(budget(u64::MAX, |_| {}), full);
        assert_eq!(BufferSizes::new(&Config::default(), None), full);
        assert_eq!(full.check_interval(), Duration::from_millis(100));
    }

    #[test]
    fn full_buffers_fit_below_the_watermark_from_128_mib() {
        for total in (128..4096).step_by(8).map(|mib| mib * MIB) {
            let BufferSizes { messages, window, write_backlog, memtable, cache } =
                budget(total, |_| {});
            // Publishers are throttled at 1.5 times the messages. The write path holds three copies
            // of the backlog, and RocksDB six memtables of records and three of chunks.
            let buffers = messages * 3 / 2 + window + 3 * write_backlog + 9 * memtable + cache;
            assert!(IDLE_BYTES + buffers < total * 6 / 10, "{total}: {buffers}");
        }
    }

    #[test]
    fn peak_of_a_member_fits_below_the_watermark_from_160_mib() {
        for total in (160..4096).step_by(8).map(|mib| mib * MIB) {
            let peak = memory_limits(&Config::default(), Some(total), true).member_peak() as u64;
            assert!(IDLE_BYTES + peak < total * 6 / 10, "{total}: {peak}");
        }
    }

    #[test]
    fn watermark_override_and_container_limit_all_shrink_the_budget() {
        let small = budget(250 * MIB, |_| {});
        assert!(small.messages < 20 * MIB, "{small:?}");
        assert_eq!(small.check_interval(), Duration::from_millis(20));
        let watermark = |bytes| {
            move |resources: &mut Resources| {
                resources.vm_memory_high_watermark = MemoryWatermark::Bytes(bytes);
            }
        };
        assert_eq!(budget(64 << 30, watermark(150 * MIB)), small);
        assert_eq!(budget(250 * MIB, watermark(8 << 30)), small, "beyond the container's limit");
        assert_eq!(budget(250 * MIB, watermark(0)), small, "0 only blocks publishers");
        let overridden =
            budget(64 << 30, |it| it.total_memory_available_override_value.0 = 250 * MIB);
        assert_eq!(overridden, small);
    }

    #[test]
    fn largest_message_follows_the_memory_and_not_the_watermark() {
        let mut config = Config::default();
        config.resources.vm_memory_high_watermark = MemoryWatermark::Bytes(1);
        assert_eq!(message_size_warning(&config, Some(1024 * MIB)), None);
        let warning = message_size_warning(&config, Some(512 * MIB)).unwrap();
        assert!(warning.contains("above 67108864") && warning.contains("1024 MiB"), "{warning}");
        let member = memory_limits(&config, Some(1024 * MIB), true);
        assert_eq!(member.overdraft as u64, 128 * MIB);
        assert_eq!(member.huge as u64, 1024 * MIB / 20);
    }

    #[test]
    fn tiny_watermark_gets_the_minimum_sizes() {
        let tiny = budget(1 << 30, |it| it.vm_memory_high_watermark = MemoryWatermark::Bytes(1));
        assert_eq!((tiny.messages, tiny.window), (4 * MIB, 2 * MIB));
        assert_eq!((tiny.write_backlog, tiny.memtable, tiny.cache), (MIB, MIB, MIB));
    }

    #[test]
    fn explicit_message_memory_is_used_as_it_is() {
        for total in [128 * MIB, 64 << 30] {
            let explicit = budget(total, |it| it.message_memory.0 = 500 * MIB);
            assert_eq!(explicit, BufferSizes { messages: 500 * MIB, ..budget(total, |_| {}) });
        }
    }
}
