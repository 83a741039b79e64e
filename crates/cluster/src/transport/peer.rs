//! One other node: a task for each of the two connections to it, which calls again whenever one ends.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tracing::{debug, info, warn};

use super::calls::{self, ASKS_MAX, Ask};
use super::frames::{self, Outbox};
use super::greet::{self, Class, GreetError};
use super::{Frames, Transport};
use crate::replication::{Incarnation, NodeId};

/// How long a node is left alone after it was not reached, at first and at most.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How often a node that starts looks whether it knows what it had agreed to.
const READY_AGAIN: Duration = Duration::from_millis(10);

/// How long it takes until frames are tried again. A node that starts takes none yet.
const FRAMES_AGAIN: Duration = Duration::from_millis(300);

/// Whether a node is reached by calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    /// Not yet, or not any more.
    No,
    Yes,
    /// Its machine says that nobody listens there.
    Gone,
}

/// The same for those who only look.
#[derive(Default)]
struct Reach(AtomicU8);

impl Reach {
    fn set(&self, reached: Reached) {
        self.0.store(reached as u8, Ordering::Relaxed);
    }

    fn is(&self, reached: Reached) -> bool {
        self.0.load(Ordering::Relaxed) == reached as u8
    }
}

/// A node that is called.
pub(super) struct Peer {
    address: Arc<str>,
    asks: mpsc::Sender<Ask>,
    reach: Arc<Reach>,
    outbox: Option<Arc<Outbox>>,
    /// Told when the node has called: it is there.
    there: Arc<Notify>,
    tasks: Vec<JoinHandle<()>>,
}

impl Peer {
    pub(super) fn start(transport: &Arc<Transport>, node: NodeId, address: &str) -> Self {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        let (address, reach): (Arc<str>, _) = (address.into(), Arc::default());
        let there: Arc<Notify> = Arc::default();
        let caller = Caller {
            transport: Arc::downgrade(transport),
            node,
            address,
            there: Arc::clone(&there),
        };
        let address = Arc::clone(&caller.address);
        let task = transport.runtime.spawn(caller.call(asked, Arc::clone(&reach)));
        Self { address, asks, reach, outbox: None, there, tasks: vec![task] }
    }

    /// Sends frames as well.
    pub(super) fn exchange(&mut self, transport: &Arc<Transport>, node: NodeId) {
        let Some(frames) = transport.frames.get().cloned() else { return };
        let outbox: Arc<Outbox> = Arc::default();
        let (address, there) = (Arc::clone(&self.address), Arc::clone(&self.there));
        let caller = Caller { transport: Arc::downgrade(transport), node, address, there };
        self.tasks.push(transport.runtime.spawn(caller.send(Arc::clone(&outbox), frames)));
        self.outbox = Some(outbox);
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn asks(&self) -> mpsc::Sender<Ask> {
        self.asks.clone()
    }

    pub(super) fn outbox(&self) -> Option<Arc<Outbox>> {
        self.outbox.clone()
    }

    /// The node has called: it is called back at once.
    pub(super) fn is_there(&self) {
        self.there.notify_waiters();
    }

    pub(super) fn is(&self, reached: Reached) -> bool {
        self.reach.is(reached)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Calls a node again and again.
struct Caller {
    transport: Weak<Transport>,
    node: NodeId,
    address: Arc<str>,
    there: Arc<Notify>,
}

/// How long to wait before the next try, and what was said of the last one: each reason is told once.
struct Tries {
    pause: Duration,
    told: Option<String>,
}

impl Tries {
    fn new() -> Self {
        Self { pause: PAUSE_MIN, told: None }
    }

    fn failed(&mut self, node: NodeId, reason: &impl std::fmt::Display) -> Duration {
        let reason = reason.to_string();
        if self.told.as_ref() != Some(&reason) {
            warn!(%node, "{reason}");
            self.told = Some(reason);
        }
        let pause = self.pause;
        self.pause = (pause * 2).min(PAUSE_MAX);
        pause
    }
}

impl Caller {
    /// Leaves the node alone, until it calls by itself.
    async fn rest(&self, pause: Duration) {
        // The time is over, or it has called.
        let _ = tokio::time::timeout(pause, self.there.notified()).await;
    }

    /// The transport, once this node knows whom to talk to.
    async fn ready(&self) -> Option<Arc<Transport>> {
        loop {
            let transport = self.transport.upgrade()?;
            if transport.calls.get().is_some() {
                return Some(transport);
            }
            drop(transport);
            tokio::time::sleep(READY_AGAIN).await;
        }
    }

    async fn connect(&self, class: Class) -> Option<Result<greet::Greeted, GreetError>> {
        let transport = self.ready().await?;
        let (identity, hello) = (transport.identity.clone(), transport.hello());
        let wanted = transport.wants(self.node);
        drop(transport);
        Some(greet::call(&identity, hello, class, &self.address, wanted).await)
    }

    async fn call(self, mut asks: mpsc::Receiver<Ask>, reach: Arc<Reach>) {
        let mut tries = Tries::new();
        loop {
            let greeted = calls::without(&mut asks, self.connect(Class::Calls)).await;
            let pause = match greeted {
                None => return,
                Some(Ok(greeted)) => {
                    info!(node = %self.node, name = %greeted.theirs.name, protocol = greeted.version(), "connected to a node of the cluster");
                    tries = Tries::new();
                    reach.set(Reached::Yes);
                    let ended = calls::carry(greeted, &mut asks).await;
                    reach.set(Reached::No);
                    tries.failed(self.node, &format_args!("connection lost: {ended}"))
                }
                Some(Err(error)) => {
                    let gone = matches!(error, GreetError::Gone { .. });
                    reach.set(if gone { Reached::Gone } else { Reached::No });
                    tries.failed(self.node, &error)
                }
            };
            calls::without(&mut asks, self.rest(pause)).await;
        }
    }

    async fn send(self, outbox: Arc<Outbox>, to: Arc<dyn Frames>) {
        loop {
            match self.connect(Class::Frames).await {
                None => return,
                // It has not registered, and may do so before it looks at this connection.
                Some(Ok(greeted)) if greeted.theirs.incarnation == Incarnation::default() => {}
                Some(Ok(greeted)) => {
                    let incarnation = greeted.theirs.incarnation;
                    outbox.open(greeted.version());
                    let up = Up { node: self.node, outbox: &outbox, frames: &*to };
                    to.up(self.node, incarnation);
                    let ended = frames::send(greeted, &outbox).await;
                    drop(up);
                    debug!(node = %self.node, %ended, "frames no longer reach a node");
                }
                // The other connection tells why.
                Some(Err(_)) => {}
            }
            self.rest(FRAMES_AGAIN).await;
        }
    }
}

/// That frames reach a node. It is down when this is gone, also when the task is aborted.
struct Up<'a> {
    node: NodeId,
    outbox: &'a Outbox,
    frames: &'a dyn Frames,
}

impl Drop for Up<'_> {
    fn drop(&mut self) {
        self.outbox.close();
        self.frames.down(self.node);
    }
}
