//! A message counter with a sliding window of one minute.

use leveret_engine::Timestamp;

/// The width of a bucket in milliseconds. No rate is computed over a shorter time.
const BUCKET_MS: u64 = 5_000;

/// The number of buckets, which cover a minute.
pub(super) const N_BUCKETS: u64 = 12;

/// Counts messages in total and per bucket of time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meter {
    total: u64,
    first: Timestamp,
    last: Timestamp,
    /// A ring that ends with the bucket of `last`.
    buckets: [u32; N_BUCKETS as usize],
}

impl Meter {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { total: 0, first: now, last: now, buckets: [0; N_BUCKETS as usize] }
    }

    pub(super) fn add(&mut self, n: u64, now: Timestamp) {
        // The turns of two threads can arrive out of order.
        let now = now.max(self.last);
        for passed in (bucket(self.last) + 1..=bucket(now)).take(N_BUCKETS as usize) {
            self.buckets[slot(passed)] = 0;
        }
        let count = &mut self.buckets[slot(bucket(now))];
        *count = count.saturating_add(n.try_into().unwrap_or(u32::MAX));
        self.total += n;
        self.last = now;
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn last(&self) -> Timestamp {
        self.last
    }

    /// Returns the messages of the last `n_buckets`, including the current one.
    pub(super) fn recent(&self, n_buckets: u64, now: Timestamp) -> u64 {
        let buckets = self.oldest(n_buckets, now)..=bucket(self.last);
        buckets.map(|it| u64::from(self.buckets[slot(it)])).sum()
    }

    /// Returns the messages per second over those buckets, or since the first message if that is
    /// later.
    pub(super) fn rate(&self, n_buckets: u64, now: Timestamp) -> f64 {
        let start = Timestamp(self.oldest(n_buckets, now) * BUCKET_MS).max(self.first);
        self.recent(n_buckets, now) as f64 * 1000.0 / now.since(start).max(BUCKET_MS) as f64
    }

    fn oldest(&self, n_buckets: u64, now: Timestamp) -> u64 {
        debug_assert!(n_buckets <= N_BUCKETS);
        (bucket(now.max(self.last)) + 1).saturating_sub(n_buckets)
    }
}

fn bucket(time: Timestamp) -> u64 {
    time.0 / BUCKET_MS
}

fn slot(bucket: u64) -> usize {
    (bucket % N_BUCKETS) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_steady_from_the_start_and_ends_a_minute_after_the_last_message() {
        let at = |second: u64| Timestamp(1_000_000 + second * 1000);
        let mut meter = Meter::new(at(0));
        for second in 0..200 {
            meter.add(10, at(second));
            let rate = meter.rate(N_BUCKETS, at(second + 1));
            assert!(second < 4 || (rate - 10.0).abs() < 0.01, "{rate} after {second} s");
        }
        assert_eq!([230, 260].map(|second| meter.recent(N_BUCKETS, at(second))), [250, 0]);
        meter.add(1, at(1000));
        meter.add(1, at(990));
        assert_eq!((meter.recent(N_BUCKETS, at(1000)), meter.total()), (2, 2002));
    }
}
