//! What can end a run early, in words that say what to do about it.

use std::io;
use std::path::PathBuf;

use leveret_client::ClientError;
use leveret_codec::DecodeError;
use leveret_store::StoreError;
use thiserror::Error;

/// Why a run failed.
#[derive(Debug, Error)]
pub enum PerfError {
    /// The connection to the broker failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An option makes no sense.
    #[error("{0}")]
    Options(String),
    /// The null relay's address is taken or not ours.
    #[error("cannot listen at {address}: {source}")]
    Listen {
        /// `host:port`.
        address: String,
        /// What the system said.
        source: io::Error,
    },
    /// The raw log cannot be written.
    #[error("cannot measure the disk in {}: {error}", dir.display())]
    RawLog {
        /// The directory.
        dir: PathBuf,
        /// What the store said.
        error: StoreError,
    },
    /// The broker cancelled a consumer, for example since its queue was deleted.
    #[error("the broker cancelled the consumer of {queue}: was the queue deleted?")]
    Cancelled {
        /// The queue, or the consumer's tag.
        queue: String,
    },
    /// Ctrl-C before the run began.
    #[error("interrupted before the run began")]
    Interrupted,
    /// One of our threads panicked.
    #[error("a thread of the load generator failed; this is a defect of leveret perf")]
    Thread,
}

impl PerfError {
    /// The broker said nothing, as opposed to something that is wrong: expected from one that is
    /// blocked or overloaded when a run ends.
    pub(super) fn is_silence(&self) -> bool {
        matches!(self, Self::Client(ClientError::NoAnswer { .. }))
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
