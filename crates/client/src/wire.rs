//! Helpers between a socket and the codec: the read buffer and timeout detection.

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
        let n = from.read(self.spare(0))?;
        self.advance(n);
        Ok(n)
    }

    /// Returns the space for the next read, which [`Self::advance`] completes. Besides growing for
    /// a frame, a buffer of less than `batch_bytes_max` doubles if the last read has filled it.
    #[doc(hidden)]
    #[inline]
    pub fn spare(&mut self, batch_bytes_max: usize) -> &mut [u8] {
        let was_full = self.end == self.bytes.len();
        if self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        // The splitter rejects an oversized frame by its header, which bounds the growth.
        if self.end == self.bytes.len() || (was_full && self.bytes.len() < batch_bytes_max) {
            self.bytes.resize(self.bytes.len() * 2, 0);
        }
        &mut self.bytes[self.end..]
    }

    /// Frees the space that the unread bytes do not need, down to `capacity`.
    #[doc(hidden)]
    pub fn shrink(&mut self, capacity: usize) {
        let unread = self.unread();
        let capacity = unread.len().next_power_of_two().max(capacity);
        if capacity < self.bytes.len() {
            let mut bytes = vec![0; capacity];
            bytes[..unread.len()].copy_from_slice(unread);
            *self = Self { bytes, start: 0, end: unread.len() };
        }
    }

    /// Adds the first `n` bytes of [`Self::spare`] to the unread ones.
    #[doc(hidden)]
    #[inline]
    pub fn advance(&mut self, n: usize) {
        self.end += n;
        debug_assert!(self.end <= self.bytes.len());
    }

    /// Consumes and returns the first frame. Returns `None` if it is incomplete.
    #[doc(hidden)]
    #[inline]
    pub fn next_frame(&mut self, splitter: Splitter) -> Result<Option<Frame<'_>>, DecodeError> {
        let Some((frame, len)) = splitter.split(&self.bytes[self.start..self.end])? else {
            return Ok(None);
        };
        self.start += len;
        Ok(Some(frame))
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
