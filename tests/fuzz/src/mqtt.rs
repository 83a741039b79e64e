//! Fuzzes MQTT connections with random, partly corrupted sessions.

use leveret_protocol_mqtt::testing::{fuzz_connection, packet, text};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

/// The maximum number of packets per session.
const PACKETS_MAX: usize = 40;

const TOPICS: [&str; 4] = ["a", "a/b", "a/1.2", "$SYS/a"];
const FILTERS: [&str; 6] = ["a", "a/+", "#", "a/*", "+/1.2", "$share/g/#"];
const PUBLISH_PROPERTIES: [&[u8]; 5] = [
    b"\x00",
    b"\x05\x02\x00\x00\x00\x01",
    b"\x03\x23\x00\x01",
    b"\x08\x08\x00\x01r\x09\x00\x01\xff",
    b"\x07\x26\x00\x01k\x00\x01v",
];

pub(crate) fn fuzz(run: &Run) {
    run.fuzz(session, fuzz_connection);
}

/// Generates a CONNECT, packets in random order, and a few corrupted bytes.
fn session(random: &mut StdRng) -> Vec<u8> {
    let is_v5 = random.random();
    let v5 = |bytes: &'static [u8]| if is_v5 { bytes } else { &[] };
    let mut input = vec![random.random()];
    let header = [if is_v5 { 5 } else { 4 }, pick(random, &[0x04, 0x06, 0x2C, 0x36]), 0, 2];
    let expiry = v5(pick(random, &[&b"\x00"[..], b"\x08\x11\x00\x00\x00\x02\x21\x00\x01"]));
    let will = [v5(b"\x05\x18\x00\x00\x00\x01"), &text("a"), &text("gone")].concat();
    input.extend(packet(0x10, &[&text("MQTT"), &header, expiry, &text("id"), &will]));
    for _ in 0..random.random_range(0..PACKETS_MAX) {
        let id = [0, random.random_range(1..=3)];
        let (topic, filter) = (text(pick(random, &TOPICS)), text(pick(random, &FILTERS)));
        let properties = v5(pick(random, &PUBLISH_PROPERTIES));
        let options =
            random.random_range(0..3_u8) | if is_v5 { pick(random, &[0, 0x08, 0x10]) } else { 0 };
        input.extend(match random.random_range(0..12) {
            0 | 1 => packet(pick(random, &[0x30, 0x31]), &[&topic, properties, b"x"]),
            2..=5 => {
                packet(pick(random, &[0x32, 0x33, 0x34, 0x3D]), &[&topic, &id, properties, b"x"])
            }
            6..=8 => packet(0x82, &[&id, v5(b"\x02\x0b\x07"), &filter, &[options]]),
            9 => packet(0xA2, &[&id, v5(b"\x00"), &filter]),
            _ => packet(pick(random, &[0x40, 0x50, 0x62, 0x70]), &[&id]),
        });
    }
    for _ in 0..random.random_range(0..3) {
        let at = random.random_range(0..input.len());
        input[at] = random.random();
    }
    input
}

fn pick<T: Copy>(random: &mut StdRng, all: &[T]) -> T {
    all[random.random_range(0..all.len())]
}
