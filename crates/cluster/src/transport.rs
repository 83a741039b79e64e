//! TCP connections between nodes: handshake, calls, frames and streams. This module and `consensus`
//! are the only ones that do IO.
//!
//! Each node dials every peer twice, so that bulk traffic never delays a heartbeat. The *call*
//! connection carries requests and responses (Raft and heartbeats). The *frame* connection carries
//! one-way messages (replication and proxied clients). The accepting side only responds; it sends
//! its own traffic over the connections that it dials. The *bulk* connection is a second call
//! connection for large requests, such as Raft snapshots, and is dialled on first use. A *stream*
//! is a short-lived connection with opaque contents, used for cluster-wide management requests.
//!
//! ```text
//! Transport::call        ──► peer task ──► socket ──► listener ──► CallHandler::call
//! PeerFrameHandler       ──► peer task ──► socket ──► listener ──► PeerFrameHandler::frame
//! Transport::open_stream ────────────────► socket ──► listener ──► StreamHandler::serve
//! ```

mod addresses;
mod calls;
mod control;
mod distributor;
mod frames;
mod handshake;
mod incumbents;
mod link_timer;
mod listen;
mod outbox;
mod path_check;
mod peer;
mod read_lag;
mod resolver;
mod sighting;
#[cfg(test)]
pub(crate) mod simulated;
mod socket;
mod span;
mod stream;
mod watchdog;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use leveret_model::Timestamp;
use leveret_model::view::LinkTiming;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

use tokio::io::{AsyncRead, AsyncWrite};

use self::handshake::{ConnectionKind, HANDSHAKE_TIMEOUT, PeerMismatch};
use self::peer::{Peer, Reachability};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{
    ClusterId, Frame, HandshakeRefusal, Hello, Nonce, PeerFrame, VERSION, VERSION_MAX,
};

pub use crate::renamed::transport::*;
pub use calls::CallError;
pub use control::open_control_stream;
pub use distributor::send_frames_after;
pub use handshake::HandshakeError;
pub(crate) use sighting::Sighting;

/// A boxed future.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A node's identity and credentials for the handshake.
#[derive(Clone)]
pub struct Identity {
    /// The cluster id; 0 before the node has joined one.
    pub cluster: ClusterId,
    /// The node id; 0 before the node has joined a cluster.
    pub node: NodeId,
    /// The node name.
    pub name: Arc<str>,
    /// The cluster secret.
    pub secret: Arc<[u8]>,
    /// The TLS layer, which also verifies peer certificates; `None` for plaintext.
    pub wrap: Option<Arc<dyn TlsWrapper>>,
    /// The process clock, in milliseconds since the Unix epoch.
    pub clock: Clock,
    /// Generates the nonce for a connection. It must be unpredictable.
    pub draw: fn() -> [u8; 32],
}

/// A source of the current time.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

impl Identity {
    /// Builds this node's hello. `incarnation` is 0 before registration, and `log` is the last Raft
    /// log index.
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

/// Handles calls from peers.
pub trait CallHandler: Send + Sync {
    /// Returns the reason to refuse a member's handshake, if there is one.
    fn refuses(&self, theirs: &Hello) -> Option<HandshakeRefusal>;

    /// Handles a call. `from` is 0 for an authenticated node that has not joined a cluster.
    fn call(&self, from: NodeId, frame: Frame) -> BoxFuture<Option<Frame>>;

    /// Like [`CallHandler::call`], with the protocol version of the caller's connection.
    fn call_in_version(
        &self,
        from: NodeId,
        _version: u16,
        frame: Frame,
    ) -> BoxFuture<Option<Frame>> {
        self.call(from, frame)
    }
}

/// Supplies the outgoing frames and receives the incoming ones.
#[doc(hidden)]
pub trait PeerFrameHandler: Send + Sync {
    /// Returns the frames to send, in order for each node. `waker` is woken when there are more.
    /// Holds back the frames for nodes whose connections are full (backpressure); the transport
    /// calls it again when they have room.
    fn take_for(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, PeerFrame)>;

    /// Receives a frame. The frames of one node arrive in order.
    fn frame(&self, from: NodeId, frame: PeerFrame);

    /// Returns whether the next large frame should wait, because memory is short until the disk has
    /// caught up. That must not depend on any further frame.
    fn is_congested(&self) -> bool {
        false
    }

    /// Reports that the inbound connection from a node has closed.
    fn silent(&self, node: NodeId);

    /// Reports that a dial at `asked_at` has found a node that has not called
    /// [`Transport::start_peer_frames`] yet. It is repeated while that lasts.
    fn is_starting(&self, _node: NodeId, _asked_at: Timestamp) {}

    /// Reports that the outbound connection to a node is established.
    fn up(&self, node: NodeId, incarnation: Incarnation);

    /// Reports that the outbound connection to a node has closed. Frames sent since
    /// [`PeerFrameHandler::up`] may be lost.
    fn down(&self, node: NodeId);

    /// Reports that a node's frames wait at least `lag_ms` until this node handles them. It is
    /// repeated while that lasts, on the thread of the call connections, and must not block.
    fn reads_late(&self, _from: NodeId, _lag_ms: u64) {}

    /// Like [`PeerFrameHandler::reads_late`], for this node's frames at a peer.
    fn is_read_late(&self, _by: NodeId, _lag_ms: u64) {}
}

/// A bidirectional byte stream to a peer.
pub type Stream = Box<dyn ReadWrite>;

/// A stream that can be read and written.
pub trait ReadWrite: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ReadWrite for T {}

/// Wraps a peer connection in TLS, before the handshake.
pub trait TlsWrapper: Send + Sync {
    /// Wraps an outbound connection to `address`.
    fn connect(&self, address: &str, socket: TcpStream) -> BoxFuture<std::io::Result<Stream>>;

    /// Wraps an inbound connection.
    fn accept(&self, socket: TcpStream) -> BoxFuture<std::io::Result<Stream>>;
}

/// Handles streams that peers open.
pub trait StreamHandler: Send + Sync {
    /// Takes over a new stream. It must not block.
    fn serve(&self, from: NodeId, stream: Stream);
}

/// A node's connections to its peers.
pub struct Transport {
    identity: Identity,
    runtime: Handle,
    /// The runtime of the listener and the call connections, if they have their own.
    call_thread: Option<Runtime>,
    /// This process's incarnation, once it has registered.
    incarnation: OnceLock<Incarnation>,
    /// This node's last Raft log index.
    log: OnceLock<Arc<AtomicU64>>,
    /// The highest index that a peer has named in refusing this node as an older copy.
    claimed_index: AtomicU64,
    /// Whether this node knows that it has lost its Raft log, and has not caught up since.
    has_lost_log: AtomicBool,
    /// Whether [`Transport::shutdown`] has begun.
    is_shut_down: AtomicBool,
    calls: OnceLock<Arc<dyn CallHandler>>,
    frames: OnceLock<Arc<dyn PeerFrameHandler>>,
    streams: OnceLock<Arc<dyn StreamHandler>>,
    control: OnceLock<Arc<dyn StreamHandler>>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    addresses: addresses::AddressBook,
    /// The newest protocol version that is offered.
    version_max: u16,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    incoming: Mutex<listen::Incoming>,
    incumbents: Arc<incumbents::Incumbents>,
    own_nonces: sighting::OwnNonces,
    clock_stepper: OnceLock<Box<dyn Fn(i64) + Send + Sync>>,
}

impl Transport {
    /// Creates a transport on the current tokio runtime. It neither dials nor listens yet.
    #[must_use]
    pub fn new(identity: Identity) -> Arc<Self> {
        Self::offering(identity, VERSION_MAX)
    }

    /// Like [`Transport::new`], but the listener and the call connections run on a thread of their
    /// own, so that no work on the current runtime can delay a heartbeat.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn with_call_thread(identity: Identity) -> std::io::Result<Arc<Self>> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            builder.worker_threads(1).thread_name("leveret-calls").enable_all().build()?;
        Ok(Self::build(identity, VERSION_MAX, Some(runtime)))
    }

    /// Like [`Transport::new`], but offers no protocol version above `version_max`, as an older
    /// release does.
    pub(crate) fn offering(identity: Identity, version_max: u16) -> Arc<Self> {
        Self::build(identity, version_max, None)
    }

    fn build(identity: Identity, version_max: u16, call_thread: Option<Runtime>) -> Arc<Self> {
        Arc::new(Self {
            call_thread,
            identity,
            version_max,
            runtime: Handle::current(),
            incarnation: OnceLock::new(),
            log: OnceLock::new(),
            claimed_index: AtomicU64::new(0),
            has_lost_log: AtomicBool::new(false),
            is_shut_down: AtomicBool::new(false),
            calls: OnceLock::new(),
            frames: OnceLock::new(),
            streams: OnceLock::new(),
            control: OnceLock::new(),
            peers: Mutex::default(),
            addresses: addresses::AddressBook::default(),
            tasks: Mutex::default(),
            incoming: Mutex::default(),
            incumbents: Arc::default(),
            own_nonces: sighting::OwnNonces::default(),
            clock_stepper: OnceLock::new(),
        })
    }

    /// Returns this node's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Starts to accept peer connections on `listener`.
    pub fn listen(self: &Arc<Self>, listener: TcpListener) {
        let task = self.call_runtime().spawn(listen::run(Arc::downgrade(self), listener));
        self.tasks.lock().push(task);
    }

    /// Sets the source of this node's last Raft log index. Peers check it in the handshake to
    /// detect a rollback.
    pub fn set_last_log_index(&self, last: Arc<AtomicU64>) {
        // Later calls are ignored.
        let _ = self.log.set(last);
    }

    /// Declares, before Raft opens, that a repair has emptied this node's Raft store. The node then
    /// relies on neither its log nor its vote until it has caught up, so peers need not refuse it.
    #[doc(hidden)]
    pub fn declare_log_lost(&self) {
        self.has_lost_log.store(true, Ordering::Release);
    }

    pub(crate) fn has_lost_log(&self) -> bool {
        self.has_lost_log.load(Ordering::Acquire)
    }

    pub(crate) fn note_log_restored(&self) {
        self.has_lost_log.store(false, Ordering::Release);
    }

    /// Returns a Raft index that this node has had according to a peer that refuses it, or 0.
    pub(crate) fn index_claimed_by_peers(&self) -> u64 {
        self.claimed_index.load(Ordering::Relaxed)
    }

    /// Sets the call handler. A member neither dials nor accepts peers before that.
    pub fn set_call_handler(&self, calls: Arc<dyn CallHandler>) {
        // Later calls are ignored.
        let _ = self.calls.set(calls);
    }

    /// Sets the stream handler. Until then, incoming streams are closed at once.
    pub fn set_stream_handler(&self, streams: Arc<dyn StreamHandler>) {
        // Later calls are ignored.
        let _ = self.streams.set(streams);
    }

    /// Opens a stream to a connected peer.
    ///
    /// # Errors
    /// [`CallError`]. The call connection logs the details.
    pub async fn open_stream(&self, node: NodeId) -> Result<Stream, CallError> {
        let address = {
            let peers = self.peers.lock();
            let peer = peers.get(&node).ok_or(CallError::NoWay(node))?;
            if !peer.is(Reachability::Connected) {
                return Err(CallError::NotConnected(node));
            }
            self.addresses.current(node).ok_or(CallError::NoWay(node))?
        };
        let check_peer = self.peer_check(node);
        let identity = &self.identity;
        let hello = self.hello();
        let connection =
            handshake::connect(identity, hello, ConnectionKind::Streams, &address, check_peer)
                .await;
        let stream = connection.ok().and_then(handshake::Connection::into_stream);
        stream.ok_or(CallError::NotConnected(node))
    }

    /// Returns a check that the responding node is `node` and is still a member.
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

    /// Starts to exchange frames, once this process has registered.
    #[doc(hidden)]
    pub fn start_peer_frames(
        self: &Arc<Self>,
        incarnation: Incarnation,
        frames: Arc<dyn PeerFrameHandler>,
    ) {
        // Lock first. Otherwise a peer that is added concurrently would get two frame connections,
        // which would keep replacing each other.
        let mut peers = self.peers.lock();
        let _ = self.incarnation.set(incarnation);
        if self.frames.set(frames).is_err() {
            return;
        }
        for (node, peer) in &mut *peers {
            peer.start_frames(self, *node);
        }
        drop(peers);
        let task = self.runtime.spawn(distributor::run(Arc::downgrade(self)));
        self.tasks.lock().push(task);
    }

    /// Starts to dial a node, or adds an address to try when it does not answer.
    pub fn add_peer(self: &Arc<Self>, node: NodeId, address: &str) {
        if node == self.identity.node || address.is_empty() {
            return;
        }
        self.addresses.record(node, address);
        let mut peers = self.peers.lock();
        if peers.contains_key(&node) || self.is_shut_down.load(Ordering::SeqCst) {
            return;
        }
        let mut peer = Peer::start(self, node);
        if self.frames.get().is_some() {
            peer.start_frames(self, node);
        }
        peers.insert(node, peer);
    }

    /// Stops dialling the nodes for which `is_gone` returns `true`.
    pub fn remove_peers(&self, is_gone: impl Fn(NodeId) -> bool) {
        self.peers.lock().retain(|node, _| !is_gone(*node));
    }

    /// Sends a request to a node and waits for the response, for at most `within`.
    ///
    /// # Errors
    /// [`CallError`]. The peer may still have handled the request.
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

    /// Like [`Transport::call`], for a large request. Other calls do not wait behind it, and it
    /// survives any connection speed. A peer of protocol version 3 gets it as an ordinary call.
    pub(crate) async fn call_bulk(
        &self,
        node: NodeId,
        frame: Frame,
        within: Duration,
    ) -> Result<Frame, CallError> {
        let requests = self.peers.lock().get(&node).map(Peer::bulk_requests);
        let requests = requests.ok_or(CallError::NoWay(node))?;
        calls::request(&requests, node, frame, within).await
    }

    /// Returns the nodes that have an established call connection.
    #[must_use]
    pub fn connected(&self) -> Vec<NodeId> {
        let peers = self.peers.lock();
        peers
            .iter()
            .filter(|(_, peer)| peer.is(Reachability::Connected))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns whether a node's host refuses connections, because the process has exited or a
    /// firewall rejects them.
    #[must_use]
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.peers.lock().get(&node).is_some_and(|peer| peer.is(Reachability::ConnectionRefused))
    }

    /// Returns the timing of the frame connection to a node, if it is up and has been measured.
    #[doc(hidden)]
    #[must_use]
    pub fn link_timing(&self, node: NodeId) -> Option<LinkTiming> {
        let outbox = self.peers.lock().get(&node)?.outbox()?;
        outbox.timing()
    }

    /// Returns the protocol version of the last call connection to a node, or 0.
    pub(crate) fn version_of(&self, node: NodeId) -> u16 {
        self.peers.lock().get(&node).map_or(0, Peer::version)
    }

    /// Extends a timeout that suits a local network by twice the time that a connection to the
    /// most distant peer takes, and by 5 s at most.
    #[doc(hidden)]
    #[must_use]
    pub fn allowing_for_distance(&self, timeout: Duration) -> Duration {
        let slowest = self.peers.lock().values().map(Peer::connect_time).max().unwrap_or_default();
        timeout + HANDSHAKE_TIMEOUT.min(2 * slowest)
    }

    /// Closes the connection of this kind that a node has dialled. The kernel of a node that is cut
    /// off repeats its data for minutes, and the requests in it must not arrive that late.
    fn close_inbound(&self, node: NodeId, kind: ConnectionKind) {
        let incoming = self.incoming.lock();
        incoming.iter().filter(|(key, _)| *key == (node, kind)).for_each(|(_, task)| task.abort());
    }

    /// Closes all connections, and opens no new ones. Peers would take those for the connections
    /// of a running process, and shut its successor out.
    pub fn shutdown(&self) {
        self.is_shut_down.store(true, Ordering::SeqCst);
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.incoming.lock().drain(..).for_each(|(_, task)| task.abort());
        self.peers.lock().clear();
    }

    /// Returns the runtime for short connections. The Raft thread's own has no IO driver.
    pub(crate) fn call_runtime(&self) -> &Handle {
        self.call_thread.as_ref().map_or(&self.runtime, Runtime::handle)
    }

    fn hello(&self) -> Hello {
        let stored = self.log.get().map_or(0, |last| last.load(Ordering::Acquire));
        // No release refuses the highest index as an older copy.
        let log = if self.has_lost_log() { u64::MAX } else { stored };
        let incarnation = self.incarnation.get().copied().unwrap_or_default();
        Hello { newest: self.version_max, ..self.identity.hello(incarnation, log) }
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.shutdown();
        // This can run in a task, which must not wait for a runtime.
        if let Some(runtime) = self.call_thread.take() {
            runtime.shutdown_background();
        }
    }
}

/// Makes one call as a node that is not in a cluster. Returns the response and the peer's cluster
/// id.
///
/// # Errors
/// If the peer is unreachable, refuses the handshake or does not respond.
pub async fn call_as_non_member(
    identity: &Identity,
    address: &str,
    frame: Frame,
) -> Result<(Frame, ClusterId), HandshakeError> {
    calls::call_as_non_member(identity, address, frame).await
}

#[cfg(test)]
mod tests;
