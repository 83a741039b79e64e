//! Has the allocator return its unused pages to the system when memory is scarce.
//!
//! An allocator keeps freed pages for reuse, jemalloc for one second. They count as resident
//! memory, so a burst of short-lived buffers could raise the memory alarm although little is in
//! use.

use std::sync::OnceLock;
use std::time::Duration;

use crate::monitor::resources;

/// The highest expected growth of resident memory, in bytes per millisecond.
const GROWTH_PER_MS: u64 = 1_000_000;

/// The bounds of the pause between two checks, in milliseconds. Pages are reused within a pause, so
/// the minimum also bounds the cost of faulting them in again.
const PAUSE_MS: (u64, u64) = (100, 1000);

/// The shortest pause with a small watermark, whose last quarter fills within the usual minimum.
const SMALL_PAUSE_MS_MIN: u64 = 20;

static PURGE: OnceLock<fn()> = OnceLock::new();

/// Registers the function that makes the process's allocator return its unused pages to the system.
/// The broker calls it while resident memory exceeds three quarters of the memory watermark.
///
/// Only the first registration counts. Without one, freed pages count towards the memory alarm for
/// as long as the allocator keeps them.
pub fn set_purge(purge: fn()) {
    PURGE.get_or_init(|| purge);
}

/// Purges the allocator if memory is scarce. Returns the pause until the next check.
pub(crate) fn purge_if_scarce(watermark: u64) -> Duration {
    let room = room(resources::resident_bytes().unwrap_or(0), watermark);
    if let (None, Some(purge)) = (room, PURGE.get()) {
        // Unmapping gigabytes takes long and must not stall connections.
        tokio::task::block_in_place(purge);
    }
    pause(room, watermark)
}

fn pause(room: Option<u64>, watermark: u64) -> Duration {
    let (min, max) = PAUSE_MS;
    let min = (watermark / 4 / GROWTH_PER_MS).clamp(SMALL_PAUSE_MS_MIN, min);
    Duration::from_millis((room.unwrap_or(0) / GROWTH_PER_MS).clamp(min, max))
}

/// Returns the bytes by which resident memory may grow until it is scarce, or `None` if it is.
fn room(resident: u64, watermark: u64) -> Option<u64> {
    match watermark {
        // 0 only blocks publishers.
        0 => Some(u64::MAX),
        _ => (watermark / 4 * 3).checked_sub(resident),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_watermark_is_checked_more_often() {
        let pauses = [1, 160_000_000, u64::MAX].map(|mark| pause(None, mark).as_millis());
        assert_eq!(pauses, [20, 40, 100]);
    }

    #[test]
    fn memory_is_scarce_above_three_quarters_of_the_watermark() {
        let rooms = [100, 300, 301, 500].map(|resident| room(resident, 400));
        assert_eq!(rooms, [Some(200), Some(0), None, None]);
        assert!(room(500, 0).is_some() && room(500, u64::MAX).is_some());
    }
}
