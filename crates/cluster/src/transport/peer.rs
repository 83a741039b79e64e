//! The outbound connections to one peer, with one task each. The call and frame connections
//! reconnect whenever they close, and the bulk connection when it is needed.

use std::sync::atomic::{AtomicU8, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::{JoinHandle, JoinSet};
use tracing::{Span, debug, info, warn};

use super::calls::{self, PendingCall, QUEUED_CALLS_MAX};
use super::handshake::{self, ConnectionKind, HandshakeError};
use super::outbox::Outbox;
use super::stream::StreamError;
use super::watchdog::PROGRESS_VERSION;
use super::{PeerFrameHandler, Transport, frames, path_check, span};
use crate::ids::{Incarnation, NodeId};
use crate::wire::HandshakeRefusal::SetBack;

/// The round trips of TCP, TLS and the handshake.
const CONNECT_ROUND_TRIPS: u32 = 4;

/// The first and the longest reconnect delay.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How often a starting node checks whether its Raft log is open.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The reconnect delay of the frame connection. A starting peer accepts no frames yet.
const FRAMES_RETRY_DELAY: Duration = Duration::from_millis(300);

/// The state of the call connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reachability {
    /// Not connected yet, or no longer.
    Disconnected,
    Connected,
    /// The peer's host refuses TCP connections.
    ConnectionRefused,
}

/// A [`Reachability`] that is shared without a lock.
#[derive(Default)]
struct AtomicReachability {
    state: AtomicU8,
    /// The protocol version of the last call connection.
    version: AtomicU16,
    /// The time that it took to establish, in milliseconds.
    connect_ms: AtomicU64,
}

impl AtomicReachability {
    fn set(&self, state: Reachability) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    fn is(&self, state: Reachability) -> bool {
        self.state.load(Ordering::Relaxed) == state as u8
    }
}

/// The handle to a peer's connection tasks.
pub(super) struct Peer {
    requests: mpsc::Sender<PendingCall>,
    bulk_requests: mpsc::Sender<PendingCall>,
    reachability: Arc<AtomicReachability>,
    outbox: Option<Arc<Outbox>>,
    /// Notified when the peer dials this node, which shows that it is up.
    reconnect: Arc<Notify>,
    tasks: Vec<JoinHandle<()>>,
}

impl Peer {
    pub(super) fn start(transport: &Arc<Transport>, node: NodeId) -> Self {
        let (requests, receiver) = mpsc::channel(QUEUED_CALLS_MAX);
        let reachability: Arc<AtomicReachability> = Arc::default();
        let reconnect: Arc<Notify> = Arc::default();
        let dialer = Dialer {
            transport: Arc::downgrade(transport),
            node,
            reconnect: Arc::clone(&reconnect),
        };
        let (bulk_requests, bulk_receiver) = mpsc::channel(QUEUED_CALLS_MAX);
        let runtime = transport.call_runtime();
        let tasks = vec![
            runtime.spawn(dialer.clone().run_bulk(bulk_receiver)),
            runtime.spawn(dialer.run_calls(receiver, Arc::clone(&reachability))),
        ];
        Self { requests, bulk_requests, reachability, outbox: None, reconnect, tasks }
    }

    /// Starts the frame connection.
    pub(super) fn start_frames(&mut self, transport: &Arc<Transport>, node: NodeId) {
        let Some(frames) = transport.frames.get().cloned() else { return };
        let outbox: Arc<Outbox> = Arc::default();
        let reconnect = Arc::clone(&self.reconnect);
        let dialer = Dialer { transport: Arc::downgrade(transport), node, reconnect };
        self.tasks.push(transport.runtime.spawn(dialer.run_frames(Arc::clone(&outbox), frames)));
        self.outbox = Some(outbox);
    }

    pub(super) fn requests(&self) -> mpsc::Sender<PendingCall> {
        self.requests.clone()
    }

    /// Returns the queue for large calls. An older peer gets them on the call connection, and calls
    /// to a disconnected one fail there at once.
    pub(super) fn bulk_requests(&self) -> mpsc::Sender<PendingCall> {
        let has_bulk = self.is(Reachability::Connected) && self.version() >= PROGRESS_VERSION;
        if has_bulk { self.bulk_requests.clone() } else { self.requests() }
    }

    pub(super) fn version(&self) -> u16 {
        self.reachability.version.load(Ordering::Relaxed)
    }

    /// Returns how long a new connection takes. The link may have become slower since the last one.
    pub(super) fn connect_time(&self) -> Duration {
        let last = Duration::from_millis(self.reachability.connect_ms.load(Ordering::Relaxed));
        let timing = self.outbox.as_ref().and_then(|outbox| outbox.timing());
        timing.map_or(last, |timing| last.max(CONNECT_ROUND_TRIPS * timing.round_trip))
    }

    pub(super) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.clone()
    }

    /// Reconnects at once, because the peer has just dialled this node.
    pub(super) fn skip_backoff(&self) {
        self.reconnect.notify_waiters();
    }

    pub(super) fn is(&self, state: Reachability) -> bool {
        self.reachability.is(state)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Keeps one connection to a peer established.
#[derive(Clone)]
struct Dialer {
    transport: Weak<Transport>,
    node: NodeId,
    reconnect: Arc<Notify>,
}

/// The number of recent errors that are not logged again: one for each address of a peer.
const LOGGED_MAX: usize = 4;

/// The exponential reconnect delay, and the last logged errors so that repeats are not logged.
struct Backoff {
    pause: Duration,
    logged: Vec<String>,
}

impl Backoff {
    fn new() -> Self {
        Self { pause: BACKOFF_MIN, logged: Vec::new() }
    }

    fn failed(&mut self, node: NodeId, reason: &impl std::fmt::Display) -> Duration {
        let reason = reason.to_string();
        if !self.logged.contains(&reason) {
            warn!(%node, "{reason}");
            self.logged.insert(0, reason);
            self.logged.truncate(LOGGED_MAX);
        }
        let pause = self.pause;
        self.pause = (pause * 2).min(BACKOFF_MAX);
        pause
    }
}

impl Dialer {
    fn span(&self, name: Option<&str>, kind: ConnectionKind) -> Span {
        let address = self.transport.upgrade().and_then(|it| it.addresses.current(self.node));
        span::outbound(self.node, name, &address.unwrap_or_default(), kind)
    }

    /// Waits for `pause`, or until the peer dials this node.
    async fn wait_for_retry(&self, pause: Duration) {
        // Either outcome ends the wait.
        let _ = tokio::time::timeout(pause, self.reconnect.notified()).await;
    }

    /// Closes the peer's connection of this kind too, if this node's has timed out.
    fn close_inbound_after(&self, ended: &StreamError, kind: ConnectionKind) {
        if let (StreamError::TimedOut, Some(transport)) = (ended, self.transport.upgrade()) {
            transport.close_inbound(self.node, kind);
        }
    }

    /// Returns whether a new frame connection carries large packets.
    async fn passes_path_check(
        &self,
        connection: &mut handshake::Connection,
        backoff: &mut Backoff,
    ) -> bool {
        let checked = path_check::check(connection).await;
        if let Err(StreamError::TimedOut) = checked {
            let span = self.span(Some(&connection.theirs.name), ConnectionKind::Frames);
            let reason = "the peer does not acknowledge large packets; check the network's MTU";
            span.in_scope(|| backoff.failed(self.node, &reason));
        }
        checked.is_ok()
    }

    /// Waits until the call handler is set, and returns the transport.
    async fn ready(&self) -> Option<Arc<Transport>> {
        loop {
            let transport = self.transport.upgrade()?;
            if transport.calls.get().is_some() {
                return Some(transport);
            }
            drop(transport);
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    async fn connect(
        &self,
        kind: ConnectionKind,
    ) -> Option<Result<handshake::Connection, HandshakeError>> {
        let transport = self.ready().await?;
        let identity = transport.identity.clone();
        let hello = transport.hello();
        let check_peer = transport.peer_check(self.node);
        let address = transport.addresses.current(self.node)?;
        drop(transport);
        let connection = handshake::connect(&identity, hello, kind, &address, check_peer).await;
        if kind == ConnectionKind::Calls {
            let transport = self.transport.upgrade()?;
            if let Err(HandshakeError::Refused { refused: SetBack { had, .. }, .. }) = connection {
                transport.claimed_index.fetch_max(had, Ordering::Relaxed);
            }
            if connection.is_ok() {
                transport.addresses.reached(self.node, &address);
                // The peer may not know where to dial this node.
                tokio::spawn(async move { transport.introduce(&address).await });
            } else {
                transport.addresses.missed(self.node, &address);
            }
        }
        Some(connection)
    }

    async fn run_calls(
        self,
        mut requests: mpsc::Receiver<PendingCall>,
        reachability: Arc<AtomicReachability>,
    ) {
        let mut backoff = Backoff::new();
        // Failed attempts are logged with the name from the last connection.
        let mut span = self.span(None, ConnectionKind::Calls);
        loop {
            calls::reject_calls_during(&mut requests, self.ready()).await;
            #[expect(clippy::disallowed_methods, reason = "measures the time to connect")]
            let started = tokio::time::Instant::now();
            let connection =
                calls::reject_calls_during(&mut requests, self.connect(ConnectionKind::Calls))
                    .await;
            let pause = match connection {
                None => return,
                Some(Ok(connection)) => {
                    let name = &connection.theirs.name;
                    let protocol = connection.version();
                    span = self.span(Some(name), ConnectionKind::Calls);
                    span.in_scope(
                        || info!(node = %self.node, %name, protocol, "connected to peer"),
                    );
                    backoff = Backoff::new();
                    reachability.version.store(protocol, Ordering::Relaxed);
                    let connect_ms = started.elapsed().as_millis() as u64;
                    reachability.connect_ms.store(connect_ms, Ordering::Relaxed);
                    reachability.set(Reachability::Connected);
                    let Err(ended) = calls::run_client(connection, None, &mut requests).await;
                    reachability.set(Reachability::Disconnected);
                    self.close_inbound_after(&ended, ConnectionKind::Calls);
                    self.close_inbound_after(&ended, ConnectionKind::Bulk);
                    span.in_scope(|| {
                        backoff.failed(self.node, &format_args!("connection lost: {ended}"))
                    })
                }
                Some(Err(error)) => {
                    let gone = matches!(error, HandshakeError::Gone { .. });
                    reachability.set(if gone {
                        Reachability::ConnectionRefused
                    } else {
                        Reachability::Disconnected
                    });
                    span.in_scope(|| backoff.failed(self.node, &error))
                }
            };
            calls::reject_calls_during(&mut requests, self.wait_for_retry(pause)).await;
        }
    }

    async fn run_bulk(self, mut requests: mpsc::Receiver<PendingCall>) {
        while let Some(first) = requests.recv().await {
            let Some(connection) = self.connect(ConnectionKind::Bulk).await else { return };
            // On failure the call fails too, and the call connection logs the reason.
            let Ok(connection) = connection else { continue };
            let span = self.span(Some(&connection.theirs.name), ConnectionKind::Bulk);
            let Err(ended) = calls::run_client(connection, Some(first), &mut requests).await;
            span.in_scope(|| debug!(node = %self.node, %ended, "bulk connection closed"));
        }
    }

    async fn run_frames(self, outbox: Arc<Outbox>, to: Arc<dyn PeerFrameHandler>) {
        let mut backoff = Backoff::new();
        loop {
            let Some(asked_at) = self.transport.upgrade().map(|it| (it.identity.clock)()) else {
                return;
            };
            match self.connect(ConnectionKind::Frames).await {
                None => return,
                // The peer exchanges no frames yet. It may begin before it reads this connection,
                // which would then carry the wrong incarnation.
                Some(Ok(connection)) if connection.theirs.incarnation == Incarnation::default() => {
                    to.is_starting(self.node, asked_at);
                }
                Some(Ok(mut connection)) => {
                    if !self.passes_path_check(&mut connection, &mut backoff).await {
                        self.wait_for_retry(FRAMES_RETRY_DELAY).await;
                        continue;
                    }
                    backoff = Backoff::new();
                    let incarnation = connection.theirs.incarnation;
                    let span = self.span(Some(&connection.theirs.name), ConnectionKind::Frames);
                    outbox.open(connection.version(), span.clone());
                    let up = ConnectionGuard { node: self.node, outbox: &outbox, frames: &*to };
                    // The handler visits every queue, and its first frames must not wait for that.
                    let mut sender = JoinSet::new();
                    let queued = Arc::clone(&outbox);
                    let handler = Arc::clone(&to);
                    sender.spawn(async move { frames::send(connection, &queued, &*handler).await });
                    span.in_scope(|| to.up(self.node, incarnation));
                    let Some(Ok(Err(ended))) = sender.join_next().await else { return };
                    let _entered = span.enter();
                    drop(up);
                    self.close_inbound_after(&ended, ConnectionKind::Frames);
                    debug!(node = %self.node, %ended, "outbound frame connection closed");
                }
                // The call connection logs the reason.
                Some(Err(_)) => {}
            }
            self.wait_for_retry(FRAMES_RETRY_DELAY).await;
        }
    }
}

/// Closes the outbox and calls [`PeerFrameHandler::down`] when dropped, including when the task is
/// aborted.
struct ConnectionGuard<'a> {
    node: NodeId,
    outbox: &'a Outbox,
    frames: &'a dyn PeerFrameHandler,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.outbox.close();
        self.frames.down(self.node);
    }
}
