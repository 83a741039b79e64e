//! Conversations with a fake node, in MQTT 5.

mod copies;
mod devices;
mod exactly_once;
mod faults;
#[path = "../../../engine/src/queue/tests/golden.rs"]
pub(crate) mod golden;
mod imported;
mod limits;
mod matching;
mod messages;
mod operators;
mod partitions;
mod predecessors;
mod released;
mod retained;
#[path = "../../../engine/src/queue/tests/samples.rs"]
mod samples;
mod sessions;
mod timeouts;
mod upkeep;

use leveret_model::ConnectionId;

use crate::testing::{World, packet, settings, text};

const CLEAN: u8 = 0x02;
const NO_PROPERTIES: &[u8] = &[0];
/// A Session Expiry Interval of 60 seconds.
const PERSISTENT: &[u8] = &[5, 0x11, 0, 0, 0, 60];
const NOTHING: [Vec<u8>; 0] = [];

fn world() -> World {
    World::new(settings())
}

fn connect_packet(client_id: &str, flags: u8, properties: &[u8], rest: &[u8]) -> Vec<u8> {
    packet(0x10, &[&text("MQTT"), &[5, flags, 0, 0], properties, &text(client_id), rest])
}

fn publish(first: u8, topic: &str, id: u16, payload: &str) -> Vec<u8> {
    let id = id.to_be_bytes();
    let id = if first & 6 == 0 { &[] } else { &id[..] };
    packet(first, &[&text(topic), id, NO_PROPERTIES, payload.as_bytes()])
}

fn ack(first: u8, id: u16) -> Vec<u8> {
    packet(first, &[&id.to_be_bytes()])
}

fn disconnect(reason: u8) -> Vec<u8> {
    vec![0xE0, 1, reason]
}

impl World {
    fn ask(&mut self, id: ConnectionId, bytes: &[u8]) -> Vec<Vec<u8>> {
        self.send(id, bytes);
        self.packets(id)
    }

    /// Returns the connection, the flags and reason of its CONNACK, and the packets after that.
    fn try_connect(&mut self, connect: &[u8]) -> (ConnectionId, [u8; 2], Vec<Vec<u8>>) {
        let id = self.open();
        let mut packets = self.ask(id, connect);
        let connack = packets.remove(0);
        (id, [connack[2], connack[3]], packets)
    }

    fn clean(&mut self, client_id: &str) -> ConnectionId {
        let (id, connack, _) =
            self.try_connect(&connect_packet(client_id, CLEAN, NO_PROPERTIES, &[]));
        assert_eq!(connack, [0, 0]);
        id
    }

    /// Returns the connection, whether its session was present, and the packets after the CONNACK.
    fn resume(&mut self, client_id: &str) -> (ConnectionId, bool, Vec<Vec<u8>>) {
        let (id, [flags, reason], rest) =
            self.try_connect(&connect_packet(client_id, 0, PERSISTENT, &[]));
        assert_eq!(reason, 0);
        (id, flags == 1, rest)
    }

    /// Returns the reason code, and the packets after the SUBACK.
    fn subscribe(&mut self, id: ConnectionId, filter: &str, options: u8) -> (u8, Vec<Vec<u8>>) {
        let mut packets = self.ask(id, &packet(0x82, &[&[0, 1, 0], &text(filter), &[options]]));
        (packets.remove(0)[5], packets)
    }

    fn has_queue(&self, name: &str) -> bool {
        self.node.contents().iter().any(|(known, ..)| known == name)
    }
}
