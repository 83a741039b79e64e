//! The timer of a connection. This is on the hot path.
//!
//! Most turns leave the deadline alone or move it later. The timer then keeps its time, so it costs
//! no clock read and no lock, and may wake the task early.

use std::pin::{Pin, pin};
use std::task::Context;

use leveret_engine::Timestamp;
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep_until};

use crate::clock::Clock;

/// Wakes one task no later than its deadline.
#[derive(Default)]
pub(crate) struct Deadline {
    /// The time that the timer is set to, and the timer.
    armed: Option<(Timestamp, Pin<Box<Sleep>>)>,
}

impl Deadline {
    /// Returns whether `deadline` has passed. If not, the task is woken by then.
    #[inline]
    pub(crate) fn poll(
        &mut self,
        deadline: Timestamp,
        clock: &Clock,
        cx: &mut Context<'_>,
    ) -> bool {
        match &self.armed {
            Some((at, timer)) if *at <= deadline && !timer.is_elapsed() => return false,
            Some((at, _)) if *at == deadline => {
                self.armed = None;
                return true;
            }
            _ => {}
        }
        let (_, timer) =
            self.armed.insert((deadline, Box::pin(sleep_until(clock.instant(deadline)))));
        // The runtime's budget must not keep the timer from registering the waker.
        pin!(unconstrained(timer)).poll(cx).is_ready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Poll;
    use std::time::Duration;

    #[tokio::test]
    async fn task_is_woken_for_a_deadline_that_moves_either_way() {
        let clock = Clock::start();
        for (first_ms, second_ms) in [(3_600_000, 20), (5, 30)] {
            let (start, mut timer) = (clock.now(), Deadline::default());
            let mut first = Some(start.plus(first_ms));
            let wait = poll_fn(|cx| {
                first.take().map(|at| timer.poll(at, &clock, cx));
                let has_passed = timer.poll(start.plus(second_ms), &clock, cx);
                if has_passed { Poll::Ready(clock.now()) } else { Poll::Pending }
            });
            let woken_at = tokio::time::timeout(Duration::from_secs(600), wait).await.unwrap();
            assert!((second_ms..600_000).contains(&woken_at.since(start)));
        }
    }
}
