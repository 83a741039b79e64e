//! A test harness and the fuzzing entry point: one connection on a [`FakeNode`], in virtual time.

use std::sync::Arc;

use leveret_amqp10::{
    Attach, Begin, Flow, Frame, FrameKind, Open, Performative, ProtocolHeader, Role, Sasl,
    SaslInit, Source, Target,
};
use leveret_frontend::contract::Protocol;
use leveret_frontend::testing::{Driver, FakeNode, Socket, loopback_peer};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::{ConnectionId, Timestamp};
use leveret_settings::amqp10::Amqp10;

use crate::{Connection, Settings, Transport};

/// The id of a harness's connection.
pub const ID: ConnectionId = ConnectionId(1);

/// A window that no test exhausts.
pub const WIDE: u32 = 1 << 30;

/// A node with the vhost `/` and the user `guest`, and a connection to it.
#[derive(Debug)]
pub struct World {
    /// The node, which also holds the time.
    pub node: FakeNode,
    /// The connection under test.
    pub connection: Connection,
    /// Whether the node's events, such as confirms, are held back.
    pub holds_events: bool,
    socket: Socket,
}

/// Returns the bytes from the first header to `open`.
#[must_use]
pub fn login(mechanism: &str, response: &[u8], open: &Open<'_>) -> Vec<u8> {
    let mut bytes = ProtocolHeader::Sasl.bytes().to_vec();
    SaslInit { mechanism, initial_response: Some(response), hostname: None }.put(&mut bytes);
    bytes.extend(ProtocolHeader::Amqp.bytes());
    open.put(&mut bytes, 0);
    bytes
}

/// Returns the attach of a client that sends to `address`.
#[must_use]
pub fn sender(handle: u32, address: Option<&str>) -> Attach<'_> {
    let target = Some(Target { address, ..Target::default() }.into());
    Attach { name: "link", handle, target, initial_delivery_count: Some(0), ..Attach::default() }
}

/// Returns the attach of a client that receives from `address`.
#[must_use]
pub fn receiver(handle: u32, address: &str) -> Attach<'_> {
    let source = Some(Source { address: Some(address), ..Source::default() });
    Attach { name: "link", handle, role: Role::Receiver, source, ..Attach::default() }
}

/// Returns a flow that lets a link send `limit` messages since its attach.
#[must_use]
pub fn credit(handle: u32, limit: u32) -> Flow<'static> {
    let (handle, link_credit) = (Some(handle), Some(limit));
    Flow { incoming_window: WIDE, handle, link_credit, ..Flow::default() }
}

impl World {
    /// Accepts a connection from `peer`.
    #[must_use]
    pub fn new(settings: Settings, config: ConnectionSettings, peer: Peer) -> Self {
        let node = FakeNode::new(Timestamp(1_700_000_000_000));
        let mut connection = Connection::new(ID, Arc::new(config), peer, node.now);
        connection.configure(settings, Transport::Tcp);
        Self { node, connection, holds_events: false, socket: Socket::default() }
    }

    /// Accepts a connection over loopback.
    #[must_use]
    pub fn local(settings: Settings) -> Self {
        Self::new(settings, ConnectionSettings::default(), loopback_peer())
    }

    /// Logs in as `guest`, begins a session on channel 0, and discards the answers.
    pub fn open(&mut self, open: &Open<'_>) {
        self.send(login("PLAIN", b"\0guest\0guest", open));
        self.put(Begin { incoming_window: WIDE, ..Begin::default() });
        self.take_frames();
    }

    /// Sends a frame on channel 0, and runs until idle.
    pub fn put<'a>(&mut self, performative: impl Into<Performative<'a>>) {
        let mut bytes = Vec::new();
        performative.into().put(&mut bytes, 0);
        self.send(bytes);
    }

    /// Sends bytes, and runs until idle.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.socket.unread.extend_from_slice(bytes.as_ref());
        self.driver().settle();
    }

    /// Returns the bytes of input that the connection has not consumed.
    #[cfg(test)]
    pub(crate) fn n_unread(&self) -> usize {
        self.socket.unread.len()
    }

    /// Advances the clock, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        self.driver().pass(ms);
    }

    /// Takes the kinds and bodies of the frames that the client has received, without the headers.
    ///
    /// # Panics
    /// The output is not a sequence of protocol headers and valid frames.
    pub fn take_frames(&mut self) -> Vec<(FrameKind, Vec<u8>)> {
        let (received, mut frames) = (std::mem::take(&mut self.socket.received), Vec::new());
        let mut rest = &received[..];
        while !rest.is_empty() {
            if rest.first_chunk().and_then(ProtocolHeader::decode).is_some() {
                rest = &rest[8..];
                continue;
            }
            let Ok(Some((Frame { kind, body, .. }, len))) = Frame::split(rest, u32::MAX) else {
                panic!("not a frame: {rest:?}");
            };
            let is_valid = match kind {
                FrameKind::Amqp => body.is_empty() || Performative::decode(body).is_ok(),
                FrameKind::Sasl => Sasl::decode(body).is_ok(),
            };
            assert!(is_valid, "{body:?}");
            frames.push((kind, body.to_vec()));
            rest = &rest[len..];
        }
        frames
    }

    fn driver(&mut self) -> Driver<'_> {
        let mut driver = Driver::new(&mut self.node);
        driver.add(ID, &mut self.connection, &mut self.socket);
        if self.holds_events {
            driver.hold_events();
        }
        driver
    }
}

/// Feeds `data` to a connection. The first byte selects whether it has a session, whether the node
/// answers late, and how the rest is split into reads.
///
/// # Panics
/// An invariant is violated: the output does not parse, or a message stays unacknowledged.
pub fn fuzz_connection(data: &[u8]) {
    let [choice, input @ ..] = data else { return };
    let section = Amqp10 { permit_address_v1: true, ..Amqp10::default() }.into();
    let mut world = World::local(Settings { section, ..Settings::default() });
    if choice & 3 != 0 {
        world.open(&Open { max_frame_size: 512, ..Open::default() });
    }
    world.node.defer = choice & 4 != 0;
    for part in input.chunks(usize::from(choice >> 3) * 16 + 1) {
        world.send(part);
        world.node.answer_calls(1);
        world.pass(10);
    }
    world.node.defer = false;
    world.node.answer_calls(world.node.n_deferred());
    world.pass(40_000);
    world.take_frames();
    world.connection.closed(world.node.now, &mut world.node);
    world.node.answer_calls(world.node.n_deferred());
    world.node.connection_gone(ID);
    world.send([]);
    assert!(world.node.contents().iter().all(|(_, _, n_unacked)| *n_unacked == 0));
}
