//! How nodes reach each other: connections, greetings, and frames on their way. One of the two modules with IO.
//!
//! Each node calls each other one, twice: one connection for *calls* (agreement and heartbeats: a question and its answer),
//! one for *frames* (copies of queues and clients' work), so that no bulk delays a heartbeat. Whoever was called only
//! answers; what it has to say by itself goes over its own connections. What a person asks of all nodes goes over a
//! *stream* that is opened for it and closed after it; what is said there is not the transport's business.
//!
//! ```text
//!   Transport::call ──► peer: one task ──► socket ──► listener ──► Calls::call
//!   Frames::take    ──► peer: one task ──► socket ──► listener ──► Frames::frame
//!   Transport::open ──► socket ─────────────────────► listener ──► Streams::serve
//! ```

mod calls;
mod frames;
mod handshake;
mod listen;
mod peer;
mod stream;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use leveret_engine::Timestamp;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use tokio::io::{AsyncRead, AsyncWrite};

use self::handshake::{ConnectionKind, PeerMismatch};
use self::peer::{Peer, Reachability};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{ClusterId, Frame, HandshakeRefusal, Hello, Nonce, VERSION, VERSION_MAX};

pub use crate::renamed::transport::*;
pub use calls::CallError;
pub use handshake::HandshakeError;

/// A future of any kind.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// What a node is to the others.
#[derive(Clone)]
pub struct Identity {
    /// Its cluster; 0 before it has one.
    pub cluster: ClusterId,
    /// Its number; 0 before it has one.
    pub node: NodeId,
    /// Its name.
    pub name: Arc<str>,
    /// What all nodes of the cluster know and nobody else.
    pub secret: Arc<[u8]>,
    /// Encrypts connections, and makes sure that other nodes have certificates; none: what nodes say can be read on the way.
    pub wrap: Option<Arc<dyn TlsWrapper>>,
    /// The time.
    pub clock: Clock,
    /// What is drawn for each connection; it must not be guessed.
    pub draw: fn() -> [u8; 32],
}

/// Gives the time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

impl Identity {
    /// A greeting of this node, in a start of its process; 0 before it has registered. `log` is how far it has that of the
    /// agreement.
    fn hello(&self, incarnation: Incarnation, log: u64) -> Hello {
        Hello {
            oldest: VERSION,
            newest: VERSION_MAX,
            cluster: self.cluster,
            node: self.node,
            incarnation,
            log,
            name: Arc::clone(&self.name),
            now: (self.clock)(),
            nonce: Nonce((self.draw)()),
        }
    }
}

/// Who answers other nodes.
pub trait CallHandler: Send + Sync {
    /// Why not to talk to a node of the cluster that has greeted, if there is a reason.
    fn refuses(&self, theirs: &Hello) -> Option<HandshakeRefusal>;

    /// Answers a call of a node; of node 0, which belongs to no cluster yet, with the right secret.
    fn call(&self, from: NodeId, frame: Frame) -> BoxFuture<Option<Frame>>;

    /// Like [`Calls::call`], with the protocol version of the caller's connection.
    fn call_in_version(
        &self,
        from: NodeId,
        _version: u16,
        frame: Frame,
    ) -> BoxFuture<Option<Frame>> {
        self.call(from, frame)
    }
}

/// Who sends frames to other nodes, and takes theirs.
pub trait FrameHandler: Send + Sync {
    /// What is to be sent, in order per node; the waker is woken when there is more.
    fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)>;

    /// Like [`Frames::take`], but holds back the frames of nodes whose connections have no room.
    /// The transport calls it again when they have. The default holds nothing back.
    fn take_for(&self, waker: &Waker, _has_room: &dyn Fn(NodeId) -> bool) -> Vec<(NodeId, Frame)> {
        self.take(waker)
    }

    /// A frame of a node, in the order in which it was sent.
    fn frame(&self, from: NodeId, frame: Frame);

    /// No frames come from a node any more, until it connects again.
    fn silent(&self, node: NodeId);

    /// Frames reach a node from now on.
    fn up(&self, node: NodeId, incarnation: Incarnation);

    /// What was sent to a node since it was up may be lost.
    fn down(&self, node: NodeId);
}

/// Bytes in both directions, from a node or to one.
pub type Stream = Box<dyn ReadWrite>;

/// Reads and writes.
pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

/// Encrypts a connection between two nodes before anything is said on it.
pub trait TlsWrapper: Send + Sync {
    /// As the one that has called the node at `address`.
    fn connect(&self, address: &str, socket: TcpStream) -> BoxFuture<std::io::Result<Stream>>;

    /// As the one that was called.
    fn accept(&self, socket: TcpStream) -> BoxFuture<std::io::Result<Stream>>;
}

/// Who talks to other nodes by streams.
pub trait StreamHandler: Send + Sync {
    /// Talks to a node that has opened one; returns at once.
    fn serve(&self, from: NodeId, stream: Stream);
}

/// The connections of a node.
pub struct Transport {
    identity: Identity,
    runtime: Handle,
    /// This start of the process, once it has registered.
    incarnation: OnceLock<Incarnation>,
    /// How far it has the log of the agreement.
    log: OnceLock<Arc<AtomicU64>>,
    calls: OnceLock<Arc<dyn CallHandler>>,
    frames: OnceLock<Arc<dyn FrameHandler>>,
    streams: OnceLock<Arc<dyn StreamHandler>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// The newest protocol version that is offered.
    version_max: u16,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    incoming: Mutex<listen::Incoming>,
}

impl Transport {
    /// Connections on the runtime in which this is called; nobody is called or answered yet.
    #[must_use]
    pub fn new(identity: Identity) -> Arc<Self> {
        Self::offering(identity, VERSION_MAX)
    }

    /// Like [`Transport::new`], but offers no protocol version above `version_max`, as an older release does.
    pub(crate) fn offering(identity: Identity, version_max: u16) -> Arc<Self> {
        Arc::new(Self {
            identity,
            version_max,
            runtime: Handle::current(),
            incarnation: OnceLock::new(),
            log: OnceLock::new(),
            calls: OnceLock::new(),
            frames: OnceLock::new(),
            streams: OnceLock::new(),
            peers: Mutex::default(),
            tasks: Mutex::default(),
            incoming: Mutex::default(),
        })
    }

    /// Who this node is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Answers who connects there, from now on.
    pub fn listen(self: &Arc<Self>, listener: TcpListener) {
        let task = self.runtime.spawn(listen::run(Arc::downgrade(self), listener));
        self.tasks.lock().push(task);
    }

    /// Names the place where it is told how far this node has the log of the agreement; others want to know before they talk
    /// to it.
    pub fn set_last_log_index(&self, last: Arc<AtomicU64>) {
        // The first stays.
        let _ = self.log.set(last);
    }

    /// Names who answers calls. Until then they are not answered.
    pub fn set_call_handler(&self, calls: Arc<dyn CallHandler>) {
        // The first stays.
        let _ = self.calls.set(calls);
    }

    /// Names who talks to nodes that open a stream. Until then streams end at once.
    pub fn set_stream_handler(&self, streams: Arc<dyn StreamHandler>) {
        // The first stays.
        let _ = self.streams.set(streams);
    }

    /// Opens a stream to a node that is connected.
    ///
    /// # Errors
    /// [`CallError`]; what went wrong in detail the connection for calls tells in the log.
    pub async fn open_stream(&self, node: NodeId) -> Result<Stream, CallError> {
        let address = {
            let peers = self.peers.lock();
            let peer = peers.get(&node).ok_or(CallError::NoWay(node))?;
            if !peer.is(Reachability::Connected) {
                return Err(CallError::NotConnected(node));
            }
            peer.address().to_owned()
        };
        let check_peer = self.peer_check(node);
        let (identity, hello) = (&self.identity, self.hello());
        let connection =
            handshake::connect(identity, hello, ConnectionKind::Streams, &address, check_peer)
                .await;
        let stream = connection.ok().and_then(handshake::Connection::into_stream);
        stream.ok_or(CallError::NotConnected(node))
    }

    /// Whether the node that has greeted is the one that is called, and belongs to the cluster.
    fn peer_check(&self, node: NodeId) -> impl FnOnce(&Hello) -> Result<(), PeerMismatch> + use<> {
        let calls = self.calls.get().cloned();
        move |theirs| {
            if theirs.node != node {
                return Err(PeerMismatch::WrongNode(node));
            }
            let refused = calls.and_then(|calls| calls.refuses(theirs));
            refused.map_or(Ok(()), |refused| Err(PeerMismatch::Refused(refused)))
        }
    }

    /// The process has registered: frames are exchanged from now on.
    pub fn start_frames(self: &Arc<Self>, incarnation: Incarnation, frames: Arc<dyn FrameHandler>) {
        // Locked first: a node that is reached meanwhile would be sent to twice, and each connection would end the other.
        let mut peers = self.peers.lock();
        let _ = self.incarnation.set(incarnation);
        if self.frames.set(Arc::clone(&frames)).is_err() {
            return;
        }
        for (node, peer) in &mut *peers {
            peer.start_frames(self, *node);
        }
        drop(peers);
        let task = self.runtime.spawn(frames::distribute(Arc::downgrade(self), frames));
        self.tasks.lock().push(task);
    }

    /// Says where a node is reached; it is called from now on.
    pub fn add_peer(self: &Arc<Self>, node: NodeId, address: &str) {
        if node == self.identity.node || address.is_empty() {
            return;
        }
        let mut peers = self.peers.lock();
        if peers.get(&node).is_some_and(|peer| peer.address() == address) {
            return;
        }
        let mut peer = Peer::start(self, node, address);
        if self.frames.get().is_some() {
            peer.start_frames(self, node);
        }
        peers.insert(node, peer);
    }

    /// Nodes that are gone for ever are no longer called.
    pub fn remove_peers(&self, is_gone: impl Fn(NodeId) -> bool) {
        self.peers.lock().retain(|node, _| !is_gone(*node));
    }

    /// Asks a node, and waits for its answer, but not longer than `within`.
    ///
    /// # Errors
    /// [`CallError`]; the question may have been heard all the same.
    pub async fn call(
        &self,
        node: NodeId,
        frame: Frame,
        within: Duration,
    ) -> Result<Frame, CallError> {
        let requests = self.peers.lock().get(&node).map(Peer::requests);
        let requests = requests.ok_or(CallError::NoWay(node))?;
        calls::request(&requests, node, frame, within).await
    }

    /// Nodes to which there is a connection for calls.
    #[must_use]
    pub fn connected(&self) -> Vec<NodeId> {
        let peers = self.peers.lock();
        peers
            .iter()
            .filter(|(_, peer)| peer.is(Reachability::Connected))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Whether the machine of a node says that nobody listens there: a process that has ended, or a firewall.
    #[must_use]
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.is(Reachability::ConnectionRefused))
    }

    /// Ends all connections.
    pub fn shutdown(&self) {
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.incoming.lock().drain(..).for_each(|(_, task)| task.abort());
        self.peers.lock().clear();
    }

    fn hello(&self) -> Hello {
        let log = self.log.get().map_or(0, |last| last.load(Ordering::Acquire));
        let incarnation = self.incarnation.get().copied().unwrap_or_default();
        Hello { newest: self.version_max, ..self.identity.hello(incarnation, log) }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// Asks a node once, as one that belongs to no cluster: the answer, and the cluster.
///
/// # Errors
/// When it is not reached, refuses, or does not answer.
pub async fn call_as_non_member(
    identity: &Identity,
    address: &str,
    frame: Frame,
) -> Result<(Frame, ClusterId), HandshakeError> {
    calls::call_as_non_member(identity, address, frame).await
}

#[cfg(test)]
mod tests;
