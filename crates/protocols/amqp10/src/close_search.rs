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
        let (n_used, body) = match Frame::split(input, frame_max) {
            Ok(Some((frame, len))) => (len, frame.body),
            Ok(None) => match Frame::peek(input) {
                Some((size, body)) => (self.skipper.begin(input, size), body),
                None => return 0,
            },
            Err(_) => return input.len(),
        };
        self.is_close = n_used > 0 && descriptor_code(body) == Ok(Close::CODE);
        n_used
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_close && !self.skipper.is_skipping()
    }
}
