//! Sockets of the workers' tasks.
//!
//! The poller is edge-triggered, and every event wakes the socket's task. A socket therefore
//! stores no waker, and works only in the task that it was created for.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use mio::event::Event;
use mio::net::{TcpListener, TcpStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const READABLE: u8 = 1;

/// The stream has ended or failed. No further event follows, so a short read does not clear this.
const ENDED: u8 = 2;

const WRITABLE: u8 = 4;

/// The events of a socket that no system call has used up.
///
/// A flag is cleared before the call that it permits, so an event during the call is not lost.
pub(super) struct Readiness(AtomicU8);

impl Readiness {
    pub(super) fn new() -> Self {
        Self(AtomicU8::new(READABLE))
    }

    pub(super) fn note(&self, event: &Event) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        self.set(
            flag(event.is_readable(), READABLE)
                | flag(event.is_read_closed() || event.is_error(), ENDED)
                | flag(
                    event.is_writable() || event.is_write_closed() || event.is_error(),
                    WRITABLE,
                ),
        );
    }

    fn set(&self, flags: u8) {
        self.0.fetch_or(flags, Ordering::AcqRel);
    }

    /// Clears `flags`, and returns those of them that were set.
    fn take(&self, flags: u8) -> u8 {
        if self.0.load(Ordering::Acquire) & flags == 0 {
            return 0;
        }
        self.0.fetch_and(!flags, Ordering::AcqRel) & flags
    }
}

/// A registered stream or listener.
pub(crate) struct Socket<S = TcpStream> {
    io: S,
    readiness: Arc<Readiness>,
    /// Whether the last write found the send buffer full.
    is_full: bool,
}

impl<S> Socket<S> {
    pub(super) fn new(io: S, readiness: Arc<Readiness>) -> Self {
        Self { io, readiness, is_full: false }
    }

    /// Returns the system's socket, for calls that bypass the readiness state.
    pub(crate) fn io(&self) -> &S {
        &self.io
    }
}

impl Socket<TcpListener> {
    /// Waits for the next client.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        std::future::poll_fn(|_| pending_if_blocked(self.io.accept())).await
    }
}

impl Socket {
    /// Returns whether a read may succeed before the next event.
    pub(crate) fn may_have_input(&self) -> bool {
        self.readiness.0.load(Ordering::Acquire) & (READABLE | ENDED) != 0
    }

    /// Returns whether the peer has closed or reset the stream. Its input may still be unread.
    #[inline]
    pub(crate) fn is_read_closed(&self) -> bool {
        self.readiness.0.load(Ordering::Acquire) & ENDED != 0
    }

    /// Waits for input, and copies it without consuming it.
    pub(crate) async fn peek(&self, room: &mut [u8]) -> io::Result<usize> {
        std::future::poll_fn(|_| pending_if_blocked(self.io.peek(room))).await.inspect(|_| {
            self.readiness.set(READABLE);
        })
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let flags = self.readiness.take(READABLE | ENDED);
        if flags == 0 {
            return Poll::Pending;
        }
        let room = buffer.initialize_unfilled();
        let read = std::task::ready!(pending_if_blocked(self.io.read(room)));
        // A short read has emptied the socket, and more data causes a new event.
        if flags & ENDED != 0 || !read.as_ref().is_ok_and(|n| (1..room.len()).contains(n)) {
            self.readiness.set(flags);
        }
        Poll::Ready(read.map(|n| buffer.advance(n)))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_full && self.readiness.take(WRITABLE) == 0 {
            return Poll::Pending;
        }
        let written = pending_if_blocked(match slices {
            // `send` is cheaper than `writev`.
            [bytes] => self.io.write(bytes),
            _ => self.io.write_vectored(slices),
        });
        self.is_full = written.is_pending();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.io.shutdown(Shutdown::Write))
    }
}

fn pending_if_blocked<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
