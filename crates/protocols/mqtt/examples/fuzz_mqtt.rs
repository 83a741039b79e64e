//! Fuzzes MQTT connections with random, partly corrupted sessions, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-protocol-mqtt --example fuzz_mqtt -- [SECONDS] [SEED]`.
//! SECONDS defaults to 20. If an invariant is violated, it prints the input and panics.

#![expect(clippy::print_stdout, reason = "the fuzzer prints its results")]
#![expect(clippy::disallowed_methods, reason = "the fuzzer runs for a given wall-clock time")]
#![expect(clippy::expect_used, reason = "the fuzzer reports failures by panicking")]

use std::panic::{catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use leveret_protocol_mqtt::testing::{fuzz_connection, packet, text};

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

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut random, mut n_sessions) = (Instant::now(), Random(seed), 0);
    while start.elapsed() < limit {
        let input = session(&mut random);
        if let Err(panic) = catch_unwind(|| fuzz_connection(&input)) {
            println!("input: \"{}\"", input.escape_ascii());
            resume_unwind(panic);
        }
        n_sessions += 1;
    }
    println!("MQTT: {n_sessions} sessions, seed {seed}");
}

/// Generates a CONNECT, packets in random order, and a few corrupted bytes.
fn session(random: &mut Random) -> Vec<u8> {
    let is_v5 = random.below(2) == 0;
    let v5 = |bytes: &'static [u8]| if is_v5 { bytes } else { &[] };
    let mut input = vec![random.below(256) as u8];
    let header = [if is_v5 { 5 } else { 4 }, random.pick(&[0x04, 0x06, 0x2C, 0x36]), 0, 2];
    let expiry = v5(random.pick(&[&b"\x00"[..], b"\x08\x11\x00\x00\x00\x02\x21\x00\x01"]));
    let will = [v5(b"\x05\x18\x00\x00\x00\x01"), &text("a"), &text("gone")].concat();
    input.extend(packet(0x10, &[&text("MQTT"), &header, expiry, &text("id"), &will]));
    for _ in 0..random.below(PACKETS_MAX) {
        let id = [0, 1 + random.below(3) as u8];
        let (topic, filter) = (text(random.pick(&TOPICS)), text(random.pick(&FILTERS)));
        let properties = v5(random.pick(&PUBLISH_PROPERTIES));
        let options = random.below(3) as u8 | if is_v5 { random.pick(&[0, 0x08, 0x10]) } else { 0 };
        input.extend(match random.below(12) {
            0 | 1 => packet(random.pick(&[0x30, 0x31]), &[&topic, properties, b"x"]),
            2..=5 => {
                packet(random.pick(&[0x32, 0x33, 0x34, 0x3D]), &[&topic, &id, properties, b"x"])
            }
            6..=8 => packet(0x82, &[&id, v5(b"\x02\x0b\x07"), &filter, &[options]]),
            9 => packet(0xA2, &[&id, v5(b"\x00"), &filter]),
            _ => packet(random.pick(&[0x40, 0x50, 0x62, 0x70]), &[&id]),
        });
    }
    for _ in 0..random.below(3) {
        let at = random.below(input.len());
        input[at] = random.below(256) as u8;
    }
    input
}

/// `SplitMix64`.
struct Random(u64);

impl Random {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ mixed >> 31) % n as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}
