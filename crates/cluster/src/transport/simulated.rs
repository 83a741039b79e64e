//! An in-memory network for the Raft simulator, with TCP's behaviour: a connection keeps its order,
//! a cut stalls it, and a host without a listener refuses it. Its time is set from outside.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::Socket;
use super::stream::Halves;
use super::{BoxFuture, Transport, listen};

thread_local! {
    /// The network and the host of the process that this thread is running.
    static CURRENT: RefCell<Option<(Network, SocketAddr)>> = const { RefCell::new(None) };
}

/// A handle to the network. A host is identified by its one address.
#[derive(Clone, Default)]
pub(crate) struct Network(Arc<Mutex<Paths>>);

#[derive(Default)]
struct Paths {
    /// The hosts that listen, with the connections that they have not accepted yet.
    backlogs: BTreeMap<SocketAddr, Vec<(Halves, SocketAddr)>>,
    /// The directions in which no packet passes.
    cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    /// The directions in which a firewall refuses connections.
    rejections: BTreeSet<(SocketAddr, SocketAddr)>,
    /// The delay of the packets that a host sends, in milliseconds.
    delays_ms: BTreeMap<SocketAddr, u64>,
    pipes: Vec<Arc<Mutex<Pipe>>>,
}

/// One direction of a connection.
struct Pipe {
    route: (SocketAddr, SocketAddr),
    /// The bytes that were written since the last step.
    written: Vec<u8>,
    /// The packets on their way, each with its time of arrival. An empty one ends the stream.
    in_flight: VecDeque<(u64, Vec<u8>)>,
    arrived: Vec<u8>,
    is_closing: bool,
    has_ended: bool,
    reader: Option<Waker>,
}

struct PipeReader(Arc<Mutex<Pipe>>);
struct PipeWriter(Arc<Mutex<Pipe>>);

/// Dials `address`, if this thread is running a simulated process.
pub(super) fn dial(address: &str) -> Option<BoxFuture<io::Result<Halves>>> {
    let (network, from) = CURRENT.with_borrow(Clone::clone)?;
    let to: SocketAddr = address.parse().unwrap();
    let mut paths = network.0.lock();
    if paths.rejections.contains(&(from, to)) {
        return Some(Box::pin(std::future::ready(Err(ErrorKind::ConnectionRefused.into()))));
    }
    if paths.cuts.contains(&(from, to)) || paths.cuts.contains(&(to, from)) {
        return Some(Box::pin(std::future::pending()));
    }
    let (our_writer, their_reader) = paths.pipe(from, to);
    let (their_writer, our_reader) = paths.pipe(to, from);
    let dialled = match paths.backlogs.get_mut(&to) {
        None => Err(ErrorKind::ConnectionRefused.into()),
        Some(backlog) => {
            backlog.push(((Box::new(their_reader), Box::new(their_writer)), from));
            Ok((Box::new(our_reader) as _, Box::new(our_writer) as _))
        }
    };
    Some(Box::pin(std::future::ready(dialled)))
}

impl Network {
    /// Runs `work` as a process on `host`.
    pub(crate) fn on_host<R>(&self, host: SocketAddr, work: impl FnOnce() -> R) -> R {
        CURRENT.set(Some((self.clone(), host)));
        let result = work();
        CURRENT.set(None);
        result
    }

    pub(crate) fn listen(&self, host: SocketAddr) {
        self.0.lock().backlogs.insert(host, Vec::new());
    }

    pub(crate) fn stop_listening(&self, host: SocketAddr) {
        self.0.lock().backlogs.remove(&host);
    }

    /// Passes the new connections of `host` to its transport, on the current runtime.
    pub(crate) fn accept(&self, host: SocketAddr, transport: &Arc<Transport>) {
        let backlog = self.0.lock().backlogs.get_mut(&host).map(std::mem::take);
        for (halves, from) in backlog.unwrap_or_default() {
            let socket = Socket::Simulated(halves);
            tokio::spawn(listen::admit(Arc::clone(transport), socket, from, ()));
        }
    }

    pub(crate) fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cuts.insert((from, to));
    }

    /// Puts a firewall between two hosts, which resets their connections and refuses new ones.
    pub(crate) fn reject(&self, a: SocketAddr, b: SocketAddr) {
        let routes = [(a, b), (b, a)];
        let mut paths = self.0.lock();
        paths.rejections.extend(routes);
        let pipes = paths.pipes.iter().map(|pipe| pipe.lock());
        pipes.filter(|pipe| routes.contains(&pipe.route)).for_each(|mut pipe| pipe.end());
    }

    pub(crate) fn delay(&self, host: SocketAddr, delay_ms: u64) {
        self.0.lock().delays_ms.insert(host, delay_ms);
    }

    /// Ends the connections of `host` at once, and loses the bytes on their way.
    pub(crate) fn reset(&self, host: SocketAddr) {
        for pipe in &self.0.lock().pipes {
            let mut pipe = pipe.lock();
            if pipe.route.0 == host || pipe.route.1 == host {
                pipe.end();
            }
        }
    }

    pub(crate) fn heal(&self) {
        let mut paths = self.0.lock();
        paths.cuts.clear();
        paths.rejections.clear();
        paths.delays_ms.clear();
    }

    /// Sends the written bytes, and delivers those that are due at `now_ms`.
    pub(crate) fn step(&self, now_ms: u64) {
        let Paths { pipes, cuts, delays_ms, .. } = &mut *self.0.lock();
        pipes.retain(|pipe| {
            let mut pipe = pipe.lock();
            if !pipe.written.is_empty() || pipe.is_closing {
                let due_ms = now_ms + delays_ms.get(&pipe.route.0).copied().unwrap_or(0);
                pipe.send(due_ms);
            }
            if !pipe.in_flight.is_empty() && !cuts.contains(&pipe.route) {
                pipe.deliver(now_ms);
            }
            !pipe.has_ended
        });
    }
}

impl Paths {
    fn pipe(&mut self, from: SocketAddr, to: SocketAddr) -> (PipeWriter, PipeReader) {
        let pipe = Arc::new(Mutex::new(Pipe {
            route: (from, to),
            written: Vec::new(),
            in_flight: VecDeque::new(),
            arrived: Vec::new(),
            is_closing: false,
            has_ended: false,
            reader: None,
        }));
        self.pipes.push(Arc::clone(&pipe));
        (PipeWriter(Arc::clone(&pipe)), PipeReader(pipe))
    }
}

impl Pipe {
    fn send(&mut self, due_ms: u64) {
        if !self.written.is_empty() {
            self.in_flight.push_back((due_ms, std::mem::take(&mut self.written)));
        }
        if std::mem::take(&mut self.is_closing) {
            self.in_flight.push_back((due_ms, Vec::new()));
        }
    }

    fn deliver(&mut self, now_ms: u64) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(due_ms, _)| *due_ms <= now_ms) {
            self.has_ended |= bytes.is_empty();
            self.arrived.extend(bytes);
            if let Some(waker) = self.reader.take() {
                waker.wake();
            }
        }
    }

    fn end(&mut self) {
        self.in_flight.clear();
        self.written.clear();
        self.has_ended = true;
        if let Some(waker) = self.reader.take() {
            waker.wake();
        }
    }
}

impl AsyncRead for PipeReader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = self.0.lock();
        if pipe.arrived.is_empty() && !pipe.has_ended {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let n = pipe.arrived.len().min(buffer.remaining());
        buffer.put_slice(&pipe.arrived[..n]);
        pipe.arrived.drain(..n);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = self.0.lock();
        if pipe.has_ended {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        pipe.written.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().is_closing = true;
        Poll::Ready(Ok(()))
    }
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        self.0.lock().is_closing = true;
    }
}
