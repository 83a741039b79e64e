//! Reads and writes frames on a socket.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Stream;
use crate::wire::{Frame, PeerFrame, VERSION, WireError, announced_len};

/// The most bytes per read.
const READ_BYTES: usize = 64 << 10;

/// The capacity that an empty buffer retains.
const IDLE_BUFFER_BYTES: usize = 1 << 20;

/// The read half of a connection.
pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The write half of a connection.
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// The two halves of a connection.
pub(super) type Halves = (Reader, Writer);

/// Splits a plaintext connection.
pub(super) fn split(socket: TcpStream) -> Halves {
    let (reader, writer) = socket.into_split();
    (Box::new(reader), Box::new(writer))
}

/// Splits a TLS connection.
pub(super) fn split_wrapped(stream: Stream) -> Halves {
    let (reader, writer) = tokio::io::split(stream);
    (Box::new(reader), Box::new(writer))
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("protocol error: {0}")]
    Wire(#[from] WireError),
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer timed out")]
    TimedOut,
}

/// A buffered frame decoder.
pub(super) struct FrameReader<R> {
    socket: R,
    buffer: Vec<u8>,
    /// The number of buffered bytes that have been decoded.
    decoded: usize,
    /// Whether bytes have arrived since [`Self::take_progress`].
    has_progress: bool,
    /// The connection's protocol version. Handshake frames do not depend on it.
    pub(super) version: u16,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(socket: R) -> Self {
        Self { socket, buffer: Vec::new(), decoded: 0, has_progress: false, version: VERSION }
    }

    /// Returns whether any bytes have arrived since the last call, even part of a frame.
    pub(super) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_progress)
    }

    /// Returns the socket, unless bytes after the last frame have been buffered.
    pub(super) fn into_inner(self) -> Option<R> {
        (self.decoded == self.buffer.len()).then_some(self.socket)
    }

    /// Reads the next frame and its stream id. A payload above `limit` is an error. This method is
    /// cancel safe.
    pub(super) async fn next(&mut self, limit: usize) -> Result<(Frame, u32), StreamError> {
        self.next_with(|version, bytes| Frame::decode_as(version, bytes, limit)).await
    }

    /// Like [`Self::next`], on a frame connection.
    pub(super) async fn next_peer_frame(
        &mut self,
        limit: usize,
    ) -> Result<(PeerFrame, u32), StreamError> {
        self.next_with(|version, bytes| PeerFrame::decode_as(version, bytes, limit)).await
    }

    async fn next_with<F>(
        &mut self,
        decode: impl Fn(u16, &[u8]) -> Result<Option<(F, u32, usize)>, WireError>,
    ) -> Result<(F, u32), StreamError> {
        loop {
            let unread = &self.buffer[self.decoded..];
            if let Some((frame, stream, n)) = decode(self.version, unread)? {
                self.decoded += n;
                if n > IDLE_BUFFER_BYTES {
                    // Free the encoded frame before its handler makes further copies.
                    self.buffer = self.buffer[self.decoded..].to_vec();
                    self.decoded = 0;
                }
                return Ok((frame, stream));
            }
            self.buffer.drain(..self.decoded);
            self.decoded = 0;
            if self.buffer.is_empty() {
                self.buffer.shrink_to(IDLE_BUFFER_BYTES);
            }
            // The decoder has accepted this length. Growing in steps would copy the frame.
            if let Some(len) = announced_len(&self.buffer).filter(|len| *len > IDLE_BUFFER_BYTES) {
                self.buffer.reserve_exact(len + READ_BYTES - self.buffer.len());
            }
            self.buffer.reserve(READ_BYTES);
            let n = (&mut self.socket).take(READ_BYTES as u64).read_buf(&mut self.buffer).await?;
            if n == 0 {
                return Err(StreamError::Closed);
            }
            self.has_progress = true;
        }
    }
}

/// Writes a handshake frame. These are the same in every protocol version.
pub(super) async fn write_handshake<W: AsyncWrite + Unpin>(
    socket: &mut W,
    frame: &Frame,
    stream: u32,
) -> Result<(), StreamError> {
    write(socket, VERSION, frame, stream).await
}

/// Writes one frame in the protocol version of the connection.
pub(super) async fn write<W: AsyncWrite + Unpin>(
    socket: &mut W,
    version: u16,
    frame: &Frame,
    stream: u32,
) -> Result<(), StreamError> {
    let mut bytes = Vec::new();
    frame.encode_as(version, stream, &mut bytes)?;
    socket.write_all(&bytes).await?;
    // TLS may buffer the tail.
    socket.flush().await?;
    Ok(())
}
