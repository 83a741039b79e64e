//! A test harness: connections around a [`FakeNode`], with virtual time. The protocol, the topology
//! and the queues are real; only the node's wiring is fake.

mod fuzz;

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::testing::{Driver, Socket, loopback_peer};
use leveret_model::{ConnectionId, Timestamp};

use crate::{Connection, ConnectionConfig, Event, Peer};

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

/// A connection with the buffers of its fake socket.
#[derive(Debug)]
pub struct Client {
    /// The connection under test.
    pub connection: Connection,
    socket: Socket,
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
    /// Whether the node's events, such as confirms, are held back.
    #[doc(hidden)]
    pub holds_events: bool,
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
            holds_events: false,
            config: Arc::new(config),
            clients: BTreeMap::new(),
            next: 0,
        }
    }

    /// Accepts a connection over loopback.
    pub fn connect(&mut self) -> ConnectionId {
        self.connect_from(loopback_peer())
    }

    /// Accepts a connection from `peer`.
    pub fn connect_from(&mut self, peer: Peer) -> ConnectionId {
        self.next += 1;
        let id = ConnectionId(self.next);
        let connection = Connection::new(id, self.config.clone(), peer, self.now);
        let client =
            Client { connection, socket: Socket::default(), received: Vec::new(), closed: false };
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
            client.socket.unread.extend_from_slice(bytes);
        }
        self.settle();
    }

    /// Advances the clock by `ms` milliseconds, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        self.run(|driver| driver.pass(ms));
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
        self.run(|driver| driver.settle());
    }

    fn run(&mut self, work: impl FnOnce(&mut Driver<'_>)) {
        self.node.now = self.now;
        let mut driver = Driver::new(&mut self.node);
        for (id, client) in &mut self.clients {
            driver.add(*id, &mut client.connection, &mut client.socket);
        }
        if self.holds_events {
            driver.hold_events();
        }
        work(&mut driver);
        drop(driver);
        self.now = self.node.now;
        for client in self.clients.values_mut() {
            client.received.append(&mut client.socket.received);
            client.closed |= client.connection.is_closed();
        }
    }
}
