//! [`Transport`]: the byte streams that carry client connections, and their shortcuts around the
//! runtime. Hot path.

use std::io::{IoSlice, Read, Write};
use std::os::fd::AsFd;

use leveret_frontend::Output;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ServerConnection;
use tokio_rustls::server::TlsStream;

use crate::net::handshake_memory::Metered;
use crate::net::workers::Socket;

/// A byte stream that carries a client connection.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Attempts a non-blocking read that bypasses the runtime's readiness state. Returns `None` if
    /// there is no data or the transport does not support it.
    fn look(&self, _room: &mut [u8]) -> Option<usize> {
        None
    }

    /// Attempts a non-blocking write that bypasses the runtime's readiness state. Returns the bytes
    /// taken from `slices`, which is 0 if only the transport's own buffer was written. Returns
    /// `None` if nothing was written or the transport does not support it.
    fn write_now(&mut self, _slices: &[IoSlice<'_>]) -> Option<usize> {
        None
    }

    /// Returns whether all input has been read, and more would wake the task without another poll.
    /// `false` is always correct, and costs a further round.
    fn is_drained(&self) -> bool {
        false
    }

    /// Returns whether the client is known to have closed its side, even if input is left to read.
    #[doc(hidden)]
    fn has_ended(&self) -> bool {
        false
    }

    /// Shows the transport the output that is about to leave memory. It comes back in pieces that
    /// ignore the protocol's frames.
    #[doc(hidden)]
    fn before_release(&mut self, _out: &Output) {}
}

impl Transport for TcpStream {
    fn look(&self, room: &mut [u8]) -> Option<usize> {
        read_directly(self, room)
    }

    fn write_now(&mut self, slices: &[IoSlice<'_>]) -> Option<usize> {
        write_directly(self, slices)
    }
}

impl Transport for DuplexStream {}

#[doc(hidden)]
impl Transport for Box<dyn Transport> {
    fn look(&self, room: &mut [u8]) -> Option<usize> {
        (**self).look(room)
    }

    fn write_now(&mut self, slices: &[IoSlice<'_>]) -> Option<usize> {
        (**self).write_now(slices)
    }

    fn is_drained(&self) -> bool {
        (**self).is_drained()
    }

    fn before_release(&mut self, out: &Output) {
        (**self).before_release(out);
    }

    fn has_ended(&self) -> bool {
        (**self).has_ended()
    }
}

impl Transport for Socket {
    fn look(&self, room: &mut [u8]) -> Option<usize> {
        read_directly(self.io(), room)
    }

    fn write_now(&mut self, slices: &[IoSlice<'_>]) -> Option<usize> {
        write_directly(self.io(), slices)
    }

    fn is_drained(&self) -> bool {
        !self.may_have_input()
    }

    fn has_ended(&self) -> bool {
        self.is_read_closed()
    }
}

impl Transport for TlsStream<TcpStream> {
    fn write_now(&mut self, _slices: &[IoSlice<'_>]) -> Option<usize> {
        let (socket, tls) = self.get_mut();
        flush_directly(socket, tls)
    }
}

impl Transport for TlsStream<Metered<Socket>> {
    fn write_now(&mut self, _slices: &[IoSlice<'_>]) -> Option<usize> {
        let (socket, tls) = self.get_mut();
        flush_directly(socket.inner().io(), tls)
    }

    fn has_ended(&self) -> bool {
        self.get_ref().0.inner().is_read_closed()
    }
}

fn read_directly(socket: &impl AsFd, room: &mut [u8]) -> Option<usize> {
    // Errors are ignored here; the next read sees the end of the stream.
    (&*SockRef::from(socket)).read(room).ok()
}

fn write_directly(socket: &impl AsFd, slices: &[IoSlice<'_>]) -> Option<usize> {
    (&*SockRef::from(socket)).write_vectored(slices).ok().filter(|n| *n > 0)
}

fn flush_directly(socket: &impl AsFd, tls: &mut ServerConnection) -> Option<usize> {
    tls.write_tls(&mut &*SockRef::from(socket)).is_ok_and(|n| n > 0).then_some(0)
}
