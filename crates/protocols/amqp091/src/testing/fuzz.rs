//! The fuzzing entry point: feeds arbitrary bytes to a connection, before or after the handshake.

use leveret_codec::{DecodeError, Splitter, decode_method};

use super::World;

/// Feeds `data` to a connection. The first byte selects whether the handshake is completed first,
/// and how the rest is split into reads.
///
/// # Panics
/// An invariant is violated: the output does not parse, or the connection consumes more bytes than
/// it was given.
pub fn fuzz_connection(data: &[u8]) {
    let [choice, input @ ..] = data else { return };
    let mut world = World::default();
    let id = world.connect();
    if choice & 1 != 0 {
        for part in super::login("/") {
            world.send(id, &part);
        }
    }
    let piece = usize::from(choice >> 1) + 1;
    for part in input.chunks(piece) {
        world.send(id, part);
        if choice & 2 != 0 {
            world.pass(100);
        }
    }
    world.pass(40_000);
    if let Some(client) = world.client(id) {
        check_output(&client.received);
    }
    world.drop_socket(id);
}

/// Asserts that the output consists of complete frames and that every method decodes.
pub(super) fn check_output(bytes: &[u8]) {
    let mut rest = bytes.strip_prefix(&leveret_codec::REFUSAL).unwrap_or(bytes);
    let splitter = Splitter::new(0);
    while let Ok(Some((frame, len))) = splitter.split(rest) {
        if frame.kind == leveret_codec::FrameKind::METHOD {
            let decoded = decode_method(frame.payload);
            // Routing keys may be any bytes, and are echoed in deliver, get-ok and return.
            let is_valid = decoded.is_ok() || decoded == Err(DecodeError::BadShortString);
            assert!(is_valid, "{decoded:?} of {:?}", frame.payload);
        }
        rest = rest.get(len..).unwrap_or_default();
    }
    assert!(rest.is_empty(), "{} trailing output bytes are not a frame", rest.len());
}
