//! The MQTT tasks of a node's process, driven as the server drives them.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use leveret_engine::{Timestamp, User};
use leveret_frontend::Peer;
use leveret_frontend::contract::Protocol;
use leveret_protocol_mqtt::{Connection, Hub, Settings, StoreWorker, testing};

use crate::client::{ClientSession, OutputState};
use crate::node::Node;
use crate::state::Endpoints;

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Task<P: Protocol> {
    session: ClientSession<P>,
    is_woken: Arc<Flag>,
}

impl<P: Protocol> Task<P> {
    fn new(session: ClientSession<P>) -> Self {
        Self { session, is_woken: Arc::new(Flag(AtomicBool::new(true))) }
    }

    fn run_if_due(&mut self, now: Timestamp) {
        if self.is_woken.0.swap(false, Ordering::Relaxed)
            || self.session.has_work()
            || self.session.next_deadline().is_some_and(|at| at <= now)
        {
            self.session.run(now, &Waker::from(Arc::clone(&self.is_woken)));
        }
    }
}

/// The MQTT service of one process.
pub(super) struct Service {
    pub(super) node: Arc<Node>,
    hub: Arc<Hub>,
    worker: Task<StoreWorker>,
}

impl Service {
    /// `number` counts the processes of all machines.
    pub(super) fn start(node: &Arc<Node>, number: u64, now: Timestamp) -> Self {
        // Every process of a machine has the same seed, which a real one does not.
        (0..number * 1_000).for_each(|_| _ = node.state().random_bytes());
        let hub = Hub::new(Settings { prefetch: 32, ..testing::settings() }, number);
        let weak = Arc::downgrade(node);
        hub.watch_level_3(move || {
            weak.upgrade().is_some_and(|node| {
                node.feature_level() >= leveret_cluster::metadata::FeatureLevel::V3
            })
        });
        let mut session: ClientSession<StoreWorker> =
            node.open_internal_session(&Arc::new(User::operator()), now);
        session.protocol_mut().serve(Arc::clone(&hub));
        Self { node: Arc::clone(node), hub, worker: Task::new(session) }
    }

    pub(super) fn poll(&mut self, now: Timestamp) {
        self.worker.run_if_due(now);
    }

    pub(super) fn accept(&self, machine: usize, now: Timestamp) -> Link {
        let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
        let endpoints = Endpoints { local: "test".into(), tls: None };
        let mut session: ClientSession<Connection> = self.node.open_session(peer, endpoints, now);
        session.protocol_mut().configure(Arc::clone(&self.hub));
        Link { machine, node: Arc::clone(&self.node), task: Task::new(session), unread: Vec::new() }
    }
}

/// The node's end of a connection.
pub(super) struct Link {
    pub(super) machine: usize,
    pub(super) node: Arc<Node>,
    task: Task<Connection>,
    /// The bytes in the socket, which the node may read long after the client has left.
    pub(super) unread: Vec<u8>,
}

impl Link {
    /// Runs the connection's task, and appends its output. Returns whether it is still open.
    pub(super) fn poll(&mut self, now: Timestamp, sent: &mut Vec<u8>) -> bool {
        if !self.unread.is_empty() && self.task.session.wants_read(now) {
            let n_used = self.task.session.receive(&self.unread, now);
            self.unread.drain(..n_used);
            self.task.is_woken.wake_by_ref();
        }
        self.task.run_if_due(now);
        let session = &mut self.task.session;
        match session.output_state(|| now) {
            OutputState::Writable => {}
            OutputState::Held => return true,
            OutputState::Stale => return false,
        }
        let output = session.output();
        while !output.is_empty() {
            let mut slices = [IoSlice::new(&[])];
            output.chunks(&mut slices);
            let len = slices[0].len();
            sent.extend_from_slice(&slices[0]);
            output.advance(len);
        }
        !session.is_closed()
    }

    pub(super) fn close(mut self, now: Timestamp) {
        self.task.session.disconnect(now);
    }
}
