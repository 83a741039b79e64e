//! Between a blocking socket and the codec: the read buffer, and what a timeout looks like.

use std::io::{self, Read};

use leveret_codec::{DecodeError, Frame, Method, Splitter, decode_method};

use crate::error::ClientError;

/// The bytes read from a socket and not looked at yet.
#[derive(Debug)]
pub struct ReadBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl ReadBuffer {
    /// A buffer that reads up to `capacity` bytes at once.
    pub fn new(capacity: usize) -> Self {
        Self { bytes: vec![0; capacity], start: 0, end: 0 }
    }

    /// What is there.
    #[inline]
    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Forgets the first `n` unread bytes.
    #[inline]
    pub fn consume(&mut self, n: usize) {
        self.start += n;
        debug_assert!(self.start <= self.end);
    }

    /// One read. `Ok(0)` is the end of the stream. What is unread moves to the front first; a frame
    /// that is larger than the buffer makes it grow.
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

    /// Takes the first frame out, when it is whole, and hands it to `f`.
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

/// The method in a method frame.
#[inline]
pub fn method<'a>(frame: &Frame<'a>) -> Result<Method<'a>, ClientError> {
    Ok(decode_method(frame.payload)?)
}

/// Whether a blocking read or write only ran into its timeout.
#[inline]
pub fn timed_out(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}
