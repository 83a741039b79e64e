//! One-way frames: the sender and receiver of a frame connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::task::coop::{has_budget_remaining, unconstrained};
use tokio::time::{sleep, timeout};
use tracing::error;

use super::PeerFrameHandler;
use super::handshake::Connection;
use super::outbox::{Batch, Outbox};
use super::path_check::{PADDED_EVERY, padding};
use super::read_lag::ReadLag;
use super::stream::{FrameReader, Reader, StreamError, Writer};
use super::watchdog::{Watchdog, probe_timer};
use crate::ids::NodeId;
use crate::wire::{Frame, FramePieces, PAYLOAD_BYTES_MAX, PeerFrame, WireError};

/// The number of frames and replication messages after which the receiver yields its thread.
const RECEIVE_STEP: usize = 1024;

/// The encoded bytes that are written before the next frame of a batch is encoded.
const WRITE_BYTES: usize = 512 << 10;

/// The payload above which a frame is encoded in pieces of [`WRITE_BYTES`].
const WHOLE_FRAME_BYTES_MAX: usize = 4 << 20;

/// How often a receiver that is behind reports that.
const LAG_REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The payload up to which a frame is never followed by a pause.
const UNPACED_BYTES_MAX: usize = 32 << 10;

/// The least rate of reading, in bytes per millisecond. Acks and small messages wait behind the
/// large frames, so a stalled disk must not stop those.
const BYTES_PER_MS_MIN: usize = 4 << 10;

/// The longest pause. It is well below the silence at which the sender closes the connection.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often a pause checks whether it can end.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Writes the outbox and keepalives to the connection, until it closes or the peer falls silent.
pub(super) async fn send(
    connection: Connection,
    outbox: &Outbox,
    handler: &dyn PeerFrameHandler,
) -> Result<Infallible, StreamError> {
    let version = connection.version();
    let to = connection.theirs.node;
    let Connection { mut reader, writer, .. } = connection;
    outbox.set_idle(writer, Vec::new());
    let watchdog = Watchdog::new(version);
    // A frame that is too large or too new is a bug in its sender.
    let log_bug = |error: &WireError| {
        let _entered = outbox.span().entered();
        error!(node = %to, %error, "cannot encode frame; resetting the peer connection");
    };
    let writing = async {
        let mut probe = probe_timer();
        let mut number = 0;
        loop {
            tokio::select! {
                () = outbox.changed() => {}
                _ = probe.tick() => {
                    number += 1;
                    let padding = if number % PADDED_EVERY == 0 { padding(version) } else { None };
                    outbox.push_keepalive(padding, number);
                }
            }
            let Some(Batch { mut writer, mut bytes, frames }) = outbox.take_due() else { continue };
            for frame in frames {
                if frame.payload_bytes() > WHOLE_FRAME_BYTES_MAX {
                    let mut pieces =
                        FramePieces::begin(&frame, version, 0, &mut bytes).inspect_err(log_bug)?;
                    while !pieces.is_done() {
                        pieces.put(WRITE_BYTES, &mut bytes).inspect_err(log_bug)?;
                        watchdog.write(&mut writer, &bytes).await?;
                        bytes.clear();
                    }
                } else {
                    frame.encode_as(version, 0, &mut bytes).inspect_err(log_bug)?;
                }
                drop(frame);
                if bytes.len() >= WRITE_BYTES {
                    watchdog.write(&mut writer, &bytes).await?;
                    bytes.clear();
                }
            }
            watchdog.write(&mut writer, &bytes).await?;
            outbox.set_idle(writer, bytes);
        }
    };
    let reading = async {
        let mut probe = probe_timer();
        loop {
            tokio::select! {
                response = reader.next_peer_frame(PAYLOAD_BYTES_MAX) => {
                    match response?.0 {
                        PeerFrame::ReadLag { lag_ms } => handler.is_read_late(to, lag_ms),
                        PeerFrame::Basic(Frame::Heard { number }) => outbox.note_acknowledged(number),
                        _ => {}
                    }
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
/// behind other frames, it repeats the last acknowledgement. A task on `call_runtime` responds
/// while this one is busy. `on_heard` is called with each acknowledgement.
pub(super) async fn receive(
    connection: Connection,
    frames: Arc<dyn PeerFrameHandler>,
    call_runtime: &Handle,
    on_heard: impl Fn() + Send,
) -> StreamError {
    let version = connection.version();
    let from = connection.theirs.node;
    let Connection { mut reader, writer, .. } = connection;
    let guard = ReceiveGuard { from, frames: &*frames };
    let responder = Arc::new(Responder { writer: Mutex::new(writer), version });
    let lag = Arc::new(ReadLag::new());
    let mut reporter = JoinSet::new();
    let reports = report_lag(Arc::clone(&lag), Arc::clone(&responder), from, Arc::clone(&frames));
    reporter.spawn_on(reports, call_runtime);
    // A leader that cannot be told of the lag would take the pauses for followers that are behind.
    let may_pause = version >= PeerFrame::ReadLag { lag_ms: 0 }.min_version();
    let mut probe = probe_timer();
    let mut heard = 0;
    let mut n_handled = 0;
    loop {
        let must_ack = tokio::select! {
            biased;
            _ = probe.tick() => {
                lag.note_running();
                reader.take_progress()
            }
            read = next_frame(&mut reader, &lag) => match read {
                Ok(PeerFrame::Basic(Frame::Heartbeat { number, .. })) => {
                    heard = number;
                    lag.note_keepalive();
                    reader.take_progress();
                    true
                }
                Ok(PeerFrame::Padding(_)) => false,
                Ok(frame) => {
                    n_handled += frame.n_messages();
                    let bytes = frame.payload_bytes();
                    guard.frames.frame(from, frame);
                    pause_after(bytes, || may_pause && guard.frames.is_congested()).await;
                    false
                }
                Err(error) => return error,
            },
        };
        if must_ack {
            on_heard();
            if let Err(error) = responder.send(Frame::Heard { number: heard }.into()).await {
                return error;
            }
        }
        if n_handled >= RECEIVE_STEP {
            n_handled = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Reads the next frame, and records in `lag` whenever none is waiting.
async fn next_frame(
    reader: &mut FrameReader<Reader>,
    lag: &ReadLag,
) -> Result<PeerFrame, StreamError> {
    let mut next = pin!(reader.next_peer_frame(PAYLOAD_BYTES_MAX));
    let read = poll_fn(|context| {
        let polled = next.as_mut().poll(context);
        // A task that has used up its budget gets no bytes even if there are some.
        if polled.is_pending() && has_budget_remaining() {
            lag.note_drained();
        }
        polled
    });
    Ok(read.await?.0)
}

/// Tells the handler and the sender when the receiver is behind. The sender would otherwise close
/// the connection, and both nodes would visit every queue again.
async fn report_lag(
    lag: Arc<ReadLag>,
    responder: Arc<Responder>,
    from: NodeId,
    frames: Arc<dyn PeerFrameHandler>,
) {
    loop {
        sleep(LAG_REPORT_INTERVAL).await;
        let Some(lag) = lag.get() else { continue };
        let lag_ms = lag.as_millis() as u64;
        frames.reads_late(from, lag_ms);
        let mut report = PeerFrame::ReadLag { lag_ms };
        if responder.version < report.min_version() {
            report = Frame::Heard { number: 0 }.into();
        }
        if responder.send(report).await.is_err() {
            // The receiver meets the error too.
            return;
        }
    }
}

/// The receiver's side of the way back to the sender.
struct Responder {
    writer: Mutex<Writer>,
    version: u16,
}

impl Responder {
    async fn send(&self, response: PeerFrame) -> Result<(), StreamError> {
        let mut bytes = Vec::new();
        response.encode_as(self.version, 0, &mut bytes)?;
        // Yielding with the lock would hold up the other task.
        let write = async {
            let mut writer = self.writer.lock().await;
            writer.write_all(&bytes).await?;
            // TLS may buffer the tail.
            writer.flush().await
        };
        Ok(unconstrained(write).await?)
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

/// Slows a frame connection down to the speed of the receiver's disk, while its memory is short.
///
/// The socket is not read meanwhile, so the sender's bulk traffic waits for the peer connection's
/// budget. Heartbeats, leases and Raft use the call connection.
///
/// Waits after a frame with a payload of `bytes` while `is_congested`, for a bounded time.
async fn pause_after(bytes: usize, is_congested: impl Fn() -> bool) {
    if bytes <= UNPACED_BYTES_MAX || !is_congested() {
        return;
    }
    let pause = Duration::from_millis((bytes / BYTES_PER_MS_MIN) as u64).min(PAUSE_MAX);
    let relief = async {
        while is_congested() {
            sleep(PAUSE_CHECK_INTERVAL).await;
        }
    };
    // Either outcome ends the pause.
    let _ = timeout(pause, relief).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns whether a pause ends within `ms`, if the first `n_congested` checks find congestion.
    async fn ends_within(ms: u64, bytes: usize, n_congested: u32) -> bool {
        let n_checks = Cell::new(0);
        let is_congested = || n_checks.replace(n_checks.get() + 1) < n_congested;
        timeout(Duration::from_millis(ms), pause_after(bytes, is_congested)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn pause_ends_with_the_congestion_or_at_its_bound() {
        assert!(ends_within(1, UNPACED_BYTES_MAX, u32::MAX).await);
        assert!(ends_within(50, 16 << 20, 5).await);
        for (bytes, ms) in [(256 << 10, 64), (16 << 20, 1000)] {
            assert!(!ends_within(ms - 10, bytes, u32::MAX).await);
            assert!(ends_within(ms + 10, bytes, u32::MAX).await);
        }
    }
}
