//! Helpers between a blocking socket and the codec: the read buffer and timeout detection.

use std::io::{self, Read};

use leveret_codec::{DecodeError, Frame, Method, Splitter, decode_method};

use crate::error::ClientError;

/// Bytes read from a socket and not yet consumed.
#[derive(Debug)]
pub struct ReadBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl ReadBuffer {
    /// Creates a buffer that reads up to `capacity` bytes at once.
    pub fn new(capacity: usize) -> Self {
        Self { bytes: vec![0; capacity], start: 0, end: 0 }
    }

    /// Returns the unconsumed bytes.
    #[inline]
    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Discards the first `n` unread bytes.
    #[inline]
    pub fn consume(&mut self, n: usize) {
        self.start += n;
        debug_assert!(self.start <= self.end);
    }

    /// Reads once from `from`; `Ok(0)` means end of stream. Unread bytes first move to the front,
    /// and the buffer grows if a frame does not fit.
    pub fn fill(&mut self, from: &mut impl Read) -> io::Result<usize> {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.end == self.bytes.len() {
            self.bytes.resize(self.end * 2, 0);
        }
        let n = from.read(&mut self.bytes[self.end..])?;
        self.end += n;
        Ok(n)
    }

    /// Passes the first frame to `f` and consumes it. Returns `None` if the frame is incomplete.
    pub fn take_frame<T, E: From<DecodeError>>(
        &mut self,
        splitter: Splitter,
        f: impl FnOnce(Frame<'_>) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        let Some((frame, len)) = splitter.split(self.unread())? else { return Ok(None) };
        let taken = f(frame)?;
        self.consume(len);
        Ok(Some(taken))
    }
}

/// Decodes the payload of a method frame.
#[inline]
pub fn decode_method_frame<'a>(frame: &Frame<'a>) -> Result<Method<'a>, ClientError> {
    Ok(decode_method(frame.payload)?)
}

/// Returns whether a read or write merely timed out or was interrupted, and can be retried.
#[inline]
pub fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}
