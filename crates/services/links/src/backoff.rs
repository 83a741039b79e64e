//! The delays between the attempts of a link.

use std::time::Duration;

/// The shortest delay, which keeps a link that fails at once from spinning.
const DELAY_MIN: Duration = Duration::from_millis(100);

/// The delay at which doubling ends, unless the link's own delay is longer.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// The largest share by which a delay is randomly extended, so that the links to one broker do not
/// return all at once.
const JITTER: f64 = 0.2;

/// Doubles the delay with each failure.
#[derive(Default)]
pub(crate) struct Backoff {
    n_failures: u32,
}

impl Backoff {
    /// Counts a failure and returns the delay after it.
    pub(crate) fn next(&mut self, first: Duration, random: u32) -> Duration {
        let first = first.max(DELAY_MIN);
        let delay = first.saturating_mul(2_u32.saturating_pow(self.n_failures));
        let delay = delay.min(DELAY_MAX.max(first));
        self.n_failures = self.n_failures.saturating_add(1);
        delay.saturating_add(delay.mul_f64(JITTER * f64::from(random) / f64::from(u32::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays_ms(first: Duration, random: u32) -> Vec<u128> {
        let mut backoff = Backoff::default();
        let mut all: Vec<_> = (0..100).map(|_| backoff.next(first, random).as_millis()).collect();
        all.dedup();
        all
    }

    #[test]
    fn delay_doubles_up_to_its_limit_and_is_never_below_the_links_own() {
        assert_eq!(delays_ms(Duration::from_secs(3), 0), [3_000, 6_000, 10_000]);
        assert_eq!(delays_ms(Duration::from_secs(5), u32::MAX), [6_000, 12_000]);
        assert_eq!(delays_ms(Duration::from_secs(60), 0), [60_000]);
        assert_eq!(delays_ms(Duration::ZERO, 0)[..2], [100, 200]);
        assert_eq!(delays_ms(Duration::MAX, u32::MAX), [Duration::MAX.as_millis()]);
    }
}
