//! SIGINT and SIGTERM during a migration. The first signal requests an orderly stop, because an
//! abrupt exit counts as a failed delivery of every prefetched message. The second signal ends the
//! process.

use crate::failure::INTERRUPTED;
use anyhow::{anyhow, bail};
use std::io::Write as _;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// How long the target has after a signal to store the prefetched messages. After that they return
/// to the old broker.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Reports whether a signal has requested a stop.
#[derive(Clone)]
pub(super) struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Installs the handlers. They have their own thread, since reads from the old broker block the
    /// caller's.
    pub(super) fn listen() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (mut interrupt, mut terminate) = {
            let _context = runtime.enter();
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
        };
        let (sender, receiver) = watch::channel(false);
        std::thread::Builder::new().name("signals".into()).spawn(move || {
            loop {
                runtime.block_on(async {
                    tokio::select! {
                        _ = interrupt.recv() => {}
                        _ = terminate.recv() => {}
                    }
                });
                if sender.send_replace(true) {
                    exit_now();
                }
                let notice = "Stopping. A second signal exits at once and can lose messages at their delivery limit.";
                // A closed pipe must not end this thread.
                let _ = writeln!(std::io::stderr(), "{notice}");
            }
        })?;
        Ok(Self(receiver))
    }

    pub(super) fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// Fails if a stop was requested.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        if self.is_requested() {
            bail!("interrupted");
        }
        Ok(())
    }

    /// Runs `transfer`, and abandons it [`GRACE_PERIOD`] after a stop was requested.
    pub(super) async fn run_with_grace_period(
        &self,
        transfer: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let mut receiver = self.0.clone();
        let overdue = async {
            let is_requested = receiver.wait_for(|is_requested| *is_requested).await.is_ok();
            assert!(is_requested, "the signal thread runs until the process exits");
            tokio::time::sleep(GRACE_PERIOD).await;
        };
        tokio::select! {
            biased;
            result = transfer => result,
            () = overdue => Err(anyhow!(
                "interrupted, and the target did not finish within {} s; it may still store the last batch",
                GRACE_PERIOD.as_secs()
            )),
        }
    }
}

#[expect(clippy::exit, reason = "the main thread may be blocked on the old broker")]
fn exit_now() -> ! {
    std::process::exit(INTERRUPTED.into())
}
