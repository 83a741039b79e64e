//! WebSocket (RFC 6455) as a [`Transport`] below any client protocol.
//!
//! Input is a byte stream: payloads are unmasked in the reader's buffer as they arrive, so a frame
//! is never collected here and the protocol's own limits bound the memory. Output is framed in a
//! buffer that an idle connection does not keep. No extension is negotiated.

mod decoder;
pub(crate) mod upgrade;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use leveret_frontend::Output;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

use crate::net::connection_task::Transport;
use decoder::{Decoder, End};

/// The most payload bytes that one write takes from the protocol's output.
const STAGED_BYTES_MAX: usize = 64 * 1024;

/// The status code of an orderly close.
const NORMAL_CLOSURE: u16 = 1000;

/// The way in which a protocol's output is divided into messages.
#[derive(Clone, Copy)]
pub(crate) enum Framing {
    /// Binary messages, whose boundaries mean nothing.
    Stream,
    /// One message per frame of the protocol. The function returns the length of the first frame
    /// in its argument, which has at least the frame's head. The protocol must append each frame
    /// to the output as a whole, with at most one shared body.
    Frames(fn(&[u8]) -> usize, Encoding),
}

/// The type of the messages that carry a protocol's frames.
#[derive(Clone, Copy)]
pub(crate) enum Encoding {
    /// Text, unless the frame is not UTF-8, which would make a browser disconnect.
    Text,
    Binary,
}

impl Framing {
    /// Returns the length and the type of the message that starts `first` and may continue in
    /// `later`, or `None` if they lack its end.
    fn first_message(self, first: &[u8], later: &[IoSlice<'_>]) -> Option<(usize, Data)> {
        let Self::Frames(frame_len, encoding) = self else {
            return Some((first.len().min(STAGED_BYTES_MAX), Data::Binary));
        };
        let len = frame_len(first);
        assert!(len > 0, "a frame is never empty");
        let mut missing = len;
        let mut is_text = matches!(encoding, Encoding::Text);
        for slice in std::iter::once(first).chain(later.iter().map(|slice| &**slice)) {
            let piece = &slice[..slice.len().min(missing)];
            is_text = is_text && str::from_utf8(piece).is_ok();
            missing -= piece.len();
            if missing == 0 {
                return Some((len, if is_text { Data::Text } else { Data::Binary }));
            }
        }
        None
    }
}

/// The server's end of a WebSocket, after the upgrade.
pub(crate) struct WebSocket {
    stream: Box<dyn Transport>,
    decoder: Decoder,
    framing: Framing,
    /// Encoded output that the stream has not taken.
    staged: Vec<u8>,
    /// The payload bytes of the current outgoing message that are not staged yet.
    n_unstaged: usize,
    /// The length and the type of the next messages, if they may have left memory.
    measured: VecDeque<(usize, Data)>,
    /// Whether a control frame is staged or waits in the stream's own buffer.
    has_unflushed_control: bool,
    has_sent_close: bool,
}

impl WebSocket {
    /// Wraps a stream. A frame over `frame_max` bytes closes it.
    pub(crate) fn new(
        stream: Box<dyn Transport>,
        framing: Framing,
        frame_max: Option<u64>,
    ) -> Self {
        Self {
            stream,
            decoder: Decoder::new(frame_max),
            framing,
            staged: Vec::new(),
            n_unstaged: 0,
            measured: VecDeque::new(),
            has_unflushed_control: false,
            has_sent_close: false,
        }
    }

    /// Frames output up to [`STAGED_BYTES_MAX`], and returns the number of bytes taken.
    fn stage(&mut self, slices: &[IoSlice<'_>]) -> usize {
        let mut n_taken = 0;
        for (at, slice) in slices.iter().enumerate() {
            let mut rest = &**slice;
            while !rest.is_empty() && n_taken < STAGED_BYTES_MAX {
                if self.n_unstaged == 0 {
                    self.stage_pong();
                    let measure = || self.framing.first_message(rest, &slices[at + 1..]);
                    let Some((len, kind)) = self.measured.pop_front().or_else(measure) else {
                        assert!(n_taken > 0, "the output must hold whole frames");
                        return n_taken;
                    };
                    self.stage_header(OpCode::Data(kind), len);
                    self.n_unstaged = len;
                }
                let n = self.n_unstaged.min(rest.len()).min(STAGED_BYTES_MAX - n_taken);
                self.staged.extend_from_slice(&rest[..n]);
                (rest, n_taken, self.n_unstaged) = (&rest[n..], n_taken + n, self.n_unstaged - n);
            }
        }
        n_taken
    }

    #[expect(clippy::expect_used, reason = "a vector takes every write")]
    fn stage_header(&mut self, opcode: OpCode, len: usize) {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        header.format(len as u64, &mut self.staged).expect("writes to memory");
    }

    fn stage_control(&mut self, kind: Control, payload: &[u8]) {
        self.stage_header(OpCode::Control(kind), payload.len());
        self.staged.extend_from_slice(payload);
        self.has_unflushed_control = true;
    }

    fn stage_pong(&mut self) {
        if let Some(payload) = self.decoder.take_ping() {
            self.stage_control(Control::Pong, &payload);
        }
    }

    /// Stages the closing frame, unless a message is only partly staged.
    fn stage_close(&mut self, code: u16) {
        if self.n_unstaged == 0 && !std::mem::replace(&mut self.has_sent_close, true) {
            self.stage_control(Control::Close, &code.to_be_bytes());
        }
    }

    /// Writes the staged output, and frees its buffer.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.staged.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.staged))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => drop(self.staged.drain(..n)),
            }
        }
        self.staged = Vec::new();
        Poll::Ready(Ok(()))
    }

    /// Writes everything that is staged, and a pong that has waited for it. Only the latest ping is
    /// answered, so a client that does not read cannot make the pongs pile up.
    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(cx))?;
        if self.n_unstaged == 0 && !self.has_sent_close {
            self.stage_pong();
            ready!(self.poll_drain(cx))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.has_unflushed_control = false;
        Poll::Ready(Ok(()))
    }

    /// Answers the end of the input, as far as the socket has room, and returns the read's result.
    fn finish(&mut self, end: End, cx: &mut Context<'_>) -> io::Result<()> {
        let (code, result) = match end {
            End::Closed => (NORMAL_CLOSURE, Ok(())),
            End::Fault(fault) => (fault.code(), Err(io::Error::other(fault))),
        };
        self.stage_close(code);
        _ = self.poll_write_all(cx);
        result
    }
}

impl AsyncRead for WebSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(end) = this.decoder.end() {
            return Poll::Ready(this.finish(end, cx));
        }
        let start = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buffer)?;
        let n_read = buffer.filled().len() - start;
        let n_payload = this.decoder.decode(&mut buffer.filled_mut()[start..]);
        buffer.set_filled(start + n_payload);
        if this.decoder.has_ping() || this.has_unflushed_control {
            // A failed write must not hide input, and the next read or write fails too.
            _ = this.poll_write_all(cx);
        }
        if n_read > 0 && n_payload == 0 {
            // An empty result would mean the end of the stream.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        read.map(Ok)
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.has_sent_close {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(self.poll_drain(cx))?;
        let n_taken = self.stage(slices);
        _ = self.poll_drain(cx)?;
        Poll::Ready(Ok(n_taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_all(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stage_close(NORMAL_CLOSURE);
        ready!(self.poll_write_all(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Transport for WebSocket {
    fn before_release(&mut self, out: &Output) {
        if matches!(self.framing, Framing::Stream) {
            return;
        }
        let mut slices = all_chunks(out);
        let mut rest = &mut slices[..];
        let n_known = self.n_unstaged + self.measured.iter().map(|(len, _)| len).sum::<usize>();
        IoSlice::advance_slices(&mut rest, n_known - out.released_len());
        while let [first, later @ ..] = &*rest {
            let Some((len, kind)) = self.framing.first_message(first, later) else {
                unreachable!("the output holds whole frames")
            };
            self.measured.push_back((len, kind));
            IoSlice::advance_slices(&mut rest, len);
        }
    }

    fn write_now(&mut self, slices: &[IoSlice<'_>]) -> Option<usize> {
        if self.staged.is_empty() && !slices.is_empty() {
            return Some(self.stage(slices));
        }
        let n = self.stream.write_now(&[IoSlice::new(&self.staged)])?;
        self.staged.drain(..n);
        Some(0)
    }

    fn is_drained(&self) -> bool {
        self.decoder.end().is_none() && self.stream.is_drained()
    }

    fn has_ended(&self) -> bool {
        self.stream.has_ended()
    }
}

/// Returns all of an output that is in memory.
fn all_chunks(out: &Output) -> Vec<IoSlice<'_>> {
    let mut slices = Vec::new();
    loop {
        slices.resize(2 * slices.len() + 1, IoSlice::new(&[]));
        let count = out.chunks(&mut slices);
        if count < slices.len() {
            slices.truncate(count);
            return slices;
        }
    }
}
