//! The rate limit of the drop log for one cause.
//!
//! The first drop in a queue is logged at once. Further drops are summed and logged when the
//! interval ends, so the logged counts add up to the metric.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_engine::drops::DropSite;

/// How long further drops are summed before they are logged, in milliseconds.
pub(super) const INTERVAL_MS: u64 = 10_000;

/// How many queues and exchanges are named per interval. Drops elsewhere share one line.
const PLACES_MAX: usize = 64;

/// A vhost, and a queue or exchange in it.
pub(super) type Place = (Arc<str>, DropSite);

/// A line to be logged.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// `None` for the sum of the places beyond [`PLACES_MAX`].
    pub(super) place: Option<Place>,
    /// How many messages; 0 if the number is unknown.
    pub(super) n: u64,
}

/// The drops that have not been logged yet.
#[derive(Default)]
pub(super) struct Limiter {
    /// When the current interval ends; `None` while nothing is tracked.
    due: Option<Timestamp>,
    /// The places that were logged recently, with their drops since then, if any.
    places: BTreeMap<Place, Option<u64>>,
    overflow: Option<u64>,
}

impl Limiter {
    /// Takes `n` drops, and returns a line if they are to be logged now.
    pub(super) fn admit(&mut self, place: Place, n: u64, now: Timestamp) -> Option<Line> {
        self.due.get_or_insert_with(|| now.plus(INTERVAL_MS));
        if let Some(suppressed) = self.places.get_mut(&place) {
            *suppressed.get_or_insert(0) += n;
            return None;
        }
        if self.places.len() >= PLACES_MAX {
            *self.overflow.get_or_insert(0) += n;
            return None;
        }
        self.places.insert(place.clone(), None);
        Some(Line { place: Some(place), n })
    }

    /// When [`Self::flush`] has work to do.
    pub(super) fn due(&self) -> Option<Timestamp> {
        self.due
    }

    /// Ends the interval if it is over, and returns the suppressed counts.
    pub(super) fn flush(&mut self, now: Timestamp) -> Vec<Line> {
        let mut lines = Vec::new();
        if self.due.is_none_or(|due| now < due) {
            return lines;
        }
        // After an overflow the table starts empty, so that other places get their turn.
        let has_room = self.overflow.is_none();
        self.places.retain(|place, suppressed| {
            let Some(n) = suppressed.take() else { return false };
            lines.push(Line { place: Some(place.clone()), n });
            has_room
        });
        lines.extend(self.overflow.take().map(|n| Line { place: None, n }));
        self.due = (!self.places.is_empty()).then(|| now.plus(INTERVAL_MS));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(number: usize) -> Place {
        ("/".into(), DropSite::Queue(format!("q{number}").into()))
    }

    #[test]
    fn first_drop_is_logged_at_once_and_the_rest_when_the_interval_ends() {
        let mut limiter = Limiter::default();
        let line = |n| Line { place: Some(place(0)), n };
        assert_eq!(limiter.admit(place(0), 2, Timestamp(0)), Some(line(2)));
        assert_eq!(limiter.admit(place(0), 3, Timestamp(1)), None);
        assert_eq!(limiter.admit(place(0), 4, Timestamp(2)), None);
        assert_eq!(limiter.flush(Timestamp(INTERVAL_MS - 1)), []);
        assert_eq!(limiter.flush(Timestamp(INTERVAL_MS)), [line(7)]);
        assert_eq!(limiter.flush(Timestamp(2 * INTERVAL_MS)), []);
        assert_eq!(limiter.due(), None);
        assert_eq!(limiter.admit(place(0), 1, Timestamp(2 * INTERVAL_MS)), Some(line(1)));
    }

    #[test]
    fn places_beyond_the_limit_share_one_line_and_are_named_in_the_next_interval() {
        let mut limiter = Limiter::default();
        let named = (0..1000).filter_map(|number| limiter.admit(place(number), 1, Timestamp(0)));
        assert_eq!(named.count(), PLACES_MAX);
        assert_eq!(limiter.places.len(), PLACES_MAX);
        let rest = Line { place: None, n: 1000 - PLACES_MAX as u64 };
        assert_eq!(limiter.flush(Timestamp(INTERVAL_MS)), [rest]);
        assert!(limiter.admit(place(999), 1, Timestamp(INTERVAL_MS)).is_some());
    }
}
