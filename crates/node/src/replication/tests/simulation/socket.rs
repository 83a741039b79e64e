//! A client's end of an AMQP connection: it encodes methods, drives the node's session as the
//! server's connection task does, and decodes the output.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use leveret_engine::{Table, Timestamp, Value};
use leveret_frontend::Peer;
use leveret_protocol::Connection;

use crate::client::{ClientSession, OutputState};
use crate::node::Node;
use crate::state::Endpoints;
use crate::testing::amqp::table;

/// The class and method id of an AMQP method.
pub(super) type MethodId = (u16, u16);

/// An argument of a method.
pub(super) enum Arg<'a> {
    Bits(u8),
    Short(u16),
    Long(u32),
    LongLong(u64),
    Name(&'a str),
    Table(&'a Table),
}

/// A method from the node, with its content if it has any.
pub(super) struct Incoming {
    pub(super) channel: u8,
    pub(super) id: MethodId,
    arguments: Vec<u8>,
    read: usize,
    pub(super) properties: Vec<u8>,
    pub(super) body: Vec<u8>,
}

pub(super) struct Socket {
    session: ClientSession<Connection>,
    is_woken: Arc<Flag>,
    waker: Waker,
    unsent: Vec<u8>,
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Socket {
    /// Connects and opens the default vhost.
    pub(super) fn open(node: &Node, now: Timestamp) -> Self {
        let peer = Peer { address: "test".into(), loopback: true, ..Peer::default() };
        let session = node.open_session(peer, Endpoints { local: "test".into(), tls: None }, now);
        let is_woken = Arc::new(Flag(AtomicBool::new(true)));
        let (waker, unsent) = (Arc::clone(&is_woken).into(), b"AMQP\0\0\x09\x01".to_vec());
        let mut socket = Self { session, is_woken, waker, unsent };
        let capabilities = table(&[("consumer_cancel_notify", true.into())]);
        let properties = table(&[("capabilities", Value::Table(capabilities))]);
        // A long string: three zero bytes, then a short one.
        let (zeros, response) = ([Arg::Short(0), Arg::Bits(0)], Arg::Name("\0guest\0guest"));
        let [high, low] = zeros;
        let login =
            [Arg::Table(&properties), Arg::Name("PLAIN"), high, low, response, Arg::Name("en_US")];
        socket.method(0, (10, 11), &login);
        socket.method(0, (10, 31), &[Arg::Short(8), Arg::Long(128 << 10), Arg::Short(0)]);
        socket.method(0, (10, 40), &[Arg::Name("/"), Arg::Name(""), Arg::Bits(0)]);
        while socket.poll(now).is_some_and(|output| !output.is_empty()) {}
        assert!(socket.session.is_open(), "the handshake has failed");
        socket
    }

    pub(super) fn method(&mut self, channel: u8, (class, id): MethodId, arguments: &[Arg<'_>]) {
        let mut payload = [class.to_be_bytes(), id.to_be_bytes()].concat();
        encode(arguments, &mut payload);
        self.frame(1, channel, &payload);
    }

    /// Sends the content of a publish. `flags` says which `properties` follow.
    pub(super) fn content(&mut self, channel: u8, flags: u16, properties: &[Arg<'_>], body: &[u8]) {
        let mut header = Vec::new();
        let size = Arg::LongLong(body.len() as u64);
        encode(&[Arg::Short(60), Arg::Short(0), size, Arg::Short(flags)], &mut header);
        encode(properties, &mut header);
        self.frame(2, channel, &header);
        if !body.is_empty() {
            self.frame(3, channel, body);
        }
    }

    fn frame(&mut self, kind: u8, channel: u8, payload: &[u8]) {
        self.unsent.extend([kind, 0, channel]);
        self.unsent.extend((payload.len() as u32).to_be_bytes());
        self.unsent.extend_from_slice(payload);
        self.unsent.push(0xce);
    }

    /// Returns whether the node has not read everything that was sent.
    pub(super) fn is_blocked(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Returns whether the server would run the connection's task now.
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        self.is_woken.0.load(Ordering::Relaxed)
            || self.session.has_work()
            || self.session.next_deadline().is_some_and(|at| at <= now)
            || self.is_blocked() && self.session.wants_read(now)
    }

    /// Runs the connection's task once, and returns its output; `None` if the task drops the
    /// connection.
    pub(super) fn poll(&mut self, now: Timestamp) -> Option<Vec<Incoming>> {
        self.is_woken.0.store(false, Ordering::Relaxed);
        if self.is_blocked() && self.session.wants_read(now) {
            let used = self.session.receive(&self.unsent, now);
            self.unsent.drain(..used);
        }
        self.session.run(now, &self.waker);
        match self.session.output_state(|| now) {
            OutputState::Writable => {}
            OutputState::Held => return Some(Vec::new()),
            OutputState::Stale => return None,
        }
        let (output, mut bytes) = (self.session.output(), Vec::new());
        while !output.is_empty() {
            let mut slices = [IoSlice::new(&[])];
            output.chunks(&mut slices);
            let len = slices[0].len();
            bytes.extend_from_slice(&slices[0]);
            output.advance(len);
        }
        Some(decode(&bytes))
    }

    /// Closes the socket without a handshake.
    pub(super) fn close(mut self, now: Timestamp) {
        self.session.disconnect(now);
    }
}

fn encode(arguments: &[Arg<'_>], out: &mut Vec<u8>) {
    for argument in arguments {
        match argument {
            Arg::Bits(bits) => out.push(*bits),
            Arg::Short(n) => out.extend(n.to_be_bytes()),
            Arg::Long(n) => out.extend(n.to_be_bytes()),
            Arg::LongLong(n) => out.extend(n.to_be_bytes()),
            Arg::Name(name) => out.extend([name.len() as u8].iter().chain(name.as_bytes())),
            Arg::Table(table) => {
                let bytes = table.to_bytes();
                out.extend((bytes.len() as u32).to_be_bytes().iter().chain(&bytes[..]));
            }
        }
    }
}

fn decode(mut bytes: &[u8]) -> Vec<Incoming> {
    let mut all: Vec<Incoming> = Vec::new();
    while let [kind, _, channel, a, b, c, d, rest @ ..] = bytes {
        let (payload, rest) = rest.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
        match (kind, payload) {
            (1, [0, class, 0, id, arguments @ ..]) => all.push(Incoming {
                channel: *channel,
                id: (u16::from(*class), u16::from(*id)),
                arguments: arguments.to_vec(),
                read: 0,
                properties: Vec::new(),
                body: Vec::new(),
            }),
            (2, _) => all.last_mut().unwrap().properties = payload.to_vec(),
            (3, _) => all.last_mut().unwrap().body.extend_from_slice(payload),
            // A heartbeat.
            (8, []) => {}
            _ => panic!("an unexpected frame of type {kind}"),
        }
        bytes = &rest[1..];
    }
    all
}

impl Incoming {
    /// Reads the next argument, a number of `n_bytes` bytes.
    pub(super) fn number(&mut self, n_bytes: usize) -> u64 {
        self.read += n_bytes;
        let bytes = &self.arguments[self.read - n_bytes..self.read];
        bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Reads the next argument, a short string.
    pub(super) fn name(&mut self) -> String {
        let len = self.number(1) as usize;
        self.read += len;
        String::from_utf8_lossy(&self.arguments[self.read - len..self.read]).into_owned()
    }

    /// Returns whether the content's properties contain `text`.
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.properties.windows(text.len()).any(|window| window == text.as_bytes())
    }
}
