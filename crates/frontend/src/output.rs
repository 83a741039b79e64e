//! The outgoing bytes of a connection: one growing buffer for frames, interleaved with large bodies
//! held by reference, so that a vectored write sends both without copying.
//!
//! This is on the hot path. The socket's writer is the only reader, and decides when to write.
//!
//! The output distinguishes *pushed* messages from *responses*. Deliveries and direct replies are
//! pushed: they do not result from the client's input, so they are no reason to stop reading it.
//! Returns count as pushed too, because many publishers never read them. Everything else, such as
//! method replies and confirms, counts as a response.

pub(crate) mod withheld;

use bytes::{Buf, Bytes, BytesMut};
use leveret_model::BODY_BY_REFERENCE;
use leveret_model::block::UNCOUNTED_BYTES_MAX;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::Range;

use self::withheld::WithheldSet;
use crate::limits::RESPONSE_BYTES_MAX;
use crate::reuse;

/// The largest frame buffer that is reused. Only a burst of direct replies or returns exceeds it,
/// and its memory must not stay with the connection.
const REUSED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes waiting to be written to one socket.
///
/// A position is an offset into all bytes ever appended to `tail`. Invariant: the positions in
/// `shared` never decrease, and lie between `consumed` and `consumed + tail.len()`.
#[derive(Debug, Default)]
pub struct Output {
    tail: BytesMut,
    /// The allocation of `tail` before its last write. Its capacity leaves out what is written.
    allocated: usize,
    /// The position of the first byte of `tail`.
    consumed: u64,
    /// The bodies that are held by reference.
    shared: VecDeque<SharedPart>,
    /// The sum of their [`SharedPart::small_bytes`].
    small_bytes: usize,
    /// The unwritten bytes outside `tail`: those of `shared`, released ones and external ones.
    shared_bytes: usize,
    /// The first unwritten bytes, which the socket's writer keeps elsewhere.
    released: usize,
    total_shared: u64,
    deliveries: Spans,
    direct_replies: Spans,
    returns: Spans,
    withheld: Option<Box<WithheldSet>>,
}

/// A body, or a part of one, that is held by reference.
#[derive(Debug)]
struct SharedPart {
    /// The position in `tail` at which it is inserted.
    position: u64,
    bytes: Bytes,
    /// The memory that it keeps until it is written, unless the body carries its own charge.
    small_bytes: usize,
}

/// The unwritten parts of the output that hold one kind of message.
#[derive(Debug, Default)]
struct Spans {
    /// Ascending, disjoint ranges of [`Output::total`].
    ranges: VecDeque<Range<u64>>,
    /// The sum of their lengths.
    len: usize,
}

impl Spans {
    fn push(&mut self, range: Range<u64>) {
        self.len += (range.end - range.start) as usize;
        match self.ranges.back_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ if range.is_empty() => {}
            _ => self.ranges.push_back(range),
        }
    }

    /// Removes everything below `written`.
    fn trim(&mut self, written: u64) {
        while let Some(first) = self.ranges.front_mut().filter(|first| first.start < written) {
            let end = first.end.min(written);
            self.len -= (end - first.start) as usize;
            first.start = end;
            if first.is_empty() {
                self.ranges.pop_front();
            }
        }
    }
}

impl Output {
    /// Creates an empty output without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the buffer for frames. Callers must only append, because its content may already be
    /// partly written.
    pub fn buf(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// Appends a body by reference. Nothing is copied.
    pub fn push_shared(&mut self, bytes: Bytes) {
        let len = bytes.len();
        self.push_reference(bytes, if len <= UNCOUNTED_BYTES_MAX { len } else { 0 });
    }

    /// Like [`Self::push_shared`], for a part of a body.
    #[doc(hidden)]
    pub fn push_part(&mut self, body: &Bytes, part: Range<usize>) {
        // The last part keeps the whole body when the others are written.
        let kept = if part.end == body.len() { body.len() } else { part.len() };
        let small_bytes = if body.len() <= UNCOUNTED_BYTES_MAX { kept } else { 0 };
        self.push_reference(body.slice(part), small_bytes);
    }

    fn push_reference(&mut self, bytes: Bytes, small_bytes: usize) {
        if bytes.is_empty() {
            return;
        }
        self.small_bytes += small_bytes;
        self.shared_bytes += bytes.len();
        self.total_shared += bytes.len() as u64;
        self.shared.push_back(SharedPart { position: self.position(), bytes, small_bytes });
    }

    /// Counts bytes that a protocol without a wire format holds for its client, so that the same
    /// backpressure, leases and statistics apply to them. Such a protocol appends nothing else.
    #[doc(hidden)]
    pub fn push_external(&mut self, n: usize) {
        debug_assert!(self.tail.is_empty() && self.shared.is_empty());
        self.shared_bytes += n;
        self.total_shared += n as u64;
    }

    /// Returns the number of bytes not yet written to the socket.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tail.len() + self.shared_bytes
    }

    /// Returns the memory of the buffer and the small bodies, or of the messages that no queue
    /// holds if that is more, plus that of the withheld bytes.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn memory(&self) -> usize {
        let own = self.allocated.max(self.tail.capacity()) + self.small_bytes;
        own.max(self.unqueued_len()) + self.withheld_memory()
    }

    /// Returns the bytes that wait for the client's flow control before they enter the output.
    #[doc(hidden)]
    pub fn withheld_mut(&mut self) -> &mut WithheldSet {
        self.withheld.get_or_insert_default()
    }

    /// Returns their [`WithheldSet::memory`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn withheld_memory(&self) -> usize {
        self.withheld.as_ref().map_or(0, |withheld| withheld.memory())
    }

    /// Returns whether some of them have waited for the client to read, and can go on.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn has_room_for_withheld(&self) -> bool {
        self.withheld.as_ref().is_some_and(|withheld| withheld.has_room_beside(self.len()))
    }

    /// Returns at least the bytes of returns and direct replies that are in memory.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn unqueued_len(&self) -> usize {
        (self.returns.len + self.direct_replies.len).min(self.len() - self.released)
    }

    /// Frees the first `n` bytes of [`Self::chunks`], which the caller has copied. They count as
    /// unwritten until [`Self::advance`] passes them.
    #[doc(hidden)]
    pub fn release(&mut self, n: usize) {
        self.remove(n);
        self.released += n;
        self.shared_bytes += n;
    }

    /// Releases all bytes in memory, each piece once `copy` has succeeded for it.
    ///
    /// # Errors
    /// Fails if `copy` does. The rest is still in memory then.
    #[doc(hidden)]
    pub fn release_with(
        &mut self,
        mut copy: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        while self.len_in_memory() > 0 {
            let mut first = [IoSlice::new(&[])];
            assert_eq!(self.chunks(&mut first), 1, "external bytes cannot be released");
            copy(&first[0])?;
            self.release(first[0].len());
        }
        self.free_buffer();
        Ok(())
    }

    /// Returns the number of released bytes, which must be written before [`Self::chunks`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn released_len(&self) -> usize {
        self.released
    }

    /// Returns the number of unwritten bytes that are not released.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn len_in_memory(&self) -> usize {
        self.len() - self.released_len()
    }

    /// Returns whether unwritten or withheld bytes are in memory.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn holds_memory(&self) -> bool {
        self.len_in_memory() > 0 || self.withheld_memory() > 0
    }

    /// Frees the buffer and the lists that are empty.
    #[doc(hidden)]
    pub fn free_buffer(&mut self) {
        if self.tail.is_empty() {
            (self.tail, self.allocated) = (BytesMut::new(), 0);
        }
        reuse::release_if_empty(&mut self.shared);
        for spans in [&mut self.deliveries, &mut self.direct_replies, &mut self.returns] {
            reuse::release_if_empty(&mut spans.ranges);
        }
    }

    /// Returns whether everything has been written.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tail.is_empty() && self.shared_bytes == 0
    }

    /// Returns the number of bytes ever appended. The heartbeat timer uses it to detect outgoing
    /// traffic.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.position() + self.total_shared
    }

    /// Marks the bytes appended since [`Output::total`] was `start` as deliveries. None of them may
    /// have been written or marked yet.
    pub fn mark_deliveries(&mut self, start: u64) {
        self.deliveries.push(start..self.total());
    }

    /// Like [`Output::mark_deliveries`], for direct replies.
    pub fn mark_direct_replies(&mut self, start: u64) {
        self.direct_replies.push(start..self.total());
    }

    /// Like [`Output::mark_deliveries`], for returned messages.
    #[doc(hidden)]
    pub fn mark_returns(&mut self, start: u64) {
        self.returns.push(start..self.total());
    }

    /// Returns the number of unwritten bytes of returned messages.
    #[doc(hidden)]
    #[must_use]
    pub fn returns_len(&self) -> usize {
        self.returns.len
    }

    /// Returns the number of unwritten bytes of direct replies.
    #[must_use]
    pub fn direct_replies_len(&self) -> usize {
        self.direct_replies.len
    }

    /// Returns whether the unwritten responses exceed [`RESPONSE_BYTES_MAX`]. No input may be
    /// processed while they do.
    #[inline]
    #[must_use]
    pub fn has_too_many_responses(&self) -> bool {
        let pushed = self.deliveries.len + self.direct_replies.len + self.returns.len;
        self.len() > RESPONSE_BYTES_MAX + pushed
    }

    /// Fills `slices` with the next bytes to write, in order, and returns how many slices it
    /// filled.
    pub fn chunks<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        let mut offset = 0;
        let mut put = |bytes: &'a [u8]| {
            if bytes.is_empty() {
                return true;
            }
            let Some(slot) = slices.get_mut(filled) else { return false };
            *slot = IoSlice::new(bytes);
            filled += 1;
            true
        };
        for part in &self.shared {
            let end = (part.position - self.consumed) as usize;
            if !put(&self.tail[offset..end]) || !put(&part.bytes) {
                return filled;
            }
            offset = end;
        }
        put(&self.tail[offset..]);
        filled
    }

    /// Removes `n` written bytes. `n` must not exceed [`Output::len`].
    pub fn advance(&mut self, n: usize) {
        let written = self.total() - self.len().saturating_sub(n) as u64;
        self.deliveries.trim(written);
        self.direct_replies.trim(written);
        self.returns.trim(written);
        let n_released = n.min(self.released);
        self.released -= n_released;
        self.shared_bytes -= n_released;
        self.remove(n - n_released);
    }

    /// Appends the first `n` bytes of [`Self::chunks`] to `other`, and removes them.
    fn move_to(&mut self, other: &mut Self, mut n: usize) {
        while n > 0 {
            let mut step = n.min(self.len_before_shared());
            other.tail.extend_from_slice(&self.tail[..step]);
            if step == 0 {
                let SharedPart { bytes, small_bytes, .. } = &self.shared[0];
                step = n.min(bytes.len());
                if step < BODY_BY_REFERENCE {
                    other.tail.extend_from_slice(&bytes[..step]);
                } else {
                    let kept = if step == bytes.len() { usize::MAX } else { step };
                    other.push_reference(bytes.slice(..step), kept.min(*small_bytes));
                }
            }
            self.remove(step);
            n -= step;
        }
    }

    #[inline]
    fn len_before_shared(&self) -> usize {
        match self.shared.front() {
            Some(part) => (part.position - self.consumed) as usize,
            None => self.tail.len(),
        }
    }

    #[inline]
    fn remove(&mut self, mut n: usize) {
        while n > 0 {
            let step = n.min(self.len_before_shared());
            self.consume_tail(step);
            n -= step;
            if n == 0 {
                break;
            }
            let Some(part) = self.shared.front_mut() else {
                debug_assert!(n <= self.shared_bytes, "advanced past the end of the output");
                self.shared_bytes = self.shared_bytes.saturating_sub(n);
                break;
            };
            let step = n.min(part.bytes.len());
            part.bytes.advance(step);
            self.shared_bytes -= step;
            n -= step;
            if part.bytes.is_empty() {
                self.small_bytes -= part.small_bytes;
                self.shared.pop_front();
            }
        }
    }

    fn consume_tail(&mut self, n: usize) {
        self.consumed += n as u64;
        self.allocated = self.allocated.max(self.tail.capacity());
        if n < self.tail.len() {
            return self.tail.advance(n);
        }
        // Clearing keeps the capacity for the next batch; advancing would lose it.
        self.tail.clear();
        if self.allocated > REUSED_BYTES_MAX {
            self.free_buffer();
        }
    }

    fn position(&self) -> u64 {
        self.consumed + self.tail.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(out: &mut Output, step: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while !out.is_empty() {
            let mut slices = [IoSlice::new(&[]); 3];
            let n = out.chunks(&mut slices);
            let bytes: Vec<u8> = slices[..n].iter().flat_map(|s| s.iter().copied()).collect();
            let take = step.min(bytes.len());
            all.extend_from_slice(&bytes[..take]);
            out.advance(take);
        }
        all
    }

    #[test]
    fn bytes_are_written_in_append_order() {
        for step in 1..12 {
            let mut out = Output::new();
            out.buf().extend_from_slice(b"ab");
            out.push_shared(Bytes::from_static(b"CDE"));
            out.push_shared(Bytes::from_static(b"F"));
            out.buf().extend_from_slice(b"gh");
            out.push_shared(Bytes::from_static(b"IJ"));
            assert_eq!(out.len(), 10);
            assert_eq!(drain(&mut out, step), b"abCDEFghIJ", "in steps of {step}");
            out.buf().extend_from_slice(b"k");
            assert_eq!(drain(&mut out, step), b"k");
            assert_eq!(out.total(), 11);
        }
    }

    #[test]
    fn only_unwritten_responses_count_towards_the_limit() {
        let large = Bytes::from(vec![0; RESPONSE_BYTES_MAX]);
        let mut out = Output::new();
        out.buf().extend_from_slice(b"a");
        for mark in [Output::mark_deliveries, Output::mark_direct_replies, Output::mark_returns] {
            let start = out.total();
            out.buf().extend_from_slice(b"head");
            out.push_shared(large.clone());
            mark(&mut out, start);
        }
        assert!(!out.has_too_many_responses());
        out.push_shared(large);
        assert!(out.has_too_many_responses());
        out.advance(1);
        assert!(!out.has_too_many_responses());
        out.buf().extend_from_slice(b"b");
        for _ in 0..6 {
            out.advance(RESPONSE_BYTES_MAX / 2 + 2);
            assert!(out.has_too_many_responses(), "only pushed messages were written");
        }
        out.advance(1);
        assert!(!out.has_too_many_responses());
    }

    #[test]
    fn small_bodies_count_until_they_are_written_and_parts_of_large_ones_do_not() {
        let mut out = Output::new();
        out.push_part(&vec![0; UNCOUNTED_BYTES_MAX + 1].into(), 0..5_000);
        assert_eq!(out.memory(), 0);
        let body = Bytes::from(vec![0; 8_000]);
        out.push_part(&body, 0..5_000);
        out.push_part(&body, 5_000..8_000);
        out.push_shared(vec![0; 6_000].into());
        let memory_after = |n| {
            out.advance(n);
            out.memory()
        };
        assert_eq!([5_000, 7_999, 6_000, 1].map(memory_after), [19_000, 14_000, 6_000, 0]);
    }

    #[test]
    fn written_part_of_the_buffer_counts_until_the_buffer_is_freed() {
        let mut out = Output::new();
        out.buf().resize(100_000, 0);
        for n in [99_999, 1] {
            out.advance(n);
            assert_eq!(out.memory(), 100_000);
        }
        out.free_buffer();
        assert_eq!(out.memory(), 0);
    }

    #[test]
    fn oversized_buffer_is_freed_once_it_is_written() {
        for (len, is_kept) in [(REUSED_BYTES_MAX, true), (REUSED_BYTES_MAX + 1, false)] {
            let mut out = Output::new();
            out.buf().resize(len, 0);
            out.advance(len - 1);
            out.advance(1);
            assert_eq!(out.buf().try_reclaim(REUSED_BYTES_MAX), is_kept);
        }
    }

    #[test]
    fn appending_between_partial_writes_keeps_the_order() {
        let mut out = Output::new();
        out.buf().extend_from_slice(b"abc");
        out.advance(2);
        out.push_shared(Bytes::from_static(b"XY"));
        out.buf().extend_from_slice(b"d");
        assert_eq!(drain(&mut out, 100), b"cXYd");
    }
}
