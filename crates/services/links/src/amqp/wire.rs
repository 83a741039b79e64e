//! The stream of a connection, with its buffers and heartbeats.
//!
//! Reads and writes are polled independently, so neither waits for the other.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use leveret_client::ReadBuffer;
use leveret_codec::{Frame, Splitter, put_heartbeat};
use tokio::io::{AsyncRead as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Interval, MissedTickBehavior};

use super::{Reading, violation};
use crate::error::printable;
use crate::{LinkError, Transport};

/// The maximum size of a frame. A larger one fails the connection. The negotiated size is not
/// enforced, because brokers exceed it for large content headers.
pub(super) const FRAME_BYTES_MAX: u32 = 4 << 20;

/// The maximum size of unsent output. Messages stay far below it, so only a peer that provokes
/// replies without reading them reaches it, which fails the connection.
pub(super) const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// The initial size of the read buffer.
const READ_BYTES_MIN: usize = 8 << 10;

/// The size to which the read buffer grows under load. It bounds the work between two yields.
const READ_BYTES_MAX: usize = 256 << 10;

/// The timer ticks twice per heartbeat interval, and two intervals of silence end a connection.
const SILENT_TICKS_MAX: u32 = 4;

pub(super) struct Wire {
    stream: Box<dyn Transport>,
    input: ReadBuffer,
    /// Unsent frames. It never ends inside a frame.
    pub(super) output: BytesMut,
    needs_flush: bool,
    ticks: Option<Interval>,
    n_silent_ticks: u32,
}

impl Wire {
    pub(super) fn new(stream: Box<dyn Transport>) -> Self {
        Self {
            stream,
            input: ReadBuffer::new(READ_BYTES_MIN),
            output: BytesMut::new(),
            needs_flush: false,
            ticks: None,
            n_silent_ticks: 0,
        }
    }

    pub(super) fn start_heartbeats(&mut self, seconds: u16) {
        self.ticks = (seconds > 0).then(|| {
            let mut ticks = tokio::time::interval(Duration::from_secs(seconds.into()) / 2);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks.reset();
            ticks
        });
    }

    /// Reads once, writes and checks heartbeats. Returns whether any bytes moved.
    pub(super) fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        reading: Reading,
    ) -> Result<bool, LinkError> {
        let has_read = reading == Reading::On && self.poll_read(cx)?;
        if has_read || reading == Reading::Suspended {
            self.n_silent_ticks = 0;
        }
        self.poll_heartbeats(cx)?;
        if self.output.len() > OUTPUT_BYTES_MAX {
            return Err(LinkError::new("the broker does not read its connection"));
        }
        match self.poll_write(cx) {
            Ok(has_written) => Ok(has_read || has_written),
            // The input may hold the broker's reason for closing. The error will recur.
            Err(_) if has_read => Ok(true),
            Err(error) => Err(lost(&error)),
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<bool, LinkError> {
        let mut free = ReadBuf::new(self.input.spare(READ_BYTES_MAX));
        match Pin::new(&mut self.stream).poll_read(cx, &mut free) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(error)) => Err(lost(&error)),
            Poll::Ready(Ok(())) if free.filled().is_empty() => {
                Err(lost(&io::ErrorKind::UnexpectedEof.into()))
            }
            Poll::Ready(Ok(())) => {
                let n_bytes = free.filled().len();
                self.input.advance(n_bytes);
                Ok(true)
            }
        }
    }

    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut has_progressed = false;
        while !self.output.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.output)? {
                Poll::Pending => return Ok(has_progressed),
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(n_bytes) => self.output.advance(n_bytes),
            }
            (has_progressed, self.needs_flush) = (true, true);
        }
        if self.needs_flush && Pin::new(&mut self.stream).poll_flush(cx)?.is_ready() {
            (has_progressed, self.needs_flush) = (true, false);
        }
        Ok(has_progressed)
    }

    fn poll_heartbeats(&mut self, cx: &mut Context<'_>) -> Result<(), LinkError> {
        let Some(ticks) = &mut self.ticks else { return Ok(()) };
        while ticks.poll_tick(cx).is_ready() {
            self.n_silent_ticks += 1;
            if self.n_silent_ticks > SILENT_TICKS_MAX {
                let silence = ticks.period() * SILENT_TICKS_MAX;
                return Err(LinkError::new(format!("missed heartbeats: no data for {silence:?}")));
            }
            if self.output.is_empty() {
                put_heartbeat(&mut self.output);
            }
        }
        Ok(())
    }

    /// Takes the next whole frame, and lends the output for a reply to it.
    #[inline]
    pub(super) fn next_frame(&mut self) -> Result<Option<(Frame<'_>, &mut BytesMut)>, LinkError> {
        let frame = self.input.next_frame(Splitter::new(FRAME_BYTES_MAX)).map_err(violation)?;
        Ok(frame.map(|frame| (frame, &mut self.output)))
    }

    /// Lends the input and the output to a protocol with other frames.
    pub(super) fn buffers(&mut self) -> (&mut ReadBuffer, &mut BytesMut) {
        (&mut self.input, &mut self.output)
    }

    /// Frees the unused parts of the buffers, which grow again under load.
    pub(super) fn shrink_buffers(&mut self) {
        if self.output.is_empty() {
            self.output = BytesMut::new();
        }
        self.input.shrink(READ_BYTES_MIN);
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.needs_flush
    }

    pub(super) async fn shut_down(&mut self) {
        let _ = self.stream.shutdown().await;
    }
}

fn lost(error: &io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => LinkError::new("the peer closed the connection"),
        _ => LinkError::new(printable(&format!("the connection failed: {error}"))),
    }
}
