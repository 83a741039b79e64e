//! Hot path. The writing side of a relay connection, for its own responses and for deliveries from
//! publisher threads.

use std::io::{IoSlice, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};

use super::State;
use leveret_client::is_timeout;

/// Size of the delivery buffer in bytes.
const OUT_BYTES: usize = 256 * 1024;

/// A socket writer shared by the connection's thread and the publishers that deliver to it.
pub(super) struct Sink {
    stream: TcpStream,
    state: Arc<State>,
    /// Set when the peer has disconnected, so that writers stop waiting.
    closed: AtomicBool,
    pending: Mutex<Pending>,
}

/// Encoded deliveries not yet written. Its lock also guards writes to the socket.
pub(super) struct Pending {
    /// Allocated on the first delivery; most connections never receive one.
    bytes: Vec<u8>,
    filled: usize,
}

impl Pending {
    /// Reserves space for up to `n` items of `len` bytes. Returns an empty slice if the buffer must
    /// be flushed first.
    pub(super) fn reserve(&mut self, n: usize, len: usize) -> &mut [u8] {
        if self.bytes.is_empty() {
            self.bytes.resize(OUT_BYTES, 0);
        }
        let n = n.min((self.bytes.len() - self.filled) / len);
        let space = &mut self.bytes[self.filled..self.filled + n * len];
        self.filled += space.len();
        space
    }
}

impl Sink {
    pub(super) fn new(stream: TcpStream, state: Arc<State>) -> Self {
        let pending = Pending { bytes: Vec::new(), filled: 0 };
        Self { stream, state, closed: AtomicBool::new(false), pending: Mutex::new(pending) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    /// Shuts the socket down, which releases all writers.
    pub(super) fn close(&self) {
        self.closed.store(true, Relaxed);
        // The socket may already be closed.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Writes the buffered deliveries.
    pub(super) fn flush(&self, pending: &mut Pending) {
        let filled = std::mem::take(&mut pending.filled);
        if filled > 0 {
            self.write(&mut [IoSlice::new(&pending.bytes[..filled])]);
        }
    }

    /// Writes the buffered deliveries, then `slices`. Blocks while the peer is slow, which applies
    /// backpressure to the publisher. Data for a disconnected peer is discarded.
    pub(super) fn write_after(&self, pending: &mut Pending, slices: &mut [IoSlice<'_>]) {
        self.flush(pending);
        self.write(slices);
    }

    fn write(&self, mut slices: &mut [IoSlice<'_>]) {
        while !slices.is_empty() && !self.is_closed() && !self.state.stopping() {
            match (&self.stream).write_vectored(slices) {
                Ok(n) => IoSlice::advance_slices(&mut slices, n),
                Err(error) if is_timeout(&error) => {}
                Err(_) => self.close(),
            }
        }
    }

    /// Writes a response after the buffered deliveries.
    pub(super) fn send(&self, put: impl FnOnce(&mut BytesMut)) {
        let mut bytes = BytesMut::new();
        put(&mut bytes);
        self.write_after(&mut self.lock(), &mut [IoSlice::new(&bytes)]);
    }
}
