//! One-way frames: the sender and receiver of a frame connection.

use std::convert::Infallible;
use std::sync::Arc;

use tracing::error;

use super::PeerFrameHandler;
use super::handshake::Connection;
use super::outbox::{Batch, Outbox};
use super::stream::{StreamError, write};
use super::watchdog::{Watchdog, probe_timer};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{Frame, PAYLOAD_BYTES_MAX, PeerFrame};

/// The number of frames and replication messages after which the receiver yields its thread.
const RECEIVE_STEP: usize = 1024;

/// Writes the outbox and keepalives to the connection, until it closes or the peer falls silent.
pub(super) async fn send(
    connection: Connection,
    outbox: &Outbox,
) -> Result<Infallible, StreamError> {
    let (version, to) = (connection.version(), connection.theirs.node);
    let Connection { mut reader, writer, .. } = connection;
    outbox.set_idle(writer, Vec::new());
    let watchdog = Watchdog::new(version);
    let writing = async {
        let (mut probe, mut number) = (probe_timer(), 0);
        loop {
            tokio::select! {
                () = outbox.changed() => {}
                _ = probe.tick() => {
                    number += 1;
                    let incarnation = Incarnation::default();
                    outbox.push_keepalive(Frame::Heartbeat { number, incarnation, durable: 0 });
                }
            }
            let Some(Batch { mut writer, mut bytes, frames }) = outbox.take_due() else { continue };
            for frame in frames {
                // A frame that is too large or too new is a bug in its sender.
                frame.encode_as(version, 0, &mut bytes).inspect_err(|error| {
                    let _entered = outbox.span().entered();
                    error!(node = %to, %error, "cannot encode frame; resetting the peer connection");
                })?;
            }
            watchdog.write(&mut writer, &bytes).await?;
            outbox.set_idle(writer, bytes);
        }
    };
    let reading = async {
        let mut probe = probe_timer();
        loop {
            tokio::select! {
                response = reader.next(PAYLOAD_BYTES_MAX) => {
                    response?;
                    watchdog.reset();
                }
                _ = probe.tick() => watchdog.tick()?,
            }
        }
    };
    tokio::select! {
        ended = writing => ended,
        ended = reading => ended,
    }
}

/// Passes incoming frames to the handler until the connection closes. While the next keepalive is
/// behind other frames, it repeats the last acknowledgement. `on_heard` is called with each one.
pub(super) async fn receive(
    connection: Connection,
    frames: Arc<dyn PeerFrameHandler>,
    on_heard: impl Fn() + Send,
) -> StreamError {
    let (version, from) = (connection.version(), connection.theirs.node);
    let Connection { mut reader, mut writer, .. } = connection;
    let guard = ReceiveGuard { from, frames: &*frames };
    let (mut probe, mut heard, mut n_handled) = (probe_timer(), 0, 0);
    loop {
        let must_ack = tokio::select! {
            biased;
            _ = probe.tick() => reader.take_progress(),
            read = reader.next_peer_frame(PAYLOAD_BYTES_MAX) => match read {
                Ok((PeerFrame::Basic(Frame::Heartbeat { number, .. }), _)) => {
                    heard = number;
                    reader.take_progress();
                    true
                }
                Ok((frame, _)) => {
                    n_handled += frame.n_messages();
                    guard.frames.frame(from, frame);
                    false
                }
                Err(error) => return error,
            },
        };
        if must_ack {
            on_heard();
        }
        let ack = Frame::Heard { number: heard };
        if must_ack && let Err(error) = write(&mut writer, version, &ack, 0).await {
            return error;
        }
        if n_handled >= RECEIVE_STEP {
            n_handled = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Calls [`PeerFrameHandler::silent`] when dropped, including when the task is aborted.
struct ReceiveGuard<'a> {
    from: NodeId,
    frames: &'a dyn PeerFrameHandler,
}

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        self.frames.silent(self.from);
    }
}
