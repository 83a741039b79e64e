//! Signal handling. SIGTERM and SIGINT start a graceful shutdown, and a second one exits
//! immediately. SIGHUP reloads the configuration.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::warn;

/// The exit code after a second signal, as a shell reports an interrupted command.
pub const INTERRUPTED: u8 = 130;

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalAction {
    /// Shut down gracefully. Holds the signal's name.
    End(&'static str),
    /// Reload the configuration.
    Reload,
}

/// The signal handlers. Once they are installed, these signals do not terminate the process.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the handlers. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if a handler cannot be registered.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM or SIGINT and returns its name.
    pub async fn shutdown_requested(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.terminate.recv() => SignalAction::End("SIGTERM"),
            _ = self.interrupt.recv() => SignalAction::End("SIGINT"),
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }

    /// Waits for a second shutdown signal during a graceful shutdown.
    pub async fn exit_requested(&mut self) {
        let name = self.shutdown_requested().await;
        warn!("second {name}: exiting immediately");
    }
}
