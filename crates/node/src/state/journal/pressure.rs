//! How far the memory of the queues is ahead of paging. Hot path.
//!
//! A memory check measures the queues, and publishes count against the remaining room until the
//! next one. One turn of a publisher can copy megabytes, so a connection asks before its turn.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The bytes beyond the room at which every connection waits, however little it has published. It
/// exceeds the copies of two turns.
const OVERSHOOT_BYTES_MAX: i64 = 20 << 20;

/// The result of a memory check.
#[derive(Clone, Copy, Default)]
pub(crate) struct PressureReading {
    /// Whether paging falls behind, so that a publisher gets one turn per group commit.
    pub(crate) is_behind: bool,
    /// The bytes that the queues may still take. It is negative if they are *overrun*.
    pub(crate) room: i64,
}

/// The last reading, less the publishes since.
pub(crate) struct Pressure {
    is_behind: AtomicBool,
    room: AtomicI64,
}

impl Default for Pressure {
    fn default() -> Self {
        Self { is_behind: AtomicBool::new(false), room: AtomicI64::new(i64::MAX) }
    }
}

impl Pressure {
    #[inline]
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Returns whether the room is used up.
    #[inline]
    pub(crate) fn is_overrun(&self) -> bool {
        self.room.load(Ordering::Relaxed) < 0
    }

    /// Returns whether even connections that have published little must wait.
    #[inline]
    pub(crate) fn stops_all(&self) -> bool {
        self.room.load(Ordering::Relaxed) < -OVERSHOOT_BYTES_MAX
    }

    #[inline]
    pub(crate) fn note_published(&self, bytes: usize) {
        self.room.fetch_sub(bytes as i64, Ordering::Relaxed);
    }

    /// Takes a new reading. Returns whether that has lifted a restriction.
    pub(super) fn update(&self, reading: PressureReading) -> bool {
        let was_behind = self.is_behind.swap(reading.is_behind, Ordering::Relaxed);
        let before = self.room.load(Ordering::Relaxed);
        // Only publishes make every connection wait. Other memory may need their acks.
        self.room.store(reading.room.max(before.min(-1)), Ordering::Relaxed);
        was_behind && !reading.is_behind || before < 0 && reading.room >= 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_publishes_beyond_the_room_stop_all_connections() {
        let pressure = Pressure::default();
        let check =
            |mib: i64| pressure.update(PressureReading { is_behind: true, room: mib << 20 });
        let state = || [pressure.is_overrun(), pressure.stops_all()];
        assert!(!check(-70));
        assert_eq!(state(), [true, false]);
        assert!(check(10));
        pressure.note_published(10 << 20);
        assert_eq!(state(), [false, false]);
        pressure.note_published(21 << 20);
        check(-21);
        assert_eq!(state(), [true, true]);
        check(-10);
        assert_eq!(state(), [true, false]);
    }
}
