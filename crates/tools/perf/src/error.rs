//! The errors that end a run.

use std::io;
use std::path::PathBuf;

use leveret_client::ClientError;
use leveret_codec::DecodeError;
use leveret_store::StoreError;
use thiserror::Error;

/// The reason why a run failed.
#[derive(Debug, Error)]
pub enum PerfError {
    /// The connection to the broker failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An option is invalid or conflicts with another.
    #[error("{0}")]
    Options(String),
    /// The null relay cannot bind its address.
    #[error("cannot listen at {address}: {source}")]
    Listen {
        /// `host:port`.
        address: String,
        /// The operating system error.
        source: io::Error,
    },
    /// The raw log cannot be written.
    #[error("cannot measure the disk in {}: {error}", dir.display())]
    RawLog {
        /// The `--raw-log` directory.
        dir: PathBuf,
        /// The store's error.
        error: StoreError,
    },
    /// The broker cancelled a consumer, for example because its queue was deleted.
    #[error("the broker cancelled the consumer of {queue}: was the queue deleted?")]
    Cancelled {
        /// The queue name, or the consumer tag if the queue is unknown.
        queue: String,
    },
    /// Ctrl-C was pressed before the run started.
    #[error("interrupted before the run started")]
    Interrupted,
    /// A worker thread panicked.
    #[error("a worker thread panicked; this is a bug in leveret perf")]
    Thread,
}

impl PerfError {
    /// Returns whether the broker failed to respond in time, which is expected from a blocked or
    /// overloaded broker at the end of a run.
    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, Self::Client(ClientError::Timeout { .. }))
    }
}

impl From<io::Error> for PerfError {
    fn from(error: io::Error) -> Self {
        Self::Client(error.into())
    }
}

impl From<DecodeError> for PerfError {
    fn from(error: DecodeError) -> Self {
        Self::Client(error.into())
    }
}
