//! Bounds the copies that fan-outs add to the queues between two memory checks.
//!
//! One turn of a publisher can copy megabytes, and throttling acts only after a turn. Many
//! publishers would each get that turn, so they pass this gate before it.

use std::sync::atomic::{AtomicI64, Ordering};

/// The copies beyond the room at which every connection waits, in bytes. They come from
/// connections that were not known to fan out. It exceeds the copies of two turns.
const OVERSHOOT_BYTES_MAX: i64 = 20 << 20;

/// The bytes that fan-outs may still add before the next check.
pub(crate) struct FanOutGate(AtomicI64);

impl Default for FanOutGate {
    fn default() -> Self {
        Self(AtomicI64::new(i64::MAX))
    }
}

impl FanOutGate {
    /// Returns whether a connection must wait before its next turn.
    #[inline]
    pub(crate) fn is_closed(&self, fans_out: bool) -> bool {
        self.0.load(Ordering::Relaxed) < if fans_out { 0 } else { -OVERSHOOT_BYTES_MAX }
    }

    pub(crate) fn note_copies(&self, bytes: usize) {
        self.0.fetch_sub(bytes as i64, Ordering::Relaxed);
    }

    /// Records that the queues use `used` bytes, of the `limit` up to which fan-outs may add more.
    pub(crate) fn note_check(&self, used: usize, limit: usize) {
        let room = i64::try_from(limit).unwrap_or(i64::MAX) - used as i64;
        // Only copies make every connection wait. Other memory may need their acks.
        let lowest = self.0.load(Ordering::Relaxed).min(-1);
        self.0.store(room.max(lowest), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fan_outs_wait_first_and_others_only_for_their_copies() {
        const MIB: usize = 1 << 20;
        let gate = FanOutGate::default();
        let closed = || [gate.is_closed(true), gate.is_closed(false)];
        gate.note_check(100 * MIB, 30 * MIB);
        assert_eq!(closed(), [true, false]);
        gate.note_check(20 * MIB, 30 * MIB);
        gate.note_copies(10 * MIB);
        assert_eq!(closed(), [false, false]);
        gate.note_copies(21 * MIB);
        gate.note_check(51 * MIB, 30 * MIB);
        assert_eq!(closed(), [true, true]);
        gate.note_check(40 * MIB, 30 * MIB);
        assert_eq!(closed(), [true, false]);
    }
}
