//! The bystanders' latency, and probes of the machine's own delays. The probes tell an overloaded
//! machine from a stalled broker.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;

use super::shared::{Phase, Shared};
use crate::{Stopwatch, pause};

/// The sleep whose overshoot is the scheduling delay.
const SLEEP: Duration = Duration::from_millis(20);

/// The pause between two fsyncs of the disk probe.
const SYNC_PAUSE: Duration = Duration::from_millis(200);

/// The distributions that a run reports.
#[derive(Debug, Default)]
pub(super) struct Latencies {
    pub(super) bystander: Series,
    pub(super) scheduling: Series,
    pub(super) fsync: Series,
    /// The longest that one broker thread waited for a core between two samples of the monitor.
    pub(super) run_queue: Series,
}

/// The total delay that each probe had seen at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark([Duration; 2]);

impl Latencies {
    pub(super) fn mark(&self) -> Mark {
        Mark([self.scheduling.total(), self.fsync.total()])
    }

    /// Returns the time that the machine has lost since `mark`. It is the larger of the probes'
    /// delays and not their sum, because a pause of the whole machine delays both.
    pub(super) fn machine_delay_since(&self, Mark([scheduling, fsync]): Mark) -> Duration {
        (self.scheduling.total() - scheduling).max(self.fsync.total() - fsync)
    }
}

/// A distribution of durations.
#[derive(Debug)]
pub(super) struct Series {
    micros: Mutex<Histogram<u64>>,
    total_micros: AtomicU64,
    recent_max_micros: AtomicU64,
}

impl Default for Series {
    fn default() -> Self {
        let micros = Histogram::new(3).unwrap_or_else(|error| panic!("histogram: {error}"));
        Self { micros: Mutex::new(micros), total_micros: 0.into(), recent_max_micros: 0.into() }
    }
}

impl Series {
    pub(super) fn record(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        *self.histogram() += micros;
        self.total_micros.fetch_add(micros, Ordering::Relaxed);
        self.recent_max_micros.fetch_max(micros, Ordering::Relaxed);
    }

    /// Returns the maximum in milliseconds since the last call.
    pub(super) fn take_recent_max_ms(&self) -> u64 {
        self.recent_max_micros.swap(0, Ordering::Relaxed) / 1000
    }

    /// Formats the median, the 99th percentile and the maximum.
    pub(super) fn summary(&self) -> String {
        let histogram = self.histogram();
        let [p50, p99, max] =
            [0.5, 0.99, 1.0].map(|quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0);
        format!("p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms")
    }

    fn total(&self) -> Duration {
        Duration::from_micros(self.total_micros.load(Ordering::Relaxed))
    }

    fn histogram(&self) -> MutexGuard<'_, Histogram<u64>> {
        self.micros.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts the threads that measure the scheduling delay and the fsync time until the run ends.
pub(super) fn start_probes(shared: &Arc<Shared>) {
    let (for_sleep, for_sync) = (Arc::clone(shared), Arc::clone(shared));
    std::thread::spawn(move || {
        while for_sleep.phase() < Phase::Aborted {
            let clock = Stopwatch::start();
            pause(SLEEP);
            for_sleep.latencies.scheduling.record(clock.elapsed().saturating_sub(SLEEP));
        }
    });
    std::thread::spawn(move || {
        if let Err(error) = probe_disk(&for_sync) {
            for_sync.report.violation("harness", &format!("the disk probe failed: {error}"));
        }
    });
}

/// Syncs an unlinked file on the file system of the brokers' data.
fn probe_disk(shared: &Shared) -> std::io::Result<()> {
    let path = std::env::temp_dir().join(format!("leveret-soak-probe-{}", std::process::id()));
    let file = File::create(&path)?;
    std::fs::remove_file(&path)?;
    while !shared.wait_for(Phase::Aborted, SYNC_PAUSE) {
        let clock = Stopwatch::start();
        file.write_all_at(&[1; 512], 0)?;
        file.sync_all()?;
        shared.latencies.fsync.record(clock.elapsed());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_delay_is_the_larger_total_since_the_mark() {
        let latencies = Latencies::default();
        latencies.fsync.record(Duration::from_secs(9));
        let mark = latencies.mark();
        latencies.scheduling.record(Duration::from_secs(1));
        latencies.scheduling.record(Duration::from_secs(2));
        latencies.fsync.record(Duration::from_secs(2));
        assert_eq!(latencies.machine_delay_since(mark), Duration::from_secs(3));
    }

    #[test]
    fn summary_outlasts_the_recent_maximum() {
        let series = Series::default();
        (1..=100).for_each(|n| series.record(Duration::from_micros(n * 100)));
        assert_eq!([series.take_recent_max_ms(), series.take_recent_max_ms()], [10, 0]);
        assert_eq!(series.summary(), "p50 5.0 ms, p99 9.9 ms, max 10.0 ms");
    }
}
