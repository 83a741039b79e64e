//! The signals of the process: SIGTERM and Ctrl-C ask for a graceful end, a second one for an
//! end at once, SIGHUP for the configuration to be read again.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::warn;

/// What the process ends with when it was told twice: as a shell reports an interrupted command.
pub const INTERRUPTED: u8 = 130;

/// What a signal asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// A graceful end, by the signal of this name.
    End(&'static str),
    /// The configuration to be read again.
    Reload,
}

/// The signals that are listened to. From its making on, none of them ends the process by itself.
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Starts listening. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When the system refuses a handler.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for a request to end, and returns its name.
    pub async fn end_requested(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Waits for whatever comes first.
    pub async fn next(&mut self) -> Asked {
        tokio::select! {
            _ = self.terminate.recv() => Asked::End("SIGTERM"),
            _ = self.interrupt.recv() => Asked::End("SIGINT"),
            _ = self.hangup.recv() => Asked::Reload,
        }
    }

    /// Waits for a second request to end while the first is being carried out.
    pub async fn end_demanded(&mut self) {
        let name = self.end_requested().await;
        warn!("{name} again: ending at once");
    }
}
