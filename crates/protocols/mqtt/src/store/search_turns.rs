//! Shares the processor between the searches for retained messages that find nothing.

use leveret_model::Timestamp;

use crate::limits::FRUITLESS_STEPS_MAX;

/// The time up to which steps are booked, at one per millisecond.
#[derive(Default)]
pub(crate) struct SearchTurns(Timestamp);

impl SearchTurns {
    /// Books a step, and returns its time unless it may be taken at once.
    pub(crate) fn next(&mut self, now: Timestamp) -> Option<Timestamp> {
        self.0 = self.0.max(now).plus(1);
        let wait_ms = self.0.since(now).saturating_sub(FRUITLESS_STEPS_MAX);
        (wait_ms > 0).then(|| now.plus(wait_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_beyond_the_limit_take_turns() {
        let mut turns = SearchTurns::default();
        for now in [0, 1000].map(Timestamp) {
            assert!((0..FRUITLESS_STEPS_MAX).all(|_| turns.next(now).is_none()));
            assert_eq!([turns.next(now), turns.next(now)], [1, 2].map(|ms| Some(now.plus(ms))));
        }
    }
}
