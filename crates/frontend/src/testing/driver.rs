//! Runs the connections of any protocol against a [`FakeNode`] in virtual time, as the server's
//! connection tasks do against a real node.

use std::collections::BTreeMap;
use std::io::IoSlice;

use leveret_model::{ChannelKey, ConnectionId, Delivery, QueueId, Timestamp};

use super::{FakeNode, MemoryFile};
use crate::contract::{Event, Protocol};
use crate::lock::{LockRequest, LockResult};
use crate::{Answer, Output, Peer};

/// The turns without any activity after which polled connections are idle.
const QUIET_POLLS: u32 = 3;

/// The longest step of the clock between two polls.
const POLL_INTERVAL_MS: u64 = 1000;

/// The buffers between a test and one connection.
#[derive(Debug, Default)]
pub struct Socket {
    /// Input that the connection has not consumed yet.
    pub unread: Vec<u8>,
    /// Output that the test has not taken yet.
    pub received: Vec<u8>,
    out: Output,
}

/// A node and its connections, borrowed for one run. The connections may differ in protocol.
pub struct Driver<'a> {
    node: &'a mut FakeNode,
    tasks: BTreeMap<ConnectionId, Box<dyn Task + 'a>>,
    holds_events: bool,
    is_polling: bool,
}

/// Returns a peer on the loopback interface.
#[must_use]
pub fn loopback_peer() -> Peer {
    Peer { address: "127.0.0.1:1".into(), loopback: true, ..Peer::default() }
}

impl<'a> Driver<'a> {
    /// Creates a driver without connections. The node holds the time.
    pub fn new(node: &'a mut FakeNode) -> Self {
        Self { node, tasks: BTreeMap::new(), holds_events: false, is_polling: false }
    }

    /// Adds a connection. Connections take their turns in the order of their ids.
    pub fn add(
        &mut self,
        id: ConnectionId,
        protocol: &'a mut impl Protocol,
        socket: &'a mut Socket,
    ) {
        self.tasks.insert(id, Box::new(ProtocolTask { protocol, socket }));
    }

    /// Leaves the node's events, such as confirms, in the node.
    pub fn hold_events(&mut self) {
        self.holds_events = true;
    }

    /// Wakes every connection in each turn, and at least once a second instead of at its deadline.
    /// Connections that wake each other need this, because the fake node has no wakers.
    pub fn poll_connections(&mut self) {
        self.is_polling = true;
    }

    /// Runs until idle, without advancing the clock.
    pub fn settle(&mut self) {
        let n_required = if self.is_polling { QUIET_POLLS } else { 1 };
        let mut n_quiet = 0;
        while n_quiet < n_required {
            n_quiet = if self.run_turn() { 0 } else { n_quiet + 1 };
        }
    }

    /// Advances the clock by `ms` milliseconds, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        let end = self.node.now.plus(ms);
        let mut earliest = self.node.now;
        loop {
            self.node.now = self.next_deadline().unwrap_or(end).clamp(earliest, end);
            self.node.tick();
            for task in self.tasks.values_mut() {
                task.tick(self.node);
                task.end_batch();
            }
            self.settle();
            if self.node.now == end {
                return;
            }
            // A deadline that does not move must not stall the clock.
            earliest = self.node.now.plus(1);
        }
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        if self.is_polling {
            return Some(self.node.now.plus(POLL_INTERVAL_MS));
        }
        let deadlines = self.tasks.values().filter_map(|task| task.next_deadline());
        deadlines.chain(self.node.next_deadline()).min()
    }

    /// Gives every connection one turn. Returns whether anything happened.
    fn run_turn(&mut self) -> bool {
        let mut is_active = false;
        for task in self.tasks.values_mut() {
            is_active |= task.read(self.node);
            if self.is_polling {
                task.wake(self.node);
            } else {
                is_active |= task.resume(self.node);
            }
            self.node.flush();
        }
        is_active |= !self.holds_events && self.dispatch_events();
        self.end_batches();
        while let Some((id, queue, deliveries)) = self.node.next_deliveries() {
            self.deliver(id, queue, &deliveries);
            self.dispatch_notices();
            is_active = true;
        }
        is_active |= self.serve_locks();
        is_active |= self.dispatch_notices();
        self.end_batches();
        for task in self.tasks.values_mut() {
            is_active |= task.write();
        }
        is_active
    }

    fn dispatch_events(&mut self) -> bool {
        let mut is_active = false;
        while let Some((id, event)) = self.node.take_event() {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.event(event, self.node);
            }
            self.node.flush();
            is_active = true;
        }
        is_active
    }

    fn serve_locks(&mut self) -> bool {
        let mut is_active = false;
        while let Some(call) = self.node.lock_calls.pop_front() {
            let holder = self.tasks.get_mut(&call.request.lock.connection);
            let found = holder.and_then(|task| task.serve_lock(&call.request, self.node));
            self.node.answer_lock(&call, found);
            is_active = true;
        }
        is_active
    }

    fn dispatch_notices(&mut self) -> bool {
        let mut is_active = false;
        while let Some((id, notice)) = self.node.next_notice() {
            if let Some(task) = self.tasks.get_mut(&id) {
                task.event(notice, self.node);
            }
            self.node.flush();
            is_active = true;
        }
        is_active
    }

    fn deliver(&mut self, id: ConnectionId, queue: QueueId, deliveries: &[Delivery]) {
        for delivery in deliveries {
            let task = self.tasks.get_mut(&id);
            if !task.is_some_and(|task| task.deliver(delivery, self.node.now)) {
                // The queue would offer it again and again while a cancellation is deferred.
                self.node.answer_calls(self.node.n_deferred());
                self.node.give_back(queue, delivery);
            }
        }
    }

    fn end_batches(&mut self) {
        for task in self.tasks.values_mut() {
            task.end_batch();
        }
    }
}

/// A connection of any protocol; [`Protocol`] itself is not dyn compatible.
trait Task {
    /// Passes the unread input to the connection. Returns whether it consumed any.
    fn read(&mut self, node: &mut FakeNode) -> bool;
    /// Continues with work that waited for room in the output. Returns whether there was any.
    fn resume(&mut self, node: &mut FakeNode) -> bool;
    fn wake(&mut self, node: &mut FakeNode);
    fn tick(&mut self, node: &mut FakeNode);
    fn event(&mut self, event: Event, node: &mut FakeNode);
    fn deliver(&mut self, delivery: &Delivery, now: Timestamp) -> bool;
    fn serve_lock(&mut self, request: &LockRequest, node: &mut FakeNode) -> Option<LockResult>;
    fn end_batch(&mut self);
    /// Passes the output to the test. Returns whether that has made room for withheld bytes.
    fn write(&mut self) -> bool;
    fn next_deadline(&self) -> Option<Timestamp>;
}

struct ProtocolTask<'a, P> {
    protocol: &'a mut P,
    socket: &'a mut Socket,
}

impl<P: Protocol> Task for ProtocolTask<'_, P> {
    fn read(&mut self, node: &mut FakeNode) -> bool {
        let Socket { unread, out, .. } = self.socket;
        if unread.is_empty() || !self.protocol.wants_read() {
            return false;
        }
        let n_used = self.protocol.receive(unread, node.now, node, out);
        unread.drain(..n_used);
        n_used > 0
    }

    fn resume(&mut self, node: &mut FakeNode) -> bool {
        let is_due = self.protocol.has_deferred_input() && !self.protocol.is_closed();
        if is_due {
            self.tick(node);
        }
        let has_room = self.socket.out.has_room_for_withheld();
        if has_room {
            self.event(Event::Delivered, node);
        }
        is_due || has_room
    }

    fn wake(&mut self, node: &mut FakeNode) {
        self.event(Event::Answer { channel: ChannelKey::default(), answer: Answer::Noted }, node);
        self.tick(node);
    }

    fn tick(&mut self, node: &mut FakeNode) {
        if !self.protocol.is_closed() {
            self.protocol.tick(node.now, node, &mut self.socket.out);
        }
    }

    fn event(&mut self, event: Event, node: &mut FakeNode) {
        self.protocol.event(event, node.now, node, &mut self.socket.out);
    }

    fn deliver(&mut self, delivery: &Delivery, now: Timestamp) -> bool {
        self.protocol.set_delivery_time(now);
        self.protocol.deliver(delivery, &mut self.socket.out)
    }

    fn serve_lock(&mut self, request: &LockRequest, node: &mut FakeNode) -> Option<LockResult> {
        let mut found = None;
        self.protocol.visit_subscribers(node.now, node, &mut self.socket.out, |subscriber, cx| {
            found = found.take().or_else(|| subscriber.serve_lock(request, cx));
        });
        found
    }

    fn end_batch(&mut self) {
        self.protocol.batch_end(&mut self.socket.out);
    }

    fn write(&mut self) -> bool {
        let Socket { received, out, .. } = self.socket;
        while !out.is_empty() {
            let mut slices = [IoSlice::new(&[]); 8];
            let n_slices = out.chunks(&mut slices);
            let start = received.len();
            for slice in slices.iter().take(n_slices) {
                received.extend_from_slice(slice);
            }
            out.advance(received.len() - start);
        }
        if out.withheld_memory() > 0 {
            // As a node does that is short of memory.
            let stored = out.withheld_mut().store(|| Box::new(MemoryFile::default()));
            assert!(stored.is_ok(), "{stored:?}");
        }
        out.has_room_for_withheld()
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        if self.protocol.is_closed() { None } else { self.protocol.next_deadline() }
    }
}
