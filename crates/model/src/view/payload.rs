//! Messages of a get or a peek whose payloads are read in pieces, so that none is copied whole.

use super::{AdminError, AdminMessage};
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

impl Payload for Vec<u8> {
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

impl StreamedMessage {
    /// Copies the payload into the message.
    ///
    /// # Errors
    /// If the payload cannot be read.
    pub fn into_whole(self) -> Result<AdminMessage, AdminError> {
        let Self { head, payload } = self;
        let Some(body) = payload.piece(0..payload.size()).map(Cow::into_owned) else {
            return Err(AdminError { code: 541, text: "cannot read the payload".to_owned() });
        };
        Ok(AdminMessage { body, ..head })
    }
}

impl From<AdminMessage> for StreamedMessage {
    fn from(mut head: AdminMessage) -> Self {
        let body = std::mem::take(&mut head.body);
        Self { head, payload: Arc::new(body) }
    }
}
