//! Counts the connections that the memory budget closes, by reason.

use std::sync::atomic::{AtomicU64, Ordering};

/// The reason why the budget closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// A message is larger than the overdraft.
    MessageTooLarge,
    /// The incomplete messages together exceed the limit and the overdraft.
    UploadsTooLarge,
    /// An upload without progress keeps others waiting.
    UploadStalled,
    /// The client does not read its returns and direct replies.
    UnreadOutput,
}

impl CloseReason {
    const ALL: [Self; 4] =
        [Self::MessageTooLarge, Self::UploadsTooLarge, Self::UploadStalled, Self::UnreadOutput];

    /// Returns its name in the HTTP API and the metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MessageTooLarge => "message_too_large",
            Self::UploadsTooLarge => "uploads_too_large",
            Self::UploadStalled => "upload_stalled",
            Self::UnreadOutput => "unread_output",
        }
    }
}

/// The closed connections since the node started.
#[derive(Debug, Default)]
pub struct CloseCounts([AtomicU64; CloseReason::ALL.len()]);

impl CloseCounts {
    /// Counts one connection.
    pub fn add(&self, reason: CloseReason) {
        self.0[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns every reason with its count, even if that is 0.
    pub fn by_reason(&self) -> impl Iterator<Item = (CloseReason, u64)> {
        let count = |reason: CloseReason| self.0[reason as usize].load(Ordering::Relaxed);
        CloseReason::ALL.into_iter().map(move |reason| (reason, count(reason)))
    }
}
