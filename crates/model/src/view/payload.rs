//! Payloads and HTTP responses that are read in pieces, so that none is copied whole.

use super::{AdminError, AdminMessage, BoxFuture};
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// The size up to which a payload is copied out of its queue.
pub const COPIED_BYTES_MAX: usize = 1 << 20;

/// The result of a get or a peek.
pub type Streamed = Result<Vec<StreamedMessage>, AdminError>;

/// A payload in memory or in a file.
pub trait Payload: Send + Sync {
    /// Returns the size in bytes.
    fn size(&self) -> usize;
    /// Returns a range within that size, or `None` if it cannot be read. It may block.
    fn piece(&self, range: Range<usize>) -> Option<Cow<'_, [u8]>>;
}

impl Payload for Bytes {
    fn size(&self) -> usize {
        self.len()
    }

    fn piece(&self, range: Range<usize>) -> Option<Cow<'_, [u8]>> {
        self.get(range).map(Cow::Borrowed)
    }
}

/// A message of a get or a peek.
pub struct StreamedMessage {
    /// The message with an empty body.
    pub head: AdminMessage,
    /// The payload, possibly truncated.
    pub payload: Arc<dyn Payload>,
}

impl From<AdminMessage> for StreamedMessage {
    fn from(mut head: AdminMessage) -> Self {
        let body = std::mem::take(&mut head.body);
        Self { head, payload: Arc::new(Bytes::from(body)) }
    }
}

/// The body of an HTTP response, which is produced only as fast as it is read.
pub trait Download: Send {
    /// Waits for the next piece.
    fn next_piece(&mut self) -> BoxFuture<'_, NextPiece>;
}

/// A piece of a [`Download`], `None` at its end, or the reason why it is incomplete.
pub type NextPiece = Result<Option<Bytes>, String>;

impl Download for Option<Bytes> {
    fn next_piece(&mut self) -> BoxFuture<'_, NextPiece> {
        Box::pin(async { Ok(self.take()) })
    }
}

/// A peer's HTTP response whose body is not read yet.
pub struct StreamedResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The body.
    pub body: Box<dyn Download>,
}
