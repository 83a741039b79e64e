//! [`DeliveryDeadline`]: a connection's one timer for deliveries that are held too long.

use leveret_model::Timestamp;

use super::Input;
use crate::limits::{VISIBILITY_TICK_MS_MAX, VISIBILITY_TICKS};

/// The time of the next check for late deliveries, whether a consumer timeout, a visibility timeout
/// or a lock limits them. It is never later than the earliest of those. Settling does not move it,
/// so a check may find nothing.
#[derive(Debug, Default)]
pub struct DeliveryDeadline {
    earliest: Option<Timestamp>,
    /// Whether the client's input was held back at the last check.
    was_held_back: bool,
}

impl DeliveryDeadline {
    /// Returns when the next check is due.
    #[inline]
    #[must_use]
    pub fn due(&self) -> Option<Timestamp> {
        self.earliest
    }

    /// Makes the next check due no later than `at`.
    #[inline]
    pub fn watch(&mut self, at: Timestamp) {
        if self.earliest.is_none_or(|earliest| at < earliest) {
            self.earliest = Some(at);
        }
    }

    /// Returns and watches the end of a visibility timeout of `ms` that starts at `since`. It is
    /// rounded up, so that deliveries share deadlines and few checks cover them all.
    pub fn start(&mut self, ms: u64, since: Timestamp) -> Timestamp {
        let at = round_up(since.plus(ms), ms);
        self.watch(at);
        at
    }

    /// Clears the deadline if it is due. The caller must then check all deliveries, and watch the
    /// ends of those that remain.
    ///
    /// Returns the state of the input for that check. It counts as held back for one check longer
    /// than it is, so that the settlements that have waited are read first.
    pub fn take_if_due(&mut self, input: Input, now: Timestamp) -> Option<Input> {
        self.earliest.take_if(|earliest| *earliest <= now)?;
        let was_held_back = std::mem::replace(&mut self.was_held_back, input == Input::HeldBack);
        Some(if was_held_back { Input::HeldBack } else { input })
    }
}

/// Rounds a time up to the resolution of a visibility timeout of `ms`.
pub(super) fn round_up(at: Timestamp, ms: u64) -> Timestamp {
    let tick = (ms / VISIBILITY_TICKS).clamp(1, VISIBILITY_TICK_MS_MAX);
    Timestamp(at.0.div_ceil(tick).saturating_mul(tick))
}
