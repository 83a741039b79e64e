//! One-way frames: the outbox, sender and receiver of a frame connection.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, timeout};
use tracing::{Span, error};

use super::calls::{LINK_TIMEOUT, PROBE_INTERVAL};
use super::handshake::Connection;
use super::stream::{StreamError, write};
use super::{FrameHandler, Transport};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{Frame, PAYLOAD_BYTES_MAX};

/// The encoded bytes per peer at which no more frames are taken until they are written. A peer that
/// stops reading is disconnected after [`LINK_TIMEOUT`].
const OUTBOX_BYTES_MAX: usize = 4 << 20;

/// The capacity that an empty buffer retains.
const IDLE_BUFFER_BYTES: usize = 1 << 20;

/// Each piece of this size must be written within [`LINK_TIMEOUT`]. A slow network may need longer
/// for the whole buffer.
const PIECE_BYTES: usize = 1 << 20;

/// The encoded frames that wait to be sent to one peer.
#[derive(Default)]
pub(super) struct Outbox {
    inner: Mutex<Inner>,
    more: Notify,
}

#[derive(Default)]
struct Inner {
    bytes: Vec<u8>,
    open: bool,
    /// Whether a frame could not be encoded.
    broken: bool,
    /// The task that waits for room.
    sender_waker: Option<Waker>,
    /// The protocol version of the connection.
    version: u16,
    /// The connection's span, which is entered only to log an error.
    span: Option<Span>,
}

impl Outbox {
    /// Opens the outbox for a new connection with this protocol version.
    pub(super) fn open(&self, version: u16, span: Span) {
        *self.inner.lock() = Inner { open: true, version, span: Some(span), ..Inner::default() };
    }

    /// Closes the outbox and drops its frames.
    pub(super) fn close(&self) {
        let before = std::mem::take(&mut *self.inner.lock());
        before.sender_waker.into_iter().for_each(Waker::wake);
    }

    /// Returns whether the outbox is full. If so, `waker` is woken when it has room.
    fn is_full(&self, waker: &Waker) -> bool {
        let mut inner = self.inner.lock();
        let is_full = inner.bytes.len() >= OUTBOX_BYTES_MAX;
        if is_full {
            inner.sender_waker = Some(waker.clone());
        }
        is_full
    }

    fn push(&self, to: NodeId, frame: &Frame) {
        let mut inner = self.inner.lock();
        if !inner.open || inner.broken {
            return;
        }
        // A frame that is too large or too new is a bug in its sender. The peer gets no more frames
        // until the connection is re-established.
        let written = frame.encode_as(inner.version, 0, &mut inner.bytes);
        if let Err(error) = &written {
            let _entered = inner.span.as_ref().map(Span::enter);
            error!(node = %to, %error, "cannot encode frame; resetting the peer connection");
        }
        inner.broken = written.is_err();
        drop(inner);
        self.more.notify_one();
    }

    /// Swaps the queued bytes for an empty buffer.
    fn take(&self, mut empty: Vec<u8>) -> Result<Vec<u8>, StreamError> {
        let mut inner = self.inner.lock();
        if inner.broken {
            return Err(StreamError::TimedOut);
        }
        empty.clear();
        empty.shrink_to(IDLE_BUFFER_BYTES);
        inner.sender_waker.take().into_iter().for_each(Waker::wake);
        Ok(std::mem::replace(&mut inner.bytes, empty))
    }
}

/// Moves outgoing frames from the handler to the peers' outboxes.
pub(super) async fn distribute(transport: Weak<Transport>, frames: Arc<dyn FrameHandler>) {
    loop {
        let taken = poll_fn(|context| {
            let full = transport.upgrade().map(|it| full_outboxes(&it, context.waker()));
            let full = full.unwrap_or_default();
            let taken = frames.take_for(context.waker(), &|node| !full.contains(&node));
            if taken.is_empty() { Poll::Pending } else { Poll::Ready(taken) }
        });
        let taken = taken.await;
        let Some(transport) = transport.upgrade() else { return };
        for (to, frame) in taken {
            // Release the lock before encoding a large frame, because heartbeats need it too.
            let outbox = transport.peers.lock().get(&to).and_then(super::Peer::outbox);
            if let Some(outbox) = outbox {
                outbox.push(to, &frame);
            }
        }
        drop(transport);
        // Yield to the writer tasks, which share this runtime.
        tokio::task::coop::consume_budget().await;
    }
}

fn full_outboxes(transport: &Transport, waker: &Waker) -> Vec<NodeId> {
    let peers = transport.peers.lock();
    let full = peers.iter().filter(|(_, peer)| peer.outbox().is_some_and(|it| it.is_full(waker)));
    full.map(|(node, _)| *node).collect()
}

/// Writes the outbox to the connection, until it closes or keepalives go unanswered.
pub(super) async fn send(connection: Connection, outbox: &Outbox) -> StreamError {
    let version = connection.version();
    let Connection { mut reader, mut writer, .. } = connection;
    let mut probe = tokio::time::interval(PROBE_INTERVAL);
    // After a long write, give the peer time to respond.
    probe.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut sent, mut acked) = (0_u64, 0);
    let mut buffer = Vec::new();
    let durable = 0;
    loop {
        tokio::select! {
            () = outbox.more.notified() => {
                buffer = match outbox.take(buffer) {
                    Ok(bytes) => bytes,
                    Err(error) => return error,
                };
                if let Err(error) = write_pieces(&mut writer, &buffer).await {
                    return error;
                }
            }
            response = reader.next(PAYLOAD_BYTES_MAX) => match response {
                Ok((Frame::Heard { number }, _)) => acked = number,
                Ok(_) => {}
                Err(error) => return error,
            },
            _ = probe.tick() => {
                if PROBE_INTERVAL * u32::try_from(sent - acked).unwrap_or(u32::MAX) > LINK_TIMEOUT {
                    return StreamError::TimedOut;
                }
                sent += 1;
                let incarnation = Incarnation::default();
                let keepalive = Frame::Heartbeat { number: sent, incarnation, durable };
                match timeout(LINK_TIMEOUT, write(&mut writer, version, &keepalive, 0)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return error,
                    Err(_) => return StreamError::TimedOut,
                }
            }
        }
    }
}

/// Writes `bytes`, and fails only if the peer stops reading.
async fn write_pieces<W: AsyncWrite + Unpin>(
    writer: &mut W,
    bytes: &[u8],
) -> Result<(), StreamError> {
    for piece in bytes.chunks(PIECE_BYTES) {
        let written = timeout(LINK_TIMEOUT, async {
            writer.write_all(piece).await?;
            writer.flush().await
        });
        written.await.map_err(|_| StreamError::TimedOut)??;
    }
    Ok(())
}

/// Passes incoming frames to the handler until the connection closes.
pub(super) async fn receive(
    connection: Connection,
    from: NodeId,
    frames: Arc<dyn FrameHandler>,
) -> StreamError {
    let version = connection.version();
    let Connection { mut reader, mut writer, .. } = connection;
    let guard = ReceiveGuard { from, frames: &*frames };
    loop {
        match reader.next(PAYLOAD_BYTES_MAX).await {
            Ok((Frame::Heartbeat { number, .. }, _)) => {
                let ack = Frame::Heard { number };
                if let Err(error) = write(&mut writer, version, &ack, 0).await {
                    return error;
                }
            }
            Ok((frame, _)) => guard.frames.frame(from, frame),
            Err(error) => return error,
        }
    }
}

/// Calls [`FrameHandler::silent`] when dropped, including when the task is aborted.
struct ReceiveGuard<'a> {
    from: NodeId,
    frames: &'a dyn FrameHandler,
}

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        self.frames.silent(self.from);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::wire::VERSION;

    #[test]
    fn a_full_outbox_keeps_its_frames_and_wakes_the_sender_when_it_has_room() {
        struct Woken(AtomicBool);
        impl Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let (outbox, waker) = (Outbox::default(), Waker::from(Arc::clone(&woken)));
        outbox.open(VERSION, Span::none());
        let frame = Frame::Agreement(vec![0; OUTBOX_BYTES_MAX].into());
        (0..2).for_each(|_| outbox.push(NodeId(1), &frame));
        assert!(outbox.is_full(&waker));
        assert!(outbox.take(Vec::new()).unwrap().len() > 2 * OUTBOX_BYTES_MAX);
        assert!(woken.0.load(Ordering::Relaxed) && !outbox.is_full(&waker));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_link_succeeds_and_stalled_link_times_out() {
        const PIECES: usize = 8;
        let (mut local, mut remote) = tokio::io::duplex(PIECE_BYTES);
        let bytes = vec![0; PIECES * PIECE_BYTES];
        let slow = tokio::spawn(async move {
            let mut piece = vec![0; PIECE_BYTES];
            for _ in 0..PIECES {
                tokio::time::sleep(LINK_TIMEOUT / 2).await;
                remote.read_exact(&mut piece).await.unwrap();
            }
            remote
        });
        write_pieces(&mut local, &bytes).await.unwrap();
        let _not_read = slow.await.unwrap();
        let written = write_pieces(&mut local, &bytes).await;
        assert!(matches!(written, Err(StreamError::TimedOut)), "{written:?}");
    }
}
