//! One other node: a task for each of the two connections to it, which calls again whenever one ends.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use super::calls::{self, PendingCall, QUEUED_CALLS_MAX};
use super::frames::{self, Outbox};
use super::handshake::{self, ConnectionKind, HandshakeError};
use super::{FrameHandler, Transport};
use crate::ids::{Incarnation, NodeId};

/// How long a node is left alone after it was not reached, at first and at most.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How often a node that starts looks whether it knows what it had agreed to.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long it takes until frames are tried again. A node that starts takes none yet.
const FRAMES_RETRY_DELAY: Duration = Duration::from_millis(300);

/// Whether a node is reached by calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reachability {
    /// Not yet, or not any more.
    Disconnected,
    Connected,
    /// Its machine says that nobody listens there.
    ConnectionRefused,
}

/// The same for those who only look.
#[derive(Default)]
struct AtomicReachability(AtomicU8);

impl AtomicReachability {
    fn set(&self, reached: Reachability) {
        self.0.store(reached as u8, Ordering::Relaxed);
    }

    fn is(&self, reached: Reachability) -> bool {
        self.0.load(Ordering::Relaxed) == reached as u8
    }
}

/// A node that is called.
pub(super) struct Peer {
    address: Arc<str>,
    requests: mpsc::Sender<PendingCall>,
    reach: Arc<AtomicReachability>,
    outbox: Option<Arc<Outbox>>,
    /// Told when the node has called: it is there.
    reconnect: Arc<Notify>,
    tasks: Vec<JoinHandle<()>>,
}

impl Peer {
    pub(super) fn start(transport: &Arc<Transport>, node: NodeId, address: &str) -> Self {
        let (requests, asked) = mpsc::channel(QUEUED_CALLS_MAX);
        let (address, reach): (Arc<str>, _) = (address.into(), Arc::default());
        let reconnect: Arc<Notify> = Arc::default();
        let caller = Dialer {
            transport: Arc::downgrade(transport),
            node,
            address,
            reconnect: Arc::clone(&reconnect),
        };
        let address = Arc::clone(&caller.address);
        let task = transport.runtime.spawn(caller.run_calls(asked, Arc::clone(&reach)));
        Self { address, requests, reach, outbox: None, reconnect, tasks: vec![task] }
    }

    /// Sends frames as well.
    pub(super) fn start_frames(&mut self, transport: &Arc<Transport>, node: NodeId) {
        let Some(frames) = transport.frames.get().cloned() else { return };
        let outbox: Arc<Outbox> = Arc::default();
        let (address, reconnect) = (Arc::clone(&self.address), Arc::clone(&self.reconnect));
        let caller = Dialer { transport: Arc::downgrade(transport), node, address, reconnect };
        self.tasks.push(transport.runtime.spawn(caller.run_frames(Arc::clone(&outbox), frames)));
        self.outbox = Some(outbox);
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn requests(&self) -> mpsc::Sender<PendingCall> {
        self.requests.clone()
    }

    pub(super) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.clone()
    }

    /// The node has called: it is called back at once.
    pub(super) fn skip_backoff(&self) {
        self.reconnect.notify_waiters();
    }

    pub(super) fn is(&self, reached: Reachability) -> bool {
        self.reach.is(reached)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Calls a node again and again.
struct Dialer {
    transport: Weak<Transport>,
    node: NodeId,
    address: Arc<str>,
    reconnect: Arc<Notify>,
}

/// How long to wait before the next try, and what was said of the last one: each reason is told once.
struct Backoff {
    pause: Duration,
    told: Option<String>,
}

impl Backoff {
    fn new() -> Self {
        Self { pause: BACKOFF_MIN, told: None }
    }

    fn failed(&mut self, node: NodeId, reason: &impl std::fmt::Display) -> Duration {
        let reason = reason.to_string();
        if self.told.as_ref() != Some(&reason) {
            warn!(%node, "{reason}");
            self.told = Some(reason);
        }
        let pause = self.pause;
        self.pause = (pause * 2).min(BACKOFF_MAX);
        pause
    }
}

impl Dialer {
    /// Leaves the node alone, until it calls by itself.
    async fn wait_for_retry(&self, pause: Duration) {
        // The time is over, or it has called.
        let _ = tokio::time::timeout(pause, self.reconnect.notified()).await;
    }

    /// The transport, once this node knows whom to talk to.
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
        let (identity, hello) = (transport.identity.clone(), transport.hello());
        let check_peer = transport.peer_check(self.node);
        drop(transport);
        Some(handshake::connect(&identity, hello, kind, &self.address, check_peer).await)
    }

    async fn run_calls(
        self,
        mut requests: mpsc::Receiver<PendingCall>,
        reach: Arc<AtomicReachability>,
    ) {
        let mut backoff = Backoff::new();
        loop {
            let connection =
                calls::reject_calls_during(&mut requests, self.connect(ConnectionKind::Calls))
                    .await;
            let pause = match connection {
                None => return,
                Some(Ok(connection)) => {
                    info!(node = %self.node, name = %connection.theirs.name, protocol = connection.version(), "connected to a node of the cluster");
                    backoff = Backoff::new();
                    reach.set(Reachability::Connected);
                    let ended = calls::run_client(connection, &mut requests).await;
                    reach.set(Reachability::Disconnected);
                    backoff.failed(self.node, &format_args!("connection lost: {ended}"))
                }
                Some(Err(error)) => {
                    let gone = matches!(error, HandshakeError::Gone { .. });
                    reach.set(if gone {
                        Reachability::ConnectionRefused
                    } else {
                        Reachability::Disconnected
                    });
                    backoff.failed(self.node, &error)
                }
            };
            calls::reject_calls_during(&mut requests, self.wait_for_retry(pause)).await;
        }
    }

    async fn run_frames(self, outbox: Arc<Outbox>, to: Arc<dyn FrameHandler>) {
        loop {
            match self.connect(ConnectionKind::Frames).await {
                None => return,
                // It has not registered, and may do so before it looks at this connection.
                Some(Ok(connection)) if connection.theirs.incarnation == Incarnation::default() => {
                }
                Some(Ok(connection)) => {
                    let incarnation = connection.theirs.incarnation;
                    outbox.open(connection.version());
                    let up = LinkGuard { node: self.node, outbox: &outbox, frames: &*to };
                    to.up(self.node, incarnation);
                    let ended = frames::send(connection, &outbox).await;
                    drop(up);
                    debug!(node = %self.node, %ended, "frames no longer reach a node");
                }
                // The other connection tells why.
                Some(Err(_)) => {}
            }
            self.wait_for_retry(FRAMES_RETRY_DELAY).await;
        }
    }
}

/// That frames reach a node. It is down when this is gone, also when the task is aborted.
struct LinkGuard<'a> {
    node: NodeId,
    outbox: &'a Outbox,
    frames: &'a dyn FrameHandler,
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.outbox.close();
        self.frames.down(self.node);
    }
}
