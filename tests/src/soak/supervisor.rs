//! Runs one application on its own thread, and starts it again after a violation.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;

use super::applications::Entry;
use super::checks::ProgressCheck;
use super::context::{Context, Progress};
use super::shared::{Phase, Shared};
use crate::Target;

/// The pause before a failed application starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

/// The handle of a running application.
#[derive(Debug)]
pub(super) struct Supervisor {
    pub(super) name: &'static str,
    progress: Arc<Progress>,
    check: ProgressCheck,
    /// Whether the application is waiting for the end of the rest phase.
    resting: Arc<AtomicBool>,
    /// Whether the last check found the application stalled.
    stalled: bool,
    thread: JoinHandle<()>,
}

impl Supervisor {
    /// Starts an application.
    pub(super) fn start(entry: Entry, shared: &Arc<Shared>, targets: Vec<Target>) -> Self {
        let (progress, resting) = (Arc::<Progress>::default(), Arc::<AtomicBool>::default());
        let Entry { name, index, .. } = entry;
        let mut context =
            Context::new(name, index, Arc::clone(shared), targets, Arc::clone(&progress));
        let flag = Arc::clone(&resting);
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || supervise(&entry, &mut context, &flag))
            .unwrap_or_else(|error| panic!("cannot start a thread: {error}"));
        Self { name, progress, check: ProgressCheck::default(), resting, stalled: false, thread }
    }

    /// Fails once for each stall of the application.
    pub(super) fn check_progress(&mut self, now: Duration) -> Result<()> {
        if self.thread.is_finished() {
            return Ok(());
        }
        let checked = self.check.check(now, self.progress.n_beats.load(Ordering::Relaxed));
        let was_stalled = std::mem::replace(&mut self.stalled, checked.is_err());
        if was_stalled { Ok(()) } else { checked }
    }

    pub(super) fn n_messages(&self) -> u64 {
        self.progress.n_messages.load(Ordering::Relaxed)
    }

    /// Returns whether the application is resting, finished or stalled.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_over() || self.resting.load(Ordering::Relaxed)
    }

    /// Returns whether the application is finished or stalled.
    pub(super) fn is_over(&self) -> bool {
        self.stalled || self.thread.is_finished()
    }
}

fn supervise(entry: &Entry, context: &mut Context, resting: &AtomicBool) {
    loop {
        match catch_unwind(AssertUnwindSafe(|| run(entry, context, resting))) {
            Ok(Ok(())) => return,
            Ok(Err(error)) => context.shared.report.violation(entry.name, &format!("{error:#}")),
            // The panic hook has reported it.
            Err(_) => {}
        }
        let _ = catch_unwind(AssertUnwindSafe(|| context.delete_all()));
        context.idle(RESTART_PAUSE);
        if context.is_ending() {
            return;
        }
    }
}

fn run(entry: &Entry, context: &mut Context, resting: &AtomicBool) -> Result<()> {
    let mut application = (entry.start)(context);
    application.step(context)?;
    while !context.is_ending() {
        application.step(context)?;
    }
    application.settle(context)?;
    resting.store(true, Ordering::Relaxed);
    while !context.shared.wait_for(Phase::Finish, Duration::from_secs(1)) {
        context.idle(Duration::ZERO);
    }
    application.finish(context)
}
