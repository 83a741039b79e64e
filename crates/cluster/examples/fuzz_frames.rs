//! Fuzzes the peer protocol decoder with corrupted frames, on a stable toolchain.
//!
//! Run `cargo run --release -p leveret-cluster --example fuzz_frames -- [SECONDS] [SEED]`. SECONDS
//! defaults to 20. The example panics if a decoded frame does not survive a round trip.

#![expect(clippy::print_stdout, reason = "the counts are the output")]
#![expect(clippy::disallowed_methods, reason = "the run is limited by wall-clock time")]
#![expect(clippy::expect_used, reason = "failures are reported by panicking")]

use std::time::{Duration, Instant};

use leveret_cluster::wire::{Frame, HEADER_BYTES, fuzz_frames, samples};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Inputs between two reads of the clock.
const BATCH: u64 = 1_000;

fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| match arguments.next() {
        Some(text) => text.parse().expect("SECONDS and SEED are numbers"),
        None => default,
    };
    let (limit, seed) = (Duration::from_secs(number(20)), number(1));
    let (start, mut n) = (Instant::now(), 0);
    let mut random = StdRng::seed_from_u64(seed);
    let frames: Vec<Vec<u8>> = samples::frames().iter().map(bytes_of).collect();
    while start.elapsed() < limit {
        for _ in 0..BATCH {
            let input = corrupt_frames(&frames, &mut random);
            let guard = PrintOnPanic(&input);
            fuzz_frames(&input);
            drop(guard);
        }
        n += BATCH;
    }
    println!("frames: {n} inputs, seed {seed}");
}

/// Prints the input when it is dropped during a panic.
struct PrintOnPanic<'a>(&'a [u8]);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("input: \"{}\"", self.0.escape_ascii());
        }
    }
}

/// Returns one or two frames with some bytes changed, cut or inserted. Length and checksum are
/// usually recomputed, so that the input reaches the payload decoder.
fn corrupt_frames(frames: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let mut bytes = frames[random.random_range(0..frames.len())].clone();
    for _ in 0..random.random_range(0..5) {
        let at = random.random_range(0..bytes.len());
        match random.random_range(0..8) {
            0 => bytes.truncate(at.max(1)),
            1 => bytes.insert(at, random.random()),
            _ => bytes[at] = random.random(),
        }
    }
    if random.random_bool(0.9) && bytes.len() > HEADER_BYTES {
        let n = u32::try_from(bytes.len() - HEADER_BYTES).expect("sample frames are small");
        bytes[..4].copy_from_slice(&n.to_be_bytes());
        let (header, payload) = bytes.split_at(HEADER_BYTES);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER_BYTES - 4]), payload);
        bytes[HEADER_BYTES - 4..HEADER_BYTES].copy_from_slice(&crc.to_be_bytes());
    }
    if random.random_bool(0.2) {
        bytes.extend(&frames[random.random_range(0..frames.len())]);
    }
    bytes
}

fn bytes_of(frame: &Frame) -> Vec<u8> {
    let mut out = Vec::new();
    frame.encode(7, &mut out).expect("sample frames are small");
    out
}
