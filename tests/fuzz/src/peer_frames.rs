//! Fuzzes the peer protocol decoder with corrupted frames. A decoded frame must survive a round
//! trip.

use leveret_cluster::wire::{Frame, HEADER_BYTES, fuzz_frames, samples};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::run::Run;

pub(crate) fn fuzz(run: &Run) {
    let frames: Vec<Vec<u8>> = samples::frames().iter().map(bytes_of).collect();
    run.fuzz(|random| corrupt_frames(&frames, random), fuzz_frames);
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
