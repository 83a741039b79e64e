//! A test harness and the fuzzing entry point: one connection on a [`FakeNode`], in virtual time.

use std::sync::Arc;

use leveret_frontend::contract::Protocol;
use leveret_frontend::testing::{Driver, FakeNode, Socket, loopback_peer};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::{ConnectionId, Timestamp};

use crate::{Connection, Settings, Transport, frame_len};

/// The id of a harness's connection.
pub const ID: ConnectionId = ConnectionId(1);

/// A CONNECT frame of the node's user.
pub const CONNECT: &str = "CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0";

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

impl World {
    /// Accepts a connection over loopback.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self::with_peer(settings, loopback_peer())
    }

    /// Accepts a connection from `peer`.
    #[must_use]
    pub fn with_peer(settings: Settings, peer: Peer) -> Self {
        let node = FakeNode::new(Timestamp(1_700_000_000_000));
        let mut connection =
            Connection::new(ID, Arc::new(ConnectionSettings::default()), peer, node.now);
        connection.wire.configure(Arc::new(settings), Arc::default(), Transport::Tcp);
        Self { node, connection, holds_events: false, socket: Socket::default() }
    }

    /// Sends bytes, and runs until idle.
    ///
    /// # Panics
    /// The connection accepts input, and yet has left some unread.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.socket.unread.extend_from_slice(bytes.as_ref());
        self.driver().settle();
        assert!(self.socket.unread.is_empty() || !self.connection.wants_read());
    }

    /// Advances the clock, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        self.driver().pass(ms);
    }

    /// Takes the frames and heart-beats that the client has received.
    ///
    /// # Panics
    /// The output is not a sequence of frames.
    pub fn take_frames(&mut self) -> Vec<String> {
        let (received, mut frames) = (std::mem::take(&mut self.socket.received), Vec::new());
        let mut rest = &received[..];
        while !rest.is_empty() {
            let (frame, after) = rest.split_at(frame_len(rest));
            let text = String::from_utf8_lossy(frame).into_owned();
            let (head, _) = text.split_once("\n\n").unwrap_or_default();
            let has_headers = head.lines().skip(1).all(|line| line.contains(':'));
            let is_frame = text.ends_with("\0\n") && has_headers && !head.contains(['\0', '\r']);
            assert!(is_frame || text == "\n", "{text:?}");
            frames.push(text);
            rest = after;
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

/// Feeds `data` to a connection. The first byte selects whether it has logged in, whether the node
/// answers late, and how the rest is split into reads.
///
/// # Panics
/// An invariant is violated: the output does not parse, or a message stays unacknowledged.
pub fn fuzz_connection(data: &[u8]) {
    let [choice, input @ ..] = data else { return };
    let mut world = World::new(Settings::default());
    if choice & 3 != 0 {
        world.send(CONNECT);
    }
    world.node.defer = choice & 4 != 0;
    for part in input.chunks(usize::from(choice >> 3) * 4 + 1) {
        world.send(part);
        world.node.answer_calls(1);
        world.pass(10);
    }
    world.node.defer = false;
    world.node.answer_calls(world.node.n_deferred());
    world.pass(40_000);
    world.take_frames();
    world.connection.closed(world.node.now, &mut world.node);
    world.node.connection_gone(ID);
    world.send([]);
    assert!(world.node.contents().iter().all(|(_, _, n_unacked)| *n_unacked == 0));
}
