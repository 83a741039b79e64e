//! A fake node with a worker and clients in virtual time, for tests and fuzzing.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::contract::Protocol;
use leveret_frontend::testing::{Driver, FakeNode, Socket};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::{ConnectionId, Timestamp};
use leveret_settings::values::ByteSize;

use crate::codec::{self, encode};
use crate::{Connection, Hub, Settings, StoreWorker};

const WORKER: ConnectionId = ConnectionId(u64::MAX);

/// A standalone broker and its clients.
pub struct World {
    /// The node, which outlasts [`Self::crash`].
    pub node: FakeNode,
    pub(crate) hub: Arc<Hub>,
    worker: StoreWorker,
    worker_socket: Socket,
    clients: BTreeMap<ConnectionId, Client>,
    n_clients: u64,
}

struct Client {
    connection: Connection,
    socket: Socket,
}

/// Returns the defaults, with lower limits.
#[must_use]
pub fn settings() -> Settings {
    Settings {
        prefetch: 16,
        max_packet_size_authenticated: ByteSize(1 << 20),
        max_sessions: 1000,
        max_session_bytes: ByteSize(1 << 20),
        max_subscriptions: 1000,
        max_retained_messages: 10_000,
        max_retained_bytes: ByteSize(1 << 24),
        ..Settings::default()
    }
}

impl World {
    /// Creates a broker without clients.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self::with_hub(Hub::new(settings, 1))
    }

    pub(crate) fn with_hub(hub: Arc<Hub>) -> Self {
        let node = FakeNode::new(Timestamp(1_000_000));
        Self {
            worker: worker(&hub, node.now),
            worker_socket: Socket::default(),
            node,
            hub,
            clients: BTreeMap::new(),
            n_clients: 0,
        }
    }

    /// Replaces the process with another one. The clients' messages return to their queues, and
    /// the store learns nothing of their end.
    pub fn crash(&mut self) {
        self.restart_with(self.hub.settings.clone());
    }

    /// Like [`Self::crash`], with other settings for the new process.
    pub(crate) fn restart_with(&mut self, settings: Settings) {
        for (id, mut client) in std::mem::take(&mut self.clients) {
            client.connection.closed(self.node.now, &mut self.node);
            self.node.connection_gone(id);
        }
        self.hub = Hub::new(settings, self.hub.token + 1);
        self.worker = worker(&self.hub, self.node.now);
        self.settle();
    }

    /// Runs another process in place of this one, which is cut off and learns nothing meanwhile.
    #[cfg(test)]
    pub(crate) fn while_cut_off(&mut self, work: impl FnOnce(&mut Self)) {
        let hub = Hub::new(self.hub.settings.clone(), self.hub.token + 100);
        let other = worker(&hub, self.node.now);
        self.cancel_worker();
        let own =
            (std::mem::replace(&mut self.hub, hub), std::mem::replace(&mut self.worker, other));
        work(self);
        self.cancel_worker();
        (self.hub, self.worker) = own;
        self.settle();
    }

    /// Cancels the worker's consumer, as the loss of its peer connection does.
    #[cfg(test)]
    fn cancel_worker(&mut self) {
        use leveret_frontend::Output;
        use leveret_frontend::contract::{Broker, Call, Event};
        let (channel, queue, consumer) = self.worker.reader();
        let hand_over = leveret_model::HandOver::AtOnce;
        self.node.call(channel, Call::Cancel { queue, consumer, hand_over });
        let (event, now) = (Event::Cancelled { channel, consumer }, self.node.now);
        self.worker.event(event, now, &mut self.node, &mut Output::new());
    }

    /// Begins the only turn that the worker waits for.
    #[cfg(test)]
    pub(crate) fn give_turn(&mut self) {
        assert!(self.worker.next_deadline() > Some(self.node.now), "the worker does not sleep");
        assert_eq!(self.node.awaited_turns.len(), 1);
        let turn = self.node.awaited_turns.remove(0);
        self.node.post(WORKER, turn);
        self.settle();
    }

    /// Returns an open connection.
    #[cfg(test)]
    pub(crate) fn connection(&mut self, id: ConnectionId) -> &mut Connection {
        &mut self.clients.get_mut(&id).unwrap().connection
    }

    /// Lets a test call a connection with an output of its own.
    #[cfg(test)]
    pub(crate) fn drive(
        &mut self,
        id: ConnectionId,
        work: impl FnOnce(&mut Connection, &mut FakeNode),
    ) {
        work(&mut self.clients.get_mut(&id).unwrap().connection, &mut self.node);
    }

    /// Opens a socket.
    pub fn open(&mut self) -> ConnectionId {
        self.open_with(ConnectionSettings::default())
    }

    pub(crate) fn open_with(&mut self, config: ConnectionSettings) -> ConnectionId {
        self.n_clients += 1;
        let (id, peer) = (ConnectionId(self.n_clients), Peer { loopback: true, ..Peer::default() });
        let mut connection = Connection::new(id, Arc::new(config), peer, self.node.now);
        connection.configure(Arc::clone(&self.hub));
        self.clients.insert(id, Client { connection, socket: Socket::default() });
        id
    }

    /// Sends bytes, and runs the broker until it is at rest.
    pub fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.write(id, bytes);
        self.settle();
    }

    /// Sends bytes that the broker reads when it next runs.
    pub(crate) fn write(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.clients.entry(id).and_modify(|client| client.socket.unread.extend_from_slice(bytes));
    }

    /// Takes the packets that a client has been sent.
    ///
    /// # Panics
    /// If the output does not consist of whole packets.
    pub fn packets(&mut self, id: ConnectionId) -> Vec<Vec<u8>> {
        let Some(client) = self.clients.get_mut(&id) else { return Vec::new() };
        let mut bytes = std::mem::take(&mut client.socket.received);
        let mut packets = Vec::new();
        while let Ok(Some(frame)) = codec::frame(&bytes) {
            packets.push(bytes.drain(..frame.len).collect());
        }
        assert!(bytes.is_empty(), "{bytes:?} is not a packet");
        packets
    }

    /// Returns whether the broker has closed a socket.
    #[must_use]
    pub fn is_closed(&self, id: ConnectionId) -> bool {
        self.clients.get(&id).is_none_or(|client| client.connection.is_closed())
    }

    /// Returns the bytes that a connection holds of an incomplete packet.
    #[cfg(test)]
    pub(crate) fn n_buffered(&self, id: ConnectionId) -> usize {
        self.clients[&id].connection.incomplete_input().buffered
    }

    /// Closes a socket.
    pub fn drop_socket(&mut self, id: ConnectionId) {
        if let Some(mut client) = self.clients.remove(&id) {
            client.connection.closed(self.node.now, &mut self.node);
            self.node.connection_gone(id);
        }
        self.settle();
    }

    /// Lets time pass, in steps of at most a second.
    pub fn pass(&mut self, ms: u64) {
        self.driver().pass(ms);
    }

    fn settle(&mut self) {
        self.driver().settle();
    }

    fn driver(&mut self) -> Driver<'_> {
        let mut driver = Driver::new(&mut self.node);
        driver.poll_connections();
        driver.add(WORKER, &mut self.worker, &mut self.worker_socket);
        for (id, client) in &mut self.clients {
            driver.add(*id, &mut client.connection, &mut client.socket);
        }
        driver
    }
}

fn worker(hub: &Arc<Hub>, now: Timestamp) -> StoreWorker {
    hub.watch_level_3(|| true);
    let mut worker = StoreWorker::new(WORKER, Arc::default(), Peer::default(), now);
    worker.serve(Arc::clone(hub));
    worker
}

/// Encodes a packet from its first byte and the parts of its body.
#[must_use]
pub fn packet(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    encode::packet(first, &parts.concat())
}

/// Encodes a string with its length.
#[must_use]
pub fn text(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode::put_binary(&mut bytes, text.as_bytes());
    bytes
}

/// Feeds `data` to two successive connections. The first byte selects how it is split into reads.
///
/// # Panics
/// If an invariant is violated, or the output does not consist of packets.
pub fn fuzz_connection(data: &[u8]) {
    let [choice, input @ ..] = data else { return };
    let mut world = World::new(settings());
    for _ in 0..2 {
        let id = world.open();
        for part in input.chunks(usize::from(*choice) + 1) {
            world.send(id, part);
        }
        world.packets(id);
        if choice & 1 == 0 {
            world.drop_socket(id);
        }
    }
    world.pass(6_000);
}
