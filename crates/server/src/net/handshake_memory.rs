//! Bounds the memory that clients hold before their login: in a TLS handshake, a WebSocket upgrade,
//! the handshake of a protocol, or the head of an HTTP request.
//!
//! This total is separate from the node's memory budget, so such clients cannot make others wait.
//! They do not wait either: a handshake beyond that total is closed if memory is short.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::monitor::resources;

/// The size up to which a handshake is closed only if the memory is full, so that larger ones
/// cannot lock out a login with a password.
const SMALL_BYTES_MAX: usize = 4096;

/// How far on the way from the watermark to the limit the memory counts as full, in eighths.
const FULL_EIGHTHS: u64 = 5;

/// The most bytes per read. Input behind a login then stays in the socket, and the buffer of an
/// HTTP connection, which grows with its reads, stays small.
pub(super) const READ_BYTES_MAX: usize = 16 * 1024;

/// The divisor of the memory watermark that gives the room for all handshakes.
const WATERMARK_SHARE: u64 = 6;

/// The room for the handshakes of all listeners.
static ROOM: Room = Room::new(usize::MAX, u64::MAX, u64::MAX);

/// Fits the room for handshakes to the memory of the container or machine, and its watermark.
pub(crate) fn scale_to_memory(memory_bytes: u64, watermark_bytes: u64) {
    let room_bytes = watermark_bytes / WATERMARK_SHARE;
    ROOM.limit.store(usize::try_from(room_bytes).unwrap_or(usize::MAX), Ordering::Relaxed);
    ROOM.short_from.store(watermark_bytes - room_bytes, Ordering::Relaxed);
    let full_bytes = watermark_bytes + (memory_bytes - watermark_bytes) / 8 * FULL_EIGHTHS;
    ROOM.full_from.store(full_bytes, Ordering::Relaxed);
}

/// Returns whether the memory has no room even for small handshakes.
pub(super) fn is_memory_full() -> bool {
    has_reached(&ROOM.full_from)
}

fn has_reached(resident_bytes: &AtomicU64) -> bool {
    resources::resident_bytes().unwrap_or(0) >= resident_bytes.load(Ordering::Relaxed)
}

struct Room {
    used: AtomicUsize,
    limit: AtomicUsize,
    /// The resident bytes from which the limit applies.
    short_from: AtomicU64,
    /// The same for small handshakes.
    full_from: AtomicU64,
}

impl Room {
    const fn new(limit: usize, short_from: u64, full_from: u64) -> Self {
        Self {
            used: AtomicUsize::new(0),
            limit: AtomicUsize::new(limit),
            short_from: AtomicU64::new(short_from),
            full_from: AtomicU64::new(full_from),
        }
    }
}

/// The largest size that one handshake has had. It counts until this is dropped.
pub(super) struct HandshakeCharge {
    room: &'static Room,
    bytes: usize,
}

impl Default for HandshakeCharge {
    fn default() -> Self {
        Self { room: &ROOM, bytes: 0 }
    }
}

impl HandshakeCharge {
    /// Records that the handshake holds `held_bytes`. After an error the caller must close it.
    pub(super) fn grow_to(&mut self, held_bytes: usize) -> io::Result<()> {
        let further = held_bytes.saturating_sub(self.bytes);
        if further == 0 {
            return Ok(());
        }
        self.bytes += further;
        let used = self.room.used.fetch_add(further, Ordering::Relaxed) + further;
        let limit = self.room.limit.load(Ordering::Relaxed);
        let is_small = held_bytes <= SMALL_BYTES_MAX;
        let applies_from = if is_small { &self.room.full_from } else { &self.room.short_from };
        if used > limit && has_reached(applies_from) {
            return Err(io::Error::other(format!(
                "memory is short, and clients that have not logged in hold over {limit} bytes"
            )));
        }
        Ok(())
    }
}

impl Drop for HandshakeCharge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.room.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// Counts what a [`Metered`] stream reads.
#[derive(Clone, Default)]
pub(super) struct Meter(Arc<Mutex<Count>>);

#[derive(Default)]
struct Count {
    charge: HandshakeCharge,
    read_bytes: usize,
    is_suspended: bool,
}

impl Meter {
    /// Stops counting, because the input has a bound of its own. The charge stays.
    pub(super) fn suspend(&self) {
        self.0.lock().is_suspended = true;
    }

    /// Counts further input as a new handshake that reuses the memory of the last.
    pub(super) fn restart(&self) {
        let mut count = self.0.lock();
        count.read_bytes = 0;
        count.is_suspended = false;
    }

    fn add(&self, bytes: usize) -> io::Result<()> {
        let count = &mut *self.0.lock();
        if count.is_suspended {
            return Ok(());
        }
        count.read_bytes += bytes;
        count.charge.grow_to(count.read_bytes)
    }
}

/// A stream whose input counts as a handshake. A read fails if that has no room.
pub(crate) struct Metered<S> {
    stream: S,
    meter: Option<Meter>,
}

impl<S> Metered<S> {
    pub(super) fn new(stream: S, meter: Meter) -> Self {
        Self { stream, meter: Some(meter) }
    }

    /// Lets all further input pass.
    pub(super) fn end_handshake(&mut self) {
        self.meter = None;
    }

    pub(super) fn inner(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, meter } = &mut *self;
        let Some(meter) = meter else { return Pin::new(stream).poll_read(cx, buffer) };
        let room_bytes = buffer.remaining().min(READ_BYTES_MAX);
        let mut room = ReadBuf::new(buffer.initialize_unfilled_to(room_bytes));
        ready!(Pin::new(stream).poll_read(cx, &mut room))?;
        let n = room.filled().len();
        meter.add(n)?;
        buffer.advance(n);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_only_while_memory_is_short() {
        static FREE: Room = Room::new(100, u64::MAX, u64::MAX);
        assert!(HandshakeCharge { room: &FREE, bytes: 0 }.grow_to(1 << 20).is_ok());
    }

    #[test]
    fn small_handshakes_pass_while_memory_is_short() {
        static SHORT: Room = Room::new(10_000, 0, u64::MAX);
        let [mut first, mut second, mut third] =
            [(); 3].map(|()| HandshakeCharge { room: &SHORT, bytes: 0 });
        assert!(first.grow_to(10_000).is_ok());
        assert!(second.grow_to(SMALL_BYTES_MAX).is_ok());
        assert!(second.grow_to(SMALL_BYTES_MAX + 1).is_err());
        assert!(first.grow_to(10_000).is_ok());
        drop((first, second));
        assert!(third.grow_to(10_000).is_ok());
    }

    #[test]
    fn small_handshakes_share_the_limit_while_memory_is_full() {
        static FULL: Room = Room::new(100, 0, 0);
        let [mut first, mut second] = [(); 2].map(|()| HandshakeCharge { room: &FULL, bytes: 0 });
        assert!(first.grow_to(100).is_ok());
        assert!(second.grow_to(1).is_err());
    }

    #[test]
    fn meter_counts_the_largest_head_and_no_body() {
        static SHORT: Room = Room::new(10_000, 0, u64::MAX);
        let meter = Meter::default();
        meter.0.lock().charge.room = &SHORT;
        for _ in 0..3 {
            assert!(meter.add(10_000).is_ok());
            meter.suspend();
            assert!(meter.add(1 << 20).is_ok());
            meter.restart();
        }
        assert!(meter.add(10_001).is_err());
    }
}
