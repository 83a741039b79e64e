//! A test harness and the fuzzing entry point: clients of a [`FakeNode`], in virtual time.

use std::io::Write as _;
use std::sync::Arc;

use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::Protocol;
use leveret_frontend::testing::{Driver, FakeNode, Socket, loopback_peer};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::{ConnectionId, Timestamp};

use crate::frame::Reader;
pub use crate::frame::key;
use crate::{Address, Connection, Settings};

/// The fields of a frame, which each method extends by one of its type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fields(pub Vec<u8>);

#[expect(missing_docs, reason = "each method is named after its type")]
impl Fields {
    #[must_use]
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    #[must_use]
    pub fn u8(self, value: u8) -> Self {
        self.raw(&[value])
    }

    #[must_use]
    pub fn u16(self, value: u16) -> Self {
        self.raw(&value.to_be_bytes())
    }

    #[must_use]
    pub fn u32(self, value: u32) -> Self {
        self.raw(&value.to_be_bytes())
    }

    #[must_use]
    pub fn u64(self, value: u64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    #[must_use]
    pub fn text(self, text: &str) -> Self {
        self.u16(text.len() as u16).raw(text.as_bytes())
    }

    #[must_use]
    pub fn bytes(self, bytes: &[u8]) -> Self {
        self.u32(bytes.len() as u32).raw(bytes)
    }

    #[must_use]
    pub fn texts(self, texts: &[&str]) -> Self {
        texts.iter().fold(self.u32(texts.len() as u32), |fields, text| fields.text(text))
    }

    #[must_use]
    pub fn map(self, pairs: &[(&str, &str)]) -> Self {
        let fields = self.u32(pairs.len() as u32);
        pairs.iter().fold(fields, |fields, (name, value)| fields.text(name).text(value))
    }

    /// Appends a sub-entry batch. An unknown codec leaves the messages as they are.
    #[must_use]
    pub fn batch(self, codec: u8, messages: &[&[u8]]) -> Self {
        let Self(content) = messages.iter().fold(fields(), |content, it| content.bytes(it));
        let header = self.u8(0x80 | codec << 4).u16(messages.len() as u16);
        header.u32(content.len() as u32).bytes(&compress(codec, &content))
    }

    /// Returns a frame with these fields.
    #[must_use]
    pub fn frame(&self, key: u16, version: u16) -> Vec<u8> {
        fields().bytes(&fields().u16(key).u16(version).raw(&self.0).0).0
    }

    /// Returns a request with these fields and the correlation id 7.
    #[must_use]
    pub fn request(&self, key: u16) -> Vec<u8> {
        fields().u32(7).raw(&self.0).frame(key, 1)
    }
}

/// Returns no fields.
#[must_use]
pub fn fields() -> Fields {
    Fields::default()
}

/// Compresses the content of a sub-entry batch.
///
/// # Panics
/// An encoder fails to write to memory.
#[must_use]
pub fn compress(codec: u8, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let written = match codec {
        1 => {
            flate2::write::GzEncoder::new(&mut out, flate2::Compression::fast()).write_all(content)
        }
        2 => snap::write::FrameEncoder::new(&mut out).write_all(content),
        3 => {
            let block = lz4_flex::block::compress(content);
            let descriptor = [0x04, 0x22, 0x4d, 0x18, 0x60, 0x70, 0x73];
            let size = (block.len() as u32).to_le_bytes();
            out.write_all(&[&descriptor[..], &size, &block, &[0; 4]].concat())
        }
        4 => {
            let level = ruzstd::encoding::CompressionLevel::Fastest;
            out.write_all(&ruzstd::encoding::compress_to_vec(content, level))
        }
        _ => out.write_all(content),
    };
    assert!(written.is_ok(), "{written:?}");
    out
}

/// Returns the frames with which the node's user logs in and opens `/`.
#[must_use]
pub fn handshake(frame_bytes_max: u32, heartbeat_s: u32) -> [Vec<u8>; 5] {
    [
        fields().map(&[("connection_name", "test")]).request(key::PEER_PROPERTIES),
        fields().request(key::SASL_HANDSHAKE),
        fields().text("PLAIN").bytes(b"\0guest\0guest").request(key::SASL_AUTHENTICATE),
        fields().u32(frame_bytes_max).u32(heartbeat_s).frame(key::TUNE, 1),
        fields().text("/").request(key::OPEN),
    ]
}

/// A frame that a client has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// Its key.
    pub key: u16,
    /// Its version.
    pub version: u16,
    /// The fields after those two.
    pub content: Fields,
}

/// The content of a Deliver frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedChunk {
    /// The committed chunk id, in version 2.
    pub committed: Option<u64>,
    /// The time in milliseconds.
    pub time: u64,
    /// The offset of the first message.
    pub first: u64,
    /// The messages.
    pub messages: Vec<Vec<u8>>,
}

impl Received {
    /// Returns `None` unless this is a Deliver frame whose sizes, counts and checksum are right.
    #[must_use]
    pub fn chunk(&self) -> Option<ReceivedChunk> {
        if self.key != key::DELIVER {
            return None;
        }
        let mut rest = Reader(self.content.0.get(1..)?);
        let committed = if self.version == 2 { Some(rest.u64()?) } else { None };
        let (start, n_entries, n_messages) = (rest.u16()?, rest.u16()?, rest.u32()?);
        let (time, _epoch, first) = (rest.u64()?, rest.u64()?, rest.u64()?);
        let (checksum, size, unused) = (rest.u32()?, rest.u32()?, rest.u64()?);
        let is_valid = (start, n_messages, unused) == (0x5000, n_entries.into(), 0)
            && (checksum, size as usize) == (crc32fast::hash(rest.0), rest.0.len());
        let messages = (0..n_entries).map(|_| rest.bytes().map(<[u8]>::to_vec));
        let messages = messages.collect::<Option<_>>()?;
        (is_valid && rest.0.is_empty()).then_some(ReceivedChunk {
            committed,
            time,
            first,
            messages,
        })
    }
}

/// A node with the vhost `/` and the user `guest`, and its clients.
#[derive(Debug)]
pub struct World {
    /// The node, which also holds the time.
    pub node: FakeNode,
    /// The settings of further connections.
    pub settings: Settings,
    /// Their login for SASL `ANONYMOUS`.
    pub anonymous_login: Option<LoginCredentials>,
    /// Their other settings.
    pub config: ConnectionSettings,
    pub(crate) clients: Vec<(Connection, Socket)>,
}

impl Default for World {
    fn default() -> Self {
        Self {
            node: FakeNode::new(Timestamp(1_700_000_000_000)),
            settings: Settings::default(),
            anonymous_login: None,
            config: Default::default(),
            clients: Default::default(),
        }
    }
}

impl World {
    /// Accepts a connection over loopback.
    pub fn accept(&mut self) -> ConnectionId {
        self.accept_from(loopback_peer())
    }

    pub(crate) fn accept_from(&mut self, peer: Peer) -> ConnectionId {
        let (id, config) =
            (ConnectionId(self.clients.len() as u64 + 1), Arc::new(self.config.clone()));
        let mut connection = Connection::new(id, config, peer, self.node.now);
        let address = Address { host: "here".to_owned(), port: 5552 };
        connection.wire.configure(
            Arc::new(self.settings.clone()),
            address,
            self.anonymous_login.clone(),
        );
        self.clients.push((connection, Socket::default()));
        id
    }

    /// Accepts a connection, and opens its vhost.
    pub fn connect(&mut self) -> ConnectionId {
        let id = self.accept();
        self.send(id, &handshake(0, 0).concat());
        self.take_frames(id);
        id
    }

    /// Returns a client's connection.
    #[must_use]
    pub fn connection(&self, id: ConnectionId) -> &Connection {
        &self.clients[id.0 as usize - 1].0
    }

    /// Sends bytes, and runs until idle.
    pub fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        self.clients[id.0 as usize - 1].1.unread.extend_from_slice(bytes);
        self.driver().settle();
    }

    /// Closes a client's socket.
    pub fn disconnect(&mut self, id: ConnectionId) {
        self.clients[id.0 as usize - 1].0.closed(self.node.now, &mut self.node);
        self.node.connection_gone(id);
        self.driver().settle();
    }

    /// Advances the clock, stopping at every deadline.
    pub fn pass(&mut self, ms: u64) {
        self.driver().pass(ms);
    }

    /// Takes the frames that a client has received.
    ///
    /// # Panics
    /// The output is not a sequence of frames, or has an invalid chunk.
    pub fn take_frames(&mut self, id: ConnectionId) -> Vec<Received> {
        let received = std::mem::take(&mut self.clients[id.0 as usize - 1].1.received);
        let (mut rest, mut frames) = (Reader(&received), Vec::new());
        while !rest.0.is_empty() {
            let frame = rest.bytes().map(Reader).and_then(|mut frame| {
                let (key, version) = (frame.u16()?, frame.u16()?);
                Some(Received { key, version, content: Fields(frame.0.to_vec()) })
            });
            let frame = frame.filter(|frame| frame.key != key::DELIVER || frame.chunk().is_some());
            frames.push(frame.unwrap_or_else(|| panic!("invalid frame after {frames:?}")));
        }
        frames
    }

    fn driver(&mut self) -> Driver<'_> {
        let mut driver = Driver::new(&mut self.node);
        for ((connection, socket), id) in self.clients.iter_mut().zip(1..) {
            driver.add(ConnectionId(id), connection, socket);
        }
        driver
    }
}

/// Feeds `data` to a connection. The first byte selects whether it has logged in, whether the node
/// answers late, and how the rest is split into reads.
///
/// # Panics
/// An invariant is violated: the output does not parse, or the connection is stuck.
pub fn fuzz_connection(data: &[u8]) {
    let [choice, input @ ..] = data else { return };
    let mut world = World::default();
    world.settings.max_uncompressed_sub_entry_batch_size.0 = 1 << 20;
    let id = if choice & 3 == 0 { world.accept() } else { world.connect() };
    world.node.defer = choice & 4 != 0;
    for part in input.chunks(usize::from(choice >> 3) * 8 + 1) {
        world.send(id, part);
        world.node.answer_calls(1);
        world.pass(1);
    }
    world.node.defer = false;
    world.node.answer_calls(world.node.n_deferred());
    world.pass(70_000);
    world.take_frames(id);
    assert!(world.connection(id).wants_read() || world.connection(id).is_closed());
    world.disconnect(id);
}
