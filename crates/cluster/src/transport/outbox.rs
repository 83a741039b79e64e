//! The frames that wait for one peer's connection, and the choice of the thread that writes them.
//!
//! The thread that queues a small batch writes it at once if the connection is idle, which saves a
//! task switch on the path of a confirm. The connection's task encodes and writes everything else,
//! so that bulk traffic to different peers uses different cores.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use leveret_model::view::LinkTiming;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tracing::Span;

use super::link_timer::LinkTimer;
use super::read_lag::now;
use super::stream::Writer;
use crate::ids::Incarnation;
use crate::wire::{Frame, PeerFrame};

/// The queued bytes per peer at which no more frames are taken until they are written. It is small
/// because no frame passes another here. A peer that stops reading is disconnected by the watchdog.
const OUTBOX_BYTES_MAX: usize = 512 << 10;

/// The size from which queued frames are not written directly.
const SMALL_BYTES: usize = 16 << 10;

/// The size that is assumed for a frame or replication message without its payload.
const OVERHEAD_BYTES: usize = 64;

/// The capacity that an empty buffer retains.
const IDLE_BUFFER_BYTES: usize = 1 << 20;

/// The frames that wait to be sent to one peer.
#[derive(Default)]
pub(super) struct Outbox {
    inner: Mutex<Inner>,
    /// Wakes the connection's task.
    more: Notify,
}

#[derive(Default)]
struct Inner {
    /// The connection's span; `None` while the outbox is closed.
    span: Option<Span>,
    /// The protocol version of the connection.
    version: u16,
    /// The connection's write half, while its task is not writing.
    writer: Option<Writer>,
    /// The rest of a direct write. It precedes `frames`.
    bytes: Vec<u8>,
    frames: Vec<PeerFrame>,
    /// The approximate size of `frames`.
    frame_bytes: usize,
    /// Whether the batch that is being written has a frame that would fill the outbox. Nothing is
    /// taken meanwhile, because the next frame may be as large.
    writes_large_frame: bool,
    /// Whether the connection's task has something to write or flush.
    is_due: bool,
    /// The task that waits for room.
    sender_waker: Option<Waker>,
    timer: LinkTimer,
}

/// The contents of an outbox, for the connection's task to write.
pub(super) struct Batch {
    pub(super) writer: Writer,
    /// Encoded bytes, which precede `frames`.
    pub(super) bytes: Vec<u8>,
    pub(super) frames: Vec<PeerFrame>,
}

impl Outbox {
    /// Opens the outbox for a new connection with this protocol version.
    pub(super) fn open(&self, version: u16, span: Span) {
        *self.inner.lock() = Inner { version, span: Some(span), ..Inner::default() };
    }

    /// Closes the outbox and drops its frames.
    pub(super) fn close(&self) {
        let before = std::mem::take(&mut *self.inner.lock());
        if let Some(waker) = before.sender_waker {
            waker.wake();
        }
    }

    /// Returns the connection's span.
    pub(super) fn span(&self) -> Span {
        self.inner.lock().span.clone().unwrap_or_else(Span::none)
    }

    /// Returns whether the outbox is full. If so, `waker` is woken when it has room.
    pub(super) fn is_full(&self, waker: &Waker) -> bool {
        let mut inner = self.inner.lock();
        let is_full = inner.len() >= OUTBOX_BYTES_MAX || inner.writes_large_frame;
        if is_full {
            inner.sender_waker = Some(waker.clone());
        }
        is_full
    }

    /// Writes or queues frames. A closed outbox drops them.
    pub(super) fn send(&self, frames: impl IntoIterator<Item = impl Into<PeerFrame>>) {
        let mut inner = self.inner.lock();
        if inner.span.is_none() {
            return;
        }
        for frame in frames {
            let mut frame: PeerFrame = frame.into();
            if frame.is_optional() && inner.version < frame.min_version() {
                continue;
            }
            frame.downgrade_to(inner.version);
            inner.frame_bytes += frame.n_messages() * OVERHEAD_BYTES + frame.payload_bytes();
            inner.frames.push(frame);
        }
        let needs_task = inner.len() >= SMALL_BYTES || !inner.write_directly();
        inner.is_due = needs_task;
        drop(inner);
        if needs_task {
            self.more.notify_one();
        }
    }

    /// Queues a keepalive and its padding, for the connection's task to take next.
    pub(super) fn push_keepalive(&self, padding: Option<PeerFrame>, number: u64) {
        let keepalive =
            Frame::Heartbeat { number, incarnation: Incarnation::default(), durable: 0 };
        let mut inner = self.inner.lock();
        inner.frames.extend(padding);
        inner.frames.push(keepalive.into());
        inner.is_due = true;
        inner.timer.note_queued(number, now());
    }

    /// Records that the peer has read a keepalive.
    pub(super) fn note_acknowledged(&self, number: u64) {
        self.inner.lock().timer.note_acknowledged(number, now());
    }

    pub(super) fn timing(&self) -> Option<LinkTiming> {
        self.inner.lock().timer.timing(now())
    }

    /// Waits until a batch may be due.
    pub(super) async fn changed(&self) {
        self.more.notified().await;
    }

    /// Takes the contents if they are due. [`Self::set_idle`] returns the writer and the buffer.
    pub(super) fn take_due(&self) -> Option<Batch> {
        let mut inner = self.inner.lock();
        let is_due = inner.is_due;
        let writer = inner.writer.take_if(|_| is_due)?;
        (inner.is_due, inner.frame_bytes) = (false, 0);
        let bytes = std::mem::take(&mut inner.bytes);
        let frames = std::mem::take(&mut inner.frames);
        inner.writes_large_frame =
            frames.iter().any(|frame| frame.payload_bytes() > OUTBOX_BYTES_MAX);
        let waker = inner.sender_waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        Some(Batch { writer, bytes, frames })
    }

    /// Allows direct writes to `writer`, with `buffer` as their scratch space.
    pub(super) fn set_idle(&self, writer: Writer, mut buffer: Vec<u8>) {
        buffer.clear();
        buffer.shrink_to(IDLE_BUFFER_BYTES);
        let mut inner = self.inner.lock();
        debug_assert!(inner.bytes.is_empty(), "a direct write needs the writer");
        (inner.writer, inner.bytes) = (Some(writer), buffer);
        let was_full = std::mem::take(&mut inner.writes_large_frame);
        let waker = inner.sender_waker.take_if(|_| was_full);
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Inner {
    fn len(&self) -> usize {
        self.bytes.len() + self.frame_bytes
    }

    /// Tries to write everything without blocking, and returns whether it did. The connection's
    /// task continues otherwise, and meets any error again.
    fn write_directly(&mut self) -> bool {
        let Some(writer) = &mut self.writer else { return false };
        let start = self.bytes.len();
        if self.frames.iter().any(|it| it.encode_as(self.version, 0, &mut self.bytes).is_err()) {
            self.bytes.truncate(start);
            return false;
        }
        self.frames.clear();
        self.frame_bytes = 0;
        let context = &mut Context::from_waker(Waker::noop());
        if let Poll::Ready(Ok(n)) = Pin::new(&mut **writer).poll_write(context, &self.bytes) {
            self.bytes.drain(..n);
        }
        // TLS may buffer the tail.
        self.bytes.is_empty()
            && matches!(Pin::new(&mut **writer).poll_flush(context), Poll::Ready(Ok(())))
    }
}

#[cfg(test)]
mod tests;
