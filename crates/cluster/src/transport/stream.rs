//! Frames on a socket.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Stream;
use crate::wire::{Frame, VERSION, WireError};

/// Bytes that are read at a time, at most.
const READ_BYTES: usize = 64 << 10;

/// Bytes that the buffer keeps when it is empty.
const IDLE_BUFFER_BYTES: usize = 1 << 20;

/// One half of a connection.
pub(super) type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// The other half.
pub(super) type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// The two halves of a connection.
pub(super) type Halves = (Reader, Writer);

/// The halves of a connection as it is.
pub(super) fn split(socket: TcpStream) -> Halves {
    let (reader, writer) = socket.into_split();
    (Box::new(reader), Box::new(writer))
}

/// The halves of a connection that is encrypted.
pub(super) fn split_wrapped(stream: Stream) -> Halves {
    let (reader, writer) = tokio::io::split(stream);
    (Box::new(reader), Box::new(writer))
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it has sent {0}")]
    Wire(#[from] WireError),
    #[error("it has closed the connection")]
    Closed,
    #[error("it does not answer")]
    TimedOut,
}

/// The reading end.
pub(super) struct FrameReader<R> {
    socket: R,
    buffer: Vec<u8>,
    /// Bytes of the buffer that were read as frames.
    done: usize,
    /// The protocol version of the connection. Greetings do not depend on it.
    pub(super) version: u16,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(socket: R) -> Self {
        Self { socket, buffer: Vec::new(), done: 0, version: VERSION }
    }

    /// The socket, if nothing was read beyond the last frame.
    pub(super) fn into_inner(self) -> Option<R> {
        (self.done == self.buffer.len()).then_some(self.socket)
    }

    /// The next frame and its stream; a payload beyond `limit` is an error. Nothing is lost when the future is dropped.
    pub(super) async fn next(&mut self, limit: usize) -> Result<(Frame, u32), StreamError> {
        loop {
            let unread = &self.buffer[self.done..];
            if let Some((frame, stream, n)) = Frame::decode_as(self.version, unread, limit)? {
                self.done += n;
                return Ok((frame, stream));
            }
            self.buffer.drain(..self.done);
            self.done = 0;
            if self.buffer.is_empty() {
                self.buffer.shrink_to(IDLE_BUFFER_BYTES);
            }
            self.buffer.reserve(READ_BYTES);
            let n = (&mut self.socket).take(READ_BYTES as u64).read_buf(&mut self.buffer).await?;
            if n == 0 {
                return Err(StreamError::Closed);
            }
        }
    }
}

/// Writes one frame of a greeting; these are the same in every protocol version.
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
    // What encrypts may keep a rest.
    socket.flush().await?;
    Ok(())
}
