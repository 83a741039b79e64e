//! Runs jobs side by side, each in the next free lane.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Runs `work` on every job, with one thread for each lane, and passes each result and its
/// duration to `report` when the job has ended.
///
/// # Errors
/// Returns the first error of `work` or `report`, when the running jobs have ended.
pub(crate) fn run<Job: Sync, Lane: Sync, Outcome: Send>(
    jobs: &[Job],
    lanes: &[Lane],
    work: impl Fn(&Job, &Lane) -> anyhow::Result<Outcome> + Sync,
    mut report: impl FnMut(&Job, Outcome, Duration) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let next = AtomicUsize::new(0);
    let take = || jobs.get(next.fetch_add(1, Ordering::Relaxed));
    let work = &work;
    let (sender, results) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for lane in lanes {
            let sender = sender.clone();
            scope.spawn(move || {
                while let Some(job) = take() {
                    let started = Instant::now();
                    let outcome = work(job, lane);
                    if sender.send((job, outcome, started.elapsed())).is_err() {
                        // An error has ended the run.
                        break;
                    }
                }
            });
        }
        drop(sender);
        for (job, outcome, time) in results {
            report(job, outcome?, time)?;
        }
        Ok(())
    })
}
