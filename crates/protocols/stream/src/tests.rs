//! Tests of whole connections on a fake node, and their helpers.

mod connections;
mod consuming;
#[path = "../../../engine/src/queue/tests/golden.rs"]
mod golden;
mod publishing;
mod released;
mod topology;

use leveret_model::ConnectionId;

use crate::frame::{Code, Reader};
use crate::testing::{Fields, Received, ReceivedChunk, World, fields, key};

const FIRST: &[u8] = &[0, 1];
const LAST: &[u8] = &[0, 2];
const NEXT: &[u8] = &[0, 3];

/// Returns a client that has created the stream `s`, and declared its publisher 0.
fn with_stream(world: &mut World, reference: &str) -> ConnectionId {
    let client = world.connect();
    assert_eq!(world.call(client, key::CREATE, fields().text("s")), code(Code::Ok));
    assert_eq!(world.declare(client, 0, reference), code(Code::Ok));
    client
}

fn code(code: Code) -> Fields {
    fields().u16(code as u16)
}

fn at(offset: u64) -> Vec<u8> {
    fields().u16(4).u64(offset).0
}

/// Returns an AMQP 1.0 message of one data section.
fn data(body: &[u8]) -> Vec<u8> {
    let mut message = Vec::new();
    leveret_amqp10::put_data(&mut message, body);
    message
}

fn frame(key: u16, content: Fields) -> Received {
    Received { key, version: 1, content }
}

/// The fake node confirms each message by itself.
fn confirm(id: u64) -> Received {
    frame(key::PUBLISH_CONFIRM, fields().u8(0).u32(1).u64(id))
}

fn errors(ids: &[u64], code: Code) -> Received {
    let head = fields().u8(0).u32(ids.len() as u32);
    frame(key::PUBLISH_ERROR, ids.iter().fold(head, |all, id| all.u64(*id).u16(code as u16)))
}

fn metadata_update(stream: &str) -> Received {
    frame(key::METADATA_UPDATE, code(Code::StreamUnavailable).text(stream))
}

/// Returns a frame of publisher 0 with these ids and encoded entries.
fn publish(version: u16, entries: impl IntoIterator<Item = (u64, Fields)>) -> Vec<u8> {
    let entries: Vec<_> = entries.into_iter().collect();
    let head = fields().u8(0).u32(entries.len() as u32);
    let all = entries.iter().fold(head, |all, (id, entry)| all.u64(*id).raw(&entry.0));
    all.frame(key::PUBLISH, version)
}

impl World {
    /// Sends a request, and returns its response from the code on. No other frame may arrive.
    #[track_caller]
    fn call(&mut self, client: ConnectionId, key: u16, request: Fields) -> Fields {
        self.send(client, &request.request(key));
        let frames = self.take_frames(client);
        let [response] = &frames[..] else { panic!("{frames:?}") };
        let mut content = Reader(&response.content.0);
        assert_eq!((response.key, content.u32()), (key | key::RESPONSE, Some(7)));
        fields().raw(content.0)
    }

    fn declare(&mut self, client: ConnectionId, id: u8, reference: &str) -> Fields {
        self.call(client, key::DECLARE_PUBLISHER, fields().u8(id).text(reference).text("s"))
    }

    /// Publishes messages in one frame, and expects their confirm.
    #[track_caller]
    fn write(&mut self, client: ConnectionId, messages: &[impl AsRef<[u8]>]) {
        let ids = 1..=messages.len() as u64;
        let entries = messages.iter().map(|message| fields().bytes(message.as_ref()));
        self.send(client, &publish(1, ids.clone().zip(entries)));
        assert_eq!(self.take_frames(client), Vec::from_iter(ids.map(confirm)));
    }

    /// Returns a new client with the subscription 0, and the frames after the response.
    #[track_caller]
    fn subscribe(
        &mut self,
        stream: &str,
        start: &[u8],
        credit: u16,
        properties: &[(&str, &str)],
    ) -> (ConnectionId, Vec<Received>) {
        let client = self.connect();
        let request = fields().u8(0).text(stream).raw(start).u16(credit).map(properties);
        self.send(client, &request.request(key::SUBSCRIBE));
        let mut frames = self.take_frames(client);
        assert_eq!(frames.remove(0), frame(key::SUBSCRIBE | key::RESPONSE, fields().u32(7).u16(1)));
        (client, frames)
    }

    /// Returns all messages of the stream `s`.
    fn read_all(&mut self) -> Vec<Vec<u8>> {
        let (client, frames) = self.subscribe("s", FIRST, u16::MAX, &[]);
        self.disconnect(client);
        chunks(&frames).into_iter().flat_map(|chunk| chunk.messages).collect()
    }
}

fn chunks(frames: &[Received]) -> Vec<ReceivedChunk> {
    frames.iter().map(|frame| frame.chunk().unwrap()).collect()
}

/// Returns the first offset and the number of messages of each chunk.
fn extents(frames: &[Received]) -> Vec<(u64, usize)> {
    chunks(frames).iter().map(|chunk| (chunk.first, chunk.messages.len())).collect()
}
