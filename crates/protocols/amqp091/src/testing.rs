//! A test harness: connections around a [`FakeNode`], with virtual time. The protocol, the topology
//! and the queues are real; only the node's wiring is fake.

mod fuzz;

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::{ConnectionId, Timestamp};

use crate::{Connection, ConnectionConfig, Event, Output, Peer};

pub use crate::renamed::testing::*;
pub use fuzz::fuzz_connection;

/// Returns the four client messages of a handshake as `guest` without heartbeats.
#[must_use]
pub fn login(vhost: &str) -> [Vec<u8>; 4] {
    let method = |class: u16, id: u16, arguments: &[u8]| {
        let payload = [&class.to_be_bytes()[..], &id.to_be_bytes(), arguments].concat();
        let head = [&[1, 0, 0][..], &(payload.len() as u32).to_be_bytes()].concat();
        [head, payload, vec![leveret_codec::FRAME_END]].concat()
    };
    let start_ok = b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US";
    let tune_ok = [&2047u16.to_be_bytes()[..], &131_072u32.to_be_bytes(), &[0, 0]].concat();
    let open = [&[vhost.len() as u8][..], vhost.as_bytes(), &[0, 0]].concat();
    [
        leveret_codec::REFUSAL.to_vec(),
        method(10, 11, start_ok),
        method(10, 31, &tune_ok),
        method(10, 40, &open),
    ]
}

/// The maximum size of one write to a fake socket.
const SOCKET_BYTES: usize = 64 * 1024;

/// A connection with the buffers of its fake socket.
#[derive(Debug)]
pub struct Client {
    /// The connection under test.
    pub connection: Connection,
    out: Output,
    /// Input that the connection has not consumed yet.
    unread: Vec<u8>,
    /// Output that the client has received and the test has not taken yet.
    pub received: Vec<u8>,
    /// Whether the server has closed the socket.
    pub closed: bool,
}

/// A fake node, its connections and a virtual clock.
#[derive(Debug)]
pub struct World {
    /// The node.
    pub node: FakeNode,
    /// The current virtual time.
    pub now: Timestamp,
    config: Arc<ConnectionConfig>,
    clients: BTreeMap<ConnectionId, Client>,
    next: u64,
}

impl Default for World {
    fn default() -> Self {
        Self::new(ConnectionConfig::default())
    }
}

impl World {
    /// Creates a node with the vhost `/`, the user `guest` and no connections.
    #[must_use]
    pub fn new(config: ConnectionConfig) -> Self {
        // An arbitrary large time, so that no value is 0 by accident.
        let now = Timestamp(1_700_003_600_000);
        Self {
            node: FakeNode::new(now),
            now,
            config: Arc::new(config),
            clients: BTreeMap::new(),
            next: 0,
        }
    }

    /// Accepts a connection over loopback.
    pub fn connect(&mut self) -> ConnectionId {
        self.connect_from(Peer { address: "127.0.0.1:1".into(), loopback: true, ..Peer::default() })
    }

    /// Accepts a connection from `peer`.
    pub fn connect_from(&mut self, peer: Peer) -> ConnectionId {
        self.next += 1;
        let id = ConnectionId(self.next);
        let connection = Connection::new(id, self.config.clone(), peer, self.now);
        let client = Client {
            connection,
            out: Output::new(),
            unread: Vec::new(),
            received: Vec::new(),
            closed: false,
        };
        self.clients.insert(id, client);
        id
    }

    /// Returns the client with this id.
    pub fn client(&mut self, id: ConnectionId) -> Option<&mut Client> {
        self.clients.get_mut(&id)
    }

    /// Sends bytes to a connection and runs until idle.
    pub fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        if let Some(client) = self.clients.get_mut(&id) {
            client.unread.extend_from_slice(bytes);
        }
        self.settle();
    }

    /// Advances the clock by `ms` milliseconds, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        let end = self.now.plus(ms);
        loop {
            let connections = self.clients.values().filter(|client| !client.closed);
            let deadlines = connections.filter_map(|client| client.connection.next_deadline());
            let next = deadlines.chain(self.node.next_deadline()).min();
            self.now = next.unwrap_or(end).max(self.now).min(end);
            let before = self.now;
            self.tick();
            if before == end {
                return;
            }
            // Always advance, so that a deadline that does not move cannot stall the clock.
            self.now = self.now.plus(1).min(end);
        }
    }

    /// Closes the client's end of a socket.
    pub fn drop_socket(&mut self, id: ConnectionId) {
        if let Some(mut client) = self.clients.remove(&id) {
            client.connection.closed(self.now, &mut self.node);
            self.node.connection_gone(id);
        }
        self.settle();
    }

    /// Sends an event to every connection and runs until idle.
    pub fn tell_all(&mut self, event: impl Fn() -> Event) {
        for id in self.clients.keys().copied().collect::<Vec<_>>() {
            self.node.post(id, event());
        }
        self.settle();
    }

    /// Runs the connections and the node until idle, without advancing the clock.
    pub fn settle(&mut self) {
        self.node.now = self.now;
        while self.step() {}
    }

    fn tick(&mut self) {
        self.node.now = self.now;
        self.node.tick();
        for client in self.clients.values_mut().filter(|client| !client.closed) {
            client.connection.tick(self.now, &mut self.node, &mut client.out);
            client.connection.batch_end(&mut client.out);
        }
        self.settle();
    }

    /// Runs one turn of every connection. Returns whether anything happened.
    fn step(&mut self) -> bool {
        let mut active = false;
        for client in self.clients.values_mut().filter(|client| !client.closed) {
            active |= client.read(self.now, &mut self.node);
            self.node.flush();
        }
        while let Some((id, event)) = self.node.next_event() {
            active = true;
            if let Some(client) = self.clients.get_mut(&id) {
                client.connection.event(event, self.now, &mut self.node, &mut client.out);
            } else {
                self.node.undeliverable(&event);
            }
            self.node.flush();
        }
        for client in self.clients.values_mut() {
            client.connection.batch_end(&mut client.out);
        }
        active |= self.deliver();
        for client in self.clients.values_mut() {
            client.write();
        }
        active
    }

    fn deliver(&mut self) -> bool {
        let mut active = false;
        while let Some((id, queue, deliveries)) = self.node.next_deliveries() {
            active = true;
            for delivery in deliveries {
                let client = self.clients.get_mut(&id);
                let taken = client
                    .is_some_and(|client| client.connection.deliver(&delivery, &mut client.out));
                if !taken {
                    self.node.give_back(queue, &delivery);
                }
            }
        }
        active
    }
}

impl Client {
    fn read(&mut self, now: Timestamp, node: &mut FakeNode) -> bool {
        if self.unread.is_empty() || !self.connection.wants_read() {
            return false;
        }
        let used = self.connection.receive(&self.unread, now, node, &mut self.out);
        self.unread.drain(..used);
        used > 0
    }

    fn write(&mut self) {
        while !self.out.is_empty() {
            let mut slices = [std::io::IoSlice::new(&[]); 8];
            let n = self.out.chunks(&mut slices);
            let mut written = 0;
            for slice in slices.iter().take(n) {
                let part = slice.get(..slice.len().min(SOCKET_BYTES - written)).unwrap_or(slice);
                self.received.extend_from_slice(part);
                written += part.len();
                if part.len() < slice.len() {
                    break;
                }
            }
            self.out.advance(written);
        }
        self.closed |= self.connection.is_closed();
    }
}
