//! Finds the client's `close` in the input that follows the broker's.

use leveret_amqp10::{Close, Frame, descriptor_code};
use leveret_frontend::connection::FrameSkipper;

/// Discards frames until the `close` has arrived completely.
#[derive(Debug, Default)]
pub(crate) struct CloseSearch {
    skipper: FrameSkipper,
    /// Whether the last frame that was consumed, or is being skipped, is the `close`.
    is_close: bool,
}

impl CloseSearch {
    /// Consumes up to one frame, and returns the number of bytes.
    pub(crate) fn receive(&mut self, input: &[u8], frame_max: u32) -> usize {
        if self.skipper.is_skipping() {
            return self.skipper.resume(input);
        }
        let (frame, size) = match Frame::split_start(input, frame_max) {
            Ok(Some(start)) => start,
            Ok(None) => return 0,
            Err(_) => return input.len(),
        };
        let n_used = if size <= input.len() { size } else { self.skipper.begin(input, size) };
        self.is_close = n_used > 0 && descriptor_code(frame.body) == Ok(Close::CODE);
        n_used
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_close && !self.skipper.is_skipping()
    }
}
