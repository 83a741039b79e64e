//! Estimates the CPU time of a task's turns.
//!
//! Elapsed time would include preemption and lock waits, which more threads do not shorten. Reading
//! a thread's CPU time is a system call, so only some turns are measured.

use std::sync::atomic::{AtomicU64, Ordering};

use rustix::time::{ClockId, clock_gettime};

use super::run_queue::Weight;
use super::schedule::BACKLOG_NS;

/// One turn in this many is measured. It is prime, so that alternating kinds of turn all count.
const SAMPLE_INTERVAL: u64 = 7;

/// The same for a task whose turns take less than [`SHORT_NS`], where two system calls would show.
const SHORT_SAMPLE_INTERVAL: u64 = 31;

const SHORT_NS: u64 = 50_000;

/// The estimate of a new task, in nanoseconds. A burst of new connections thus counts as load.
const INITIAL_NS: u64 = 20_000;

/// The recent CPU time from which a task is heavy, in nanoseconds. A TLS handshake takes less.
const HEAVY_NS: u64 = 2_000_000;

/// The most recent CPU time that counts, so that ten short turns make any task light again.
const RECENT_NS_MAX: u64 = 16 * HEAVY_NS;

/// The divisor of the recent CPU time that gives the part which each turn forgets. A publisher thus
/// stays heavy over the short turns that write its confirms.
const FORGOTTEN_SHARE: u64 = 4;

/// The costs of one task. Its turns do not overlap, and a lost update only blurs an estimate.
pub(super) struct Cost {
    /// A moving average of sampled turns.
    ns: AtomicU64,
    n_turns: AtomicU64,
    /// A fading sum of the turns that [`LongTurns`] has measured.
    recent_ns: AtomicU64,
}

impl Cost {
    pub(super) fn new() -> Self {
        Self {
            ns: AtomicU64::new(INITIAL_NS),
            n_turns: AtomicU64::new(0),
            recent_ns: AtomicU64::new(0),
        }
    }

    pub(super) fn ns(&self) -> u64 {
        self.ns.load(Ordering::Relaxed)
    }

    pub(super) fn weight(&self) -> Weight {
        if self.recent_ns.load(Ordering::Relaxed) < HEAVY_NS {
            Weight::Light
        } else {
            Weight::Heavy
        }
    }

    /// Records the result of [`LongTurns::measure`].
    pub(super) fn note_turn(&self, long_ns: u64) {
        let before = self.recent_ns.load(Ordering::Relaxed);
        let recent_ns = before - before / FORGOTTEN_SHARE + long_ns;
        self.recent_ns.store(recent_ns.min(RECENT_NS_MAX), Ordering::Relaxed);
    }

    /// Runs a turn, and updates the estimate if the turn is sampled.
    #[inline]
    pub(super) fn measure<R>(&self, cpu_ns: impl Fn() -> u64, turn: impl FnOnce() -> R) -> R {
        // Counted from 1, so that a short-lived connection is never sampled.
        let n_turns = self.n_turns.load(Ordering::Relaxed) + 1;
        self.n_turns.store(n_turns, Ordering::Relaxed);
        let is_sampled = if self.ns() < SHORT_NS {
            n_turns.is_multiple_of(SHORT_SAMPLE_INTERVAL)
        } else {
            n_turns.is_multiple_of(SAMPLE_INTERVAL)
        };
        let started_ns = is_sampled.then(&cpu_ns);
        let result = turn();
        if let Some(started_ns) = started_ns {
            // Capped, so that one unusually long turn is soon forgotten.
            let sample_ns = cpu_ns().saturating_sub(started_ns).min(2 * BACKLOG_NS);
            self.ns.store(self.ns().midpoint(sample_ns), Ordering::Relaxed);
        }
        result
    }
}

/// Measures every long turn of one thread, without a system call for the short ones.
#[derive(Default)]
pub(super) struct LongTurns {
    /// The thread's CPU time after the last one.
    cpu_ns: u64,
}

impl LongTurns {
    /// Returns the most CPU time that the turn can have used which has just ended after
    /// `elapsed_ns`, or 0 if it was short.
    pub(super) fn measure(&mut self, elapsed_ns: u64, cpu_ns: impl Fn() -> u64) -> u64 {
        if elapsed_ns < HEAVY_NS / 2 {
            return 0;
        }
        let before = std::mem::replace(&mut self.cpu_ns, cpu_ns());
        elapsed_ns.min(self.cpu_ns - before)
    }
}

/// Returns the CPU time of the current thread.
pub(super) fn thread_cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn short_lived_task_never_reads_the_clock() {
        let cost = Cost::new();
        for _ in 1..SHORT_SAMPLE_INTERVAL {
            cost.measure(|| panic!("the clock was read"), || ());
        }
        assert_eq!(cost.ns(), INITIAL_NS);
    }

    #[test]
    fn task_is_heavy_for_some_turns_after_a_long_one() {
        for (long_ns, n_heavy_turns) in
            [(HEAVY_NS - 1, 0), (2 * HEAVY_NS, 3), (1000 * HEAVY_NS, 10)]
        {
            let cost = Cost::new();
            cost.note_turn(long_ns);
            for _ in 0..n_heavy_turns {
                assert_eq!(cost.weight(), Weight::Heavy);
                cost.note_turn(0);
            }
            assert_eq!(cost.weight(), Weight::Light);
        }
    }

    #[test]
    fn preemption_between_long_turns_does_not_count() {
        let mut turns = LongTurns::default();
        assert_eq!(turns.measure(SHORT_NS, || panic!("the clock was read")), 0);
        assert_eq!(turns.measure(HEAVY_NS, || 9 * HEAVY_NS), HEAVY_NS);
        assert_eq!(turns.measure(5 * HEAVY_NS, || 9 * HEAVY_NS + SHORT_NS), SHORT_NS);
    }

    #[test]
    fn estimate_follows_the_turns_up_and_down() {
        let (cost, clock) = (Cost::new(), Cell::new(0));
        let run = |n_samples, turn_ns| {
            let n_reads = Cell::new(0);
            let read = || {
                n_reads.set(n_reads.get() + 1);
                clock.get()
            };
            while n_reads.get() < 2 * n_samples {
                cost.measure(read, || clock.set(clock.get() + turn_ns));
            }
            cost.ns()
        };
        assert!(run(1, 60_000_000_000) >= BACKLOG_NS);
        assert!(run(8, 4000) < 6000);
    }
}
