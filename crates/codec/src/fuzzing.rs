//! Fuzz targets: each accepts arbitrary bytes and panics if an invariant is violated.
//!
//! A target checks a decoder against itself (any split of a stream, round trips) and against
//! amq-protocol's parser on input that both must accept.

mod method;
mod properties;
mod table;

use bytes::BytesMut;

use crate::{
    DecodeError, Frame, FrameKind, ProtocolHeader, Splitter, decode_content_header, put_ack,
};

pub use properties::fuzz_properties;
pub use table::fuzz_table;

/// The frame_max values to test; the first input byte selects one.
const FRAME_MAXES: [u32; 4] = [0, 64, 4096, 131_072];

/// Fuzzes a frame stream. The first byte selects frame_max and the second seeds the read sizes.
pub fn fuzz_stream(data: &[u8]) {
    let [limit, cut, stream @ ..] = data else { return };
    protocol_header(stream);
    let frame_max = FRAME_MAXES[usize::from(*limit) % FRAME_MAXES.len()];
    let splitter = Splitter::new(frame_max);
    let whole = read_whole(splitter, stream);
    assert_eq!(whole, read_in_pieces(splitter, stream, *cut), "frames depend on the read sizes");
    for (kind, channel, payload) in &whole.0 {
        frame(&Frame { kind: *kind, channel: *channel, payload });
    }
}

/// The frames read, and the error that ended the stream, if any.
type Outcome = (Vec<(FrameKind, u16, Vec<u8>)>, Option<DecodeError>);

fn read_whole(splitter: Splitter, stream: &[u8]) -> Outcome {
    let mut rest = stream;
    let mut frames = Vec::new();
    loop {
        match splitter.split(rest) {
            Ok(Some((frame, used))) => {
                assert_eq!(used, frame.payload.len() + crate::FRAME_OVERHEAD);
                frames.push((frame.kind, frame.channel, frame.payload.to_vec()));
                rest = &rest[used..];
            }
            Ok(None) => return (frames, None),
            Err(error) => return (frames, Some(error)),
        }
    }
}

/// Reads as a connection does: appends bytes to a buffer and removes complete frames from it.
fn read_in_pieces(splitter: Splitter, stream: &[u8], cut: u8) -> Outcome {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    let mut size = usize::from(cut);
    let mut rest = stream;
    while !rest.is_empty() {
        size = (size * 31 + 7) % 97;
        let (piece, after) = rest.split_at((size + 1).min(rest.len()));
        rest = after;
        buffer.extend_from_slice(piece);
        loop {
            match splitter.split(&buffer) {
                Ok(Some((frame, used))) => {
                    frames.push((frame.kind, frame.channel, frame.payload.to_vec()));
                    drop(buffer.split_to(used));
                }
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

/// Checks that more input never changes a result, and that a supported header takes eight bytes.
fn protocol_header(stream: &[u8]) {
    let mut result = None;
    for len in 0..=stream.len().min(ProtocolHeader::LEN + 1) {
        let next = ProtocolHeader::recognise(&stream[..len]);
        assert!(result.is_none() || result == next, "more input changed the result");
        assert!(next != Some(ProtocolHeader::Supported) || len >= ProtocolHeader::LEN);
        result = next;
    }
}

fn frame(frame: &Frame<'_>) {
    match frame.kind {
        FrameKind::METHOD => method::check(frame.payload),
        FrameKind::HEADER => header(frame.payload),
        _ => {}
    }
}

fn header(payload: &[u8]) {
    let Ok(header) = decode_content_header(payload) else {
        assert!(payload.len() < 14);
        return;
    };
    fuzz_properties(header.properties);
    if let Ok(([], oracle)) = amq_protocol::frame::parsing::parse_content_header(payload)
        && header.properties.len() >= 2
    {
        assert_eq!((oracle.class_id, oracle.body_size), (header.class_id, header.body_size));
    }
}

/// Returns the payload of the only frame in `out`.
fn only_payload(out: &BytesMut) -> &[u8] {
    match Splitter::new(0).split(out) {
        Ok(Some((frame, used))) if used == out.len() => frame.payload,
        other => panic!("not one frame: {other:?}"),
    }
}

/// Returns the bytes that an encoder appends to a non-empty buffer.
fn encoded(put: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut out = BytesMut::new();
    put_ack(&mut out, 1, 1, false);
    let before = out.len();
    put(&mut out);
    out.split_off(before)
}
