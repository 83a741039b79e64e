//! Fixed-bucket histograms that need no lock and no allocation.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Inclusive upper bounds of the latency buckets, in microseconds: from 50 µs (a disk with
/// power-loss protection) to 10 s (a failing disk).
pub const LATENCY_BOUNDS_MICROS: [u64; BUCKETS - 1] = [
    50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 1_000_000,
    10_000_000,
];

/// Inclusive upper bounds of the group size buckets, in bytes: from 64 B to 64 MiB.
pub const GROUP_BOUNDS_BYTES: [u64; BUCKETS - 1] = [
    64,
    256,
    1 << 10,
    4 << 10,
    16 << 10,
    32 << 10,
    64 << 10,
    128 << 10,
    256 << 10,
    1 << 20,
    4 << 20,
    8 << 20,
    16 << 20,
    64 << 20,
];

/// The number of buckets in a histogram.
pub const BUCKETS: usize = 15;

/// A snapshot of a [`Recorder`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Histogram {
    /// The count per bucket, not cumulative. The last bucket has no upper bound.
    pub counts: [u64; BUCKETS],
    /// The sum of all values.
    pub sum: u64,
}

impl Histogram {
    /// Returns the number of values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the upper bound of the bucket that holds the quantile `fraction` (0 to 1), or `None`
    /// if the histogram is empty or the quantile is above the last bound.
    #[must_use]
    pub fn quantile(&self, bounds: &[u64; BUCKETS - 1], fraction: f64) -> Option<u64> {
        #[expect(clippy::cast_precision_loss, reason = "histogram quantiles are approximate")]
        let rank = fraction * self.count() as f64;
        let mut below = 0;
        for (count, bound) in self.counts.iter().zip(bounds) {
            below += count;
            #[expect(clippy::cast_precision_loss, reason = "as above")]
            if below > 0 && below as f64 >= rank {
                return Some(*bound);
            }
        }
        None
    }
}

/// A histogram that any thread may update and read.
#[derive(Debug)]
pub struct Recorder {
    bounds: &'static [u64; BUCKETS - 1],
    counts: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

impl Recorder {
    /// Creates an empty histogram with these bucket bounds.
    #[must_use]
    pub const fn new(bounds: &'static [u64; BUCKETS - 1]) -> Self {
        Self { bounds, counts: [const { AtomicU64::new(0) }; BUCKETS], sum: AtomicU64::new(0) }
    }

    pub(crate) fn add(&self, value: u64) {
        self.add_many(value, 1);
    }

    /// Records `value` `n` times.
    pub fn add_many(&self, value: u64, n: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(n, Relaxed);
        self.sum.fetch_add(value.saturating_mul(n), Relaxed);
    }

    /// Returns a snapshot of the counts.
    #[must_use]
    pub fn get(&self) -> Histogram {
        Histogram {
            counts: std::array::from_fn(|at| self.counts[at].load(Relaxed)),
            sum: self.sum.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_inclusive_and_overflow_goes_to_last_bucket() {
        let recorder = Recorder::new(&LATENCY_BOUNDS_MICROS);
        for value in [0, 50, 51, 10_000_000, 10_000_001] {
            recorder.add(value);
        }
        let got = recorder.get();
        assert_eq!((got.counts[0], got.counts[1], got.counts[13], got.counts[14]), (2, 1, 1, 1));
        assert_eq!((got.count(), got.sum), (5, 20_000_102));
    }

    #[test]
    fn quantile_is_upper_bound_of_its_bucket() {
        let recorder = Recorder::new(&LATENCY_BOUNDS_MICROS);
        assert_eq!(recorder.get().quantile(&LATENCY_BOUNDS_MICROS, 0.5), None);
        for _ in 0..99 {
            recorder.add(150);
        }
        recorder.add(700_000);
        let got = recorder.get();
        assert_eq!(got.quantile(&LATENCY_BOUNDS_MICROS, 0.5), Some(200));
        assert_eq!(got.quantile(&LATENCY_BOUNDS_MICROS, 1.0), Some(1_000_000));
    }
}
