//! A client that publishes over AMQP through a real [`ClientSession`], and a standalone node for
//! it.

use std::io::IoSlice;
use std::sync::Arc;
use std::task::Waker;

use leveret_cluster::LocalConsensus;
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, Metadata, MetadataChanges};
use leveret_engine::auth::{HashAlgorithm, PasswordHash};
use leveret_engine::topology::default_commands;
use leveret_engine::{
    BindingSpec, Command, Destination, ExchangeDeclare, QueueDeclare, QueueId, Table, Timestamp,
    Value,
};
use leveret_frontend::Peer;
use leveret_protocol::connection::Connection;
use leveret_store::{MemoryStore, MessageStore, StoreId};

use super::consensus::topology;
use crate::client::ClientSession;
use crate::node::{Node, NodeConfig};
use crate::state::Endpoints;

/// The most bytes of a body in one frame of the negotiated size.
const BODY_FRAME_BYTES: usize = 128 * 1024 - 8;

/// A standalone node in virtual time, whose disk syncs only on request.
pub(crate) struct Standalone {
    pub(crate) node: Arc<Node>,
    pub(crate) now: Timestamp,
    store: MemoryStore,
}

impl Standalone {
    pub(crate) fn new() -> Self {
        Self::at_level(FeatureLevel::SUPPORTED)
    }

    /// Creates a broker that is held at `level`.
    pub(crate) fn at_level(level: FeatureLevel) -> Self {
        let mut metadata = Metadata::default();
        let raise = ClusterCommand::RaiseFeatureLevel { level, members: Vec::new() };
        metadata.apply(&raise, &mut MetadataChanges::default()).unwrap();
        let (now, mut topology) = (Timestamp(1_000_000), topology());
        let password = PasswordHash::new(HashAlgorithm::default(), b"guest", [0; 4]);
        for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
            topology.apply(&command, now).unwrap();
        }
        let config = NodeConfig {
            name: "rabbit@test".into(),
            connection: leveret_frontend::ConnectionConfig::default(),
            seed: [7; 32],
            connection_max: None,
            login_failures_max: None,
            topology,
            metadata,
            membership: None,
            meta: Arc::new(LocalConsensus::default()),
            keeps_messages: true,
        };
        let (node, store) = (Node::new(config, now), MemoryStore::new(StoreId(1)));
        node.recover(&store, None, now).unwrap();
        Self { node, now, store }
    }

    pub(crate) fn apply(&self, command: Command) {
        self.node.propose(command, self.now, Box::new(|_| {})).unwrap().unwrap();
    }

    /// Declares a durable queue.
    pub(crate) fn queue(&self, name: &str, arguments: &[(&str, Value)]) -> QueueId {
        self.apply(Command::DeclareQueue(queue(name, arguments)));
        self.node.find_queue("/", name).unwrap().id
    }

    pub(crate) fn connect(&self) -> Amqp {
        Amqp::connect(&self.node, self.now)
    }

    /// Writes and syncs everything that waits for the disk.
    pub(crate) fn sync(&self) {
        let mut slot = || self.store.allocate_slot();
        while let Some(mut sealed) = self.node.seal(Waker::noop(), &mut slot).unwrap() {
            if !sealed.batch.is_empty() {
                let gcn = self.store.write(std::mem::take(&mut sealed.batch)).unwrap();
                self.node.written(&mut sealed, gcn);
                self.store.sync().unwrap();
            }
            self.node.synced(sealed, self.now);
        }
    }

    /// Advances time, and returns how often a timer fired.
    pub(crate) fn pass(&mut self, ms: u64) -> usize {
        let (end, mut n_ticks) = (self.now.plus(ms), 0);
        while let Some(at) = self.node.next_deadline(Waker::noop()).filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.node.tick(self.now);
            self.sync();
            n_ticks += 1;
        }
        self.now = end;
        n_ticks
    }
}

pub(crate) fn table(fields: &[(&str, Value)]) -> Table {
    Table(fields.iter().map(|(name, value)| ((*name).into(), value.clone())).collect())
}

/// Encodes a short string.
pub(crate) fn short(text: &str) -> Vec<u8> {
    [&[text.len() as u8], text.as_bytes()].concat()
}

/// Encodes a table with its length.
fn long(table: &Table) -> Vec<u8> {
    let bytes = table.to_bytes();
    [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()
}

/// The declaration of a durable queue.
pub(crate) fn queue(name: &str, arguments: &[(&str, Value)]) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: table(arguments),
        user: "guest".into(),
        id: None,
    }
}

/// The declaration of a durable exchange.
pub(crate) fn exchange(name: &str, kind: &str, arguments: &[(&str, Value)]) -> Command {
    Command::DeclareExchange(ExchangeDeclare {
        vhost: "/".into(),
        name: name.into(),
        kind: kind.into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: table(arguments),
        user: "guest".into(),
    })
}

pub(crate) fn bind(exchange: &str, queue: &str) -> Command {
    Command::Bind(BindingSpec {
        vhost: "/".into(),
        source: exchange.into(),
        destination: Destination::Queue(queue.into()),
        key: Arc::from(&b""[..]),
        arguments: Table::new(),
    })
}

/// A connection with one open channel.
pub(crate) struct Amqp {
    pub(crate) session: ClientSession<Connection>,
    /// Frames that [`Amqp::flush`] sends as one batch.
    unsent: Vec<u8>,
    /// Whether publishes are mandatory.
    pub(crate) mandatory: bool,
    /// The confirm of each publish so far: `true` is an ack.
    confirms: Vec<Option<bool>>,
    /// The bytes of the batch that [`Amqp::send_in_reads`] has offered already.
    n_unused: usize,
    /// The number of returned messages.
    pub(crate) n_returned: usize,
    /// The number of messages that were delivered or fetched.
    pub(crate) n_received: usize,
    /// Those messages, until the test takes them.
    pub(crate) received: Vec<Received>,
}

/// A message that was delivered or fetched.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) properties: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

impl Amqp {
    pub(crate) const TX_SELECT: (u16, u16) = (90, 10);
    pub(crate) const TX_COMMIT: (u16, u16) = (90, 20);
    pub(crate) const TX_ROLLBACK: (u16, u16) = (90, 30);

    pub(crate) fn connect(node: &Arc<Node>, now: Timestamp) -> Self {
        Self::connect_with_heartbeat(node, now, 0)
    }

    pub(crate) fn connect_with_heartbeat(node: &Arc<Node>, now: Timestamp, seconds: u8) -> Self {
        Self::connect_as(node, now, seconds, &Table::new())
    }

    /// Connects with a heartbeat interval and client properties.
    pub(crate) fn connect_as(
        node: &Arc<Node>,
        now: Timestamp,
        seconds: u8,
        properties: &Table,
    ) -> Self {
        let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
        let session = node.open_session::<Connection>(
            peer,
            Endpoints { local: "test".into(), tls: None },
            now,
        );
        let unsent = b"AMQP\0\0\x09\x01".to_vec();
        let mut client = Self {
            session,
            unsent,
            mandatory: false,
            confirms: Vec::new(),
            n_unused: 0,
            n_returned: 0,
            n_received: 0,
            received: Vec::new(),
        };
        let login = [&long(properties)[..], b"\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"].concat();
        client.flush(now);
        for (channel, id, arguments) in [
            (0, (10, 11), &login[..]),
            (0, (10, 31), &[7, 255, 0, 2, 0, 0, 0, seconds]),
            (0, (10, 40), b"\x01/\0\0"),
            (1, (20, 10), b"\0"),
        ] {
            client.method(channel, id, arguments);
            client.flush(now);
        }
        assert!(client.session.is_open());
        client
    }

    /// Switches publisher confirms on.
    pub(crate) fn confirming(mut self) -> Self {
        self.method(1, (85, 10), &[0]);
        self
    }

    /// Adds a method without arguments to the batch.
    pub(crate) fn call(&mut self, id: (u16, u16)) -> &mut Self {
        self.method(1, id, &[]);
        self
    }

    /// Adds a persistent message to the batch.
    pub(crate) fn publish(
        &mut self,
        exchange: &str,
        key: &str,
        headers: &[(&str, Value)],
    ) -> &mut Self {
        self.publish_body((exchange, key), headers, None, b"m")
    }

    /// Like [`Amqp::publish`], with a TTL in milliseconds and a body.
    pub(crate) fn publish_body(
        &mut self,
        (exchange, key): (&str, &str),
        headers: &[(&str, Value)],
        ttl: Option<u64>,
        body: &[u8],
    ) -> &mut Self {
        let flags = [u8::from(self.mandatory)];
        self.method(1, (60, 40), &[&[0, 0][..], &short(exchange), &short(key), &flags].concat());
        let (size, present) = ((body.len() as u64).to_be_bytes(), 0x30 | u8::from(ttl.is_some()));
        let head = [&[0, 60, 0, 0][..], &size, &[present, 0]].concat();
        let expiration = ttl.map(|ms| short(&ms.to_string())).unwrap_or_default();
        self.frame(2, 1, &[head, long(&table(headers)), vec![2], expiration].concat());
        let (first, rest) = body.split_at(body.len().min(BODY_FRAME_BYTES));
        self.frame(3, 1, first);
        rest.chunks(BODY_FRAME_BYTES).for_each(|part| self.frame(3, 1, part));
        self.confirms.push(None);
        self
    }

    /// Sends as much of the batch as the node accepts, and reads nothing. Returns whether all of it
    /// was accepted.
    pub(crate) fn send(&mut self, now: Timestamp) -> bool {
        while !self.unsent.is_empty() && self.session.wants_read(now) {
            let used = self.session.receive(&self.unsent, now);
            assert!(
                used > 0 || !self.session.wants_read(now),
                "the node wants input but does not process it"
            );
            self.unsent.drain(..used);
        }
        self.session.run(now, Waker::noop());
        self.unsent.is_empty()
    }

    /// Like [`Amqp::send`], for the first `n_bytes` and in reads of the size that the node allows.
    pub(crate) fn send_in_reads(&mut self, n_bytes: usize, now: Timestamp) {
        let mut n_left = n_bytes.min(self.unsent.len());
        while n_left > self.n_unused && self.session.wants_read(now) {
            let n_read = self.n_unused.saturating_add(self.session.read_limit()).min(n_left);
            assert!(n_read > self.n_unused, "the node waits for memory");
            let used = self.session.receive(&self.unsent[..n_read], now);
            self.unsent.drain(..used);
            (n_left, self.n_unused) = (n_left - used, n_read - used);
            self.session.run(now, Waker::noop());
        }
    }

    /// Sends the batch and reads the node's output.
    pub(crate) fn flush(&mut self, now: Timestamp) {
        while !self.unsent.is_empty() {
            let used = self.session.receive(&self.unsent, now);
            assert!(used > 0, "the node does not read");
            self.unsent.drain(..used);
        }
        self.session.run(now, Waker::noop());
        self.read();
    }

    /// Reads the node's output.
    pub(crate) fn read(&mut self) {
        let mut bytes = Vec::new();
        while !self.session.output().is_empty() {
            let mut slices = [IoSlice::new(&[])];
            self.session.output().chunks(&mut slices);
            let len = slices[0].len();
            bytes.extend_from_slice(&slices[0]);
            self.session.output().advance(len);
        }
        let (mut rest, mut is_receiving) = (bytes.as_slice(), false);
        while let [kind, _, _, a, b, c, d, after @ ..] = rest {
            let (payload, after) = after.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
            match (kind, self.received.last_mut()) {
                (1, _) => {
                    is_receiving = matches!(payload, [0, 60, 0, 60 | 71, ..]);
                    self.read_method(payload);
                }
                (2, Some(message)) if is_receiving => message.properties = payload[12..].to_vec(),
                (3, Some(message)) if is_receiving => message.body.extend_from_slice(payload),
                _ => {}
            }
            rest = &after[1..];
        }
    }

    /// The confirm of each publish so far: `Some(true)` is an ack, `Some(false)` a nack.
    pub(crate) fn confirms(&mut self, now: Timestamp) -> &[Option<bool>] {
        self.flush(now);
        &self.confirms
    }

    pub(crate) fn disconnect(mut self, now: Timestamp) {
        self.session.disconnect(now);
    }

    fn read_method(&mut self, payload: &[u8]) {
        match payload {
            [0, 60, 0, 50, ..] => self.n_returned += 1,
            [0, 60, 0, 60 | 71, ..] => {
                self.received.push(Received::default());
                self.n_received += 1;
            }
            [0, 60, 0, id @ (80 | 120), tag @ .., flags] => {
                let tag = u64::from_be_bytes(tag.try_into().unwrap()) as usize;
                assert_eq!(self.confirms[tag - 1], None, "confirmed twice");
                let first = if flags & 1 == 1 { 0 } else { tag - 1 };
                for confirm in &mut self.confirms[first..tag] {
                    confirm.get_or_insert(*id == 80);
                }
            }
            _ => {}
        }
    }

    /// Adds a method to the batch.
    pub(crate) fn method(&mut self, channel: u8, (class, id): (u16, u16), arguments: &[u8]) {
        self.frame(1, channel, &[&class.to_be_bytes(), &id.to_be_bytes(), arguments].concat());
    }

    /// Adds a frame to the batch.
    pub(crate) fn frame(&mut self, kind: u8, channel: u8, payload: &[u8]) {
        let len = (payload.len() as u32).to_be_bytes();
        self.unsent.extend([&[kind, 0, channel][..], &len, payload, &[0xce]].concat());
    }
}
