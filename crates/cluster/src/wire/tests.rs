//! Frames round-trip, and corrupt input is rejected.

use super::samples::{frames, hello, messages};
use super::*;
use leveret_model::Timestamp;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

fn bytes_of(frame: &Frame) -> Vec<u8> {
    let mut out = Vec::new();
    frame.encode(7, &mut out).unwrap();
    out
}

#[test]
fn frames_round_trip() {
    let all: Vec<_> = frames().iter().flat_map(bytes_of).collect();
    let (mut rest, mut read) = (&all[..], Vec::new());
    while let Some((frame, stream, n)) = Frame::decode(rest, PAYLOAD_BYTES_MAX).unwrap() {
        assert_eq!(stream, 7);
        read.push(frame);
        rest = &rest[n..];
    }
    assert!(rest.is_empty());
    assert_eq!(read, frames());
}

#[test]
fn incomplete_frame_decodes_to_none() {
    for frame in frames() {
        let bytes = bytes_of(&frame);
        for n in 0..bytes.len() {
            assert_eq!(Frame::decode(&bytes[..n], PAYLOAD_BYTES_MAX), Ok(None));
        }
    }
}

#[test]
fn corrupt_byte_is_detected() {
    for frame in frames() {
        let bytes = bytes_of(&frame);
        for at in (0..bytes.len()).filter(|at| !(0..4).contains(at)) {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(Frame::decode(&changed, PAYLOAD_BYTES_MAX).is_err(), "{frame:?} at {at}");
        }
    }
}

#[test]
fn oversized_frame_is_rejected_by_its_header() {
    let bytes = bytes_of(&Frame::Copies(messages()));
    let header = &bytes[..HEADER_BYTES];
    let n = bytes.len() - HEADER_BYTES;
    let refused = Err(WireError::TooLarge { bytes: n, limit: n - 1 });
    assert_eq!(Frame::decode(header, n - 1), refused);
    assert_eq!(Frame::decode(header, n), Ok(None));
    // The handshake limit applies whatever the connection's limit is.
    let mut oversized_hello = bytes_of(&Frame::Hello(hello()));
    oversized_hello[..4].copy_from_slice(&5_000_u32.to_be_bytes());
    let refused = Err(WireError::TooLarge { bytes: 5_000, limit: HANDSHAKE_BYTES_MAX });
    assert_eq!(Frame::decode(&oversized_hello, PAYLOAD_BYTES_MAX), refused);
}

#[test]
fn unknown_version_or_kind_is_rejected() {
    let mut bytes = bytes_of(&Frame::Heard { number: 1 });
    bytes[7] = 9;
    assert_eq!(Frame::decode(&bytes, 100), Err(WireError::Version(9)));
    bytes[4] = 99;
    assert_eq!(Frame::decode(&bytes, 100), Err(WireError::Kind(99)));
}

#[test]
fn handshake_refusals_give_the_reason() {
    let (ours, now) = (hello(), Timestamp(1_000_000));
    assert_eq!(ours.check(&hello(), now), Ok(VERSION));
    let text = |theirs: Hello| ours.check(&theirs, now).unwrap_err().to_string();
    let newer = Hello { oldest: 8, newest: 9, ..hello() };
    assert!(text(newer).starts_with("node 'rabbit@a' speaks versions 8 to 9 of the cluster"));
    let other = Hello { cluster: ClusterId(10), ..hello() };
    assert!(text(other).contains("belongs to cluster 0000000000000000000000000000000a, and"));
    let ahead = Hello { now: Timestamp(1_600_000), ..hello() };
    assert!(text(ahead).contains("600000 ms apart; synchronise them with NTP"));
    let long = Hello { name: "n".repeat(300).into(), ..hello() };
    assert_eq!(ours.check(&long, now), Err(HandshakeRefusal::Name));
}

/// Covers corrupt payloads with a valid checksum, and corrupt headers.
#[test]
fn corrupt_frames_never_panic() {
    let mut random = StdRng::seed_from_u64(1);
    let frames = frames();
    for _ in 0..20_000 {
        let mut bytes = bytes_of(&frames[random.random_range(0..frames.len())]);
        for _ in 0..random.random_range(0..4) {
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
        }
        if random.random_bool(0.9) && bytes.len() > HEADER_BYTES {
            let n = u32::try_from(bytes.len() - HEADER_BYTES).unwrap();
            bytes[..4].copy_from_slice(&n.to_be_bytes());
            let payload = bytes[HEADER_BYTES..].to_vec();
            let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &payload);
            bytes[12..16].copy_from_slice(&crc.to_be_bytes());
        }
        fuzz_frames(&bytes);
    }
}
