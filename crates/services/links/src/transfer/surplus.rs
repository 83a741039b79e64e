//! Limits the bytes that a transfer publishes ahead of the demand. A prefetch count cannot do that,
//! and a queue at its byte limit would drop messages.

/// The bytes published since the destination last had demand and nothing was in flight.
pub(super) struct Surplus {
    bytes: u64,
    bytes_max: u64,
    is_full: bool,
}

impl Surplus {
    pub(super) fn new(bytes_max: Option<u64>) -> Self {
        Self { bytes: 0, bytes_max: bytes_max.unwrap_or(u64::MAX), is_full: false }
    }

    /// Counts a message, unless it does not fit. The first one always fits, because it goes
    /// straight to a consumer.
    pub(super) fn admit(&mut self, message_bytes: usize) -> bool {
        let bytes = self.bytes.saturating_add(message_bytes as u64);
        self.is_full = self.bytes > 0 && bytes > self.bytes_max;
        if !self.is_full {
            self.bytes = bytes;
        }
        !self.is_full
    }

    /// Records that consumers have taken all published messages.
    pub(super) fn clear(&mut self) {
        (self.bytes, self.is_full) = (0, false);
    }

    /// Returns whether a message waits for [`Self::clear`].
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }
}
