//! Drops the incomplete frames of a connection that only waits for the client's close.
//!
//! A client that is closed in the middle of an upload rarely answers, so its frame would stay in
//! memory until the close times out.

/// The incomplete input from which such a connection drops a frame, in bytes. By then, the start of
/// the frame tells whether it is the close.
const SKIPPED_BYTES_MIN: usize = 2048;

/// Consumes one frame as it arrives, so that the next one is still found.
#[derive(Debug, Default)]
pub struct FrameSkipper {
    n_missing: usize,
}

impl FrameSkipper {
    /// Begins to drop an incomplete frame of `size` bytes, unless little of it has arrived. Returns
    /// the number of bytes consumed.
    pub fn begin(&mut self, arrived: &[u8], size: usize) -> usize {
        assert!(!self.is_skipping() && arrived.len() < size, "the frame must be incomplete");
        if arrived.len() < SKIPPED_BYTES_MIN {
            return 0;
        }
        self.n_missing = size - arrived.len();
        arrived.len()
    }

    /// Consumes the bytes at the start of `input` that belong to that frame, and returns their
    /// number.
    #[inline]
    pub fn resume(&mut self, input: &[u8]) -> usize {
        let n_skipped = self.n_missing.min(input.len());
        self.n_missing -= n_skipped;
        n_skipped
    }

    /// Returns whether the rest of a dropped frame is missing.
    #[must_use]
    pub fn is_skipping(&self) -> bool {
        self.n_missing > 0
    }
}
