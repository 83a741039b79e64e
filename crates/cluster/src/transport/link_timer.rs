//! Times the keepalives of a frame connection, which wait behind frames as any frame does.

use std::collections::VecDeque;
use std::time::Duration;

use leveret_model::view::LinkTiming;
use tokio::time::Instant;

use super::watchdog::PROBE_INTERVAL;

/// The period whose fastest keepalive gives the round trip.
const WINDOW: Duration = Duration::from_secs(10);

/// The times that a peer takes to acknowledge keepalives.
#[derive(Default)]
pub(super) struct LinkTimer {
    /// The keepalive that is being timed, and when it was queued.
    awaited: Option<(u64, Instant)>,
    /// When the next keepalive is due. A connection that is stuck in a write queues none.
    next_due: Option<Instant>,
    /// When each keepalive was queued, and how long it took. The newest is last.
    samples: VecDeque<(Instant, Duration)>,
}

impl LinkTimer {
    pub(super) fn note_queued(&mut self, number: u64, now: Instant) {
        self.awaited.get_or_insert((number, now));
        self.next_due = Some(now + PROBE_INTERVAL);
    }

    pub(super) fn note_acknowledged(&mut self, number: u64, now: Instant) {
        // A receiver repeats its last acknowledgement.
        if let Some((_, queued_at)) = self.awaited.take_if(|(awaited, _)| *awaited == number) {
            self.samples.retain(|(at, _)| now.duration_since(*at) < WINDOW);
            self.samples.push_back((queued_at, now.duration_since(queued_at)));
        }
    }

    /// Returns `None` until a keepalive has been acknowledged.
    pub(super) fn timing(&self, now: Instant) -> Option<LinkTiming> {
        let round_trip = self.samples.iter().map(|(_, took)| *took).min()?;
        let waiting_since = self.awaited.map(|(_, queued_at)| queued_at).or(self.next_due)?;
        let delay = now.duration_since(waiting_since).max(self.samples.back()?.1);
        Some(LinkTiming { round_trip, lateness: delay - round_trip })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::read_lag::now;

    #[test]
    fn lateness_is_the_delay_beyond_the_fastest_recent_keepalive() {
        let start = now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let shown = |timer: &LinkTimer, ms: u64| {
            let timing = timer.timing(at(ms))?;
            Some((timing.round_trip.as_millis(), timing.lateness.as_millis()))
        };
        let mut timer = LinkTimer::default();
        timer.note_queued(1, at(0));
        assert_eq!(shown(&timer, 50), None);
        timer.note_acknowledged(1, at(100));
        assert_eq!(shown(&timer, 900), Some((100, 0)));
        assert_eq!(shown(&timer, 1_500), Some((100, 400)), "the next keepalive is overdue");

        timer.note_queued(2, at(2_000));
        timer.note_queued(3, at(3_000));
        timer.note_acknowledged(1, at(3_100));
        assert_eq!(shown(&timer, 3_200), Some((100, 1_100)));
        timer.note_acknowledged(2, at(3_300));
        assert_eq!(shown(&timer, 3_400), Some((100, 1_200)));

        for number in [4, 8, 13] {
            timer.note_queued(number, at(number * 1_000));
            timer.note_acknowledged(number, at(number * 1_000 + 600));
        }
        assert_eq!(shown(&timer, 13_700), Some((600, 0)));
    }
}
