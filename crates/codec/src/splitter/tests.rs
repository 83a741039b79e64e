//! Tests size limits, the end octet and partial frames.

use super::*;

fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend(channel.to_be_bytes());
    bytes.extend((payload.len() as u32).to_be_bytes());
    bytes.extend(payload);
    bytes.push(FRAME_END);
    bytes
}

#[test]
fn partial_frame_needs_more_bytes() {
    let bytes = frame(3, 7, b"hello");
    let splitter = Splitter::new(4096);
    for len in 0..bytes.len() {
        assert_eq!(splitter.split(&bytes[..len]), Ok(None));
    }
    let (found, used) = splitter.split(&bytes).unwrap().unwrap();
    assert_eq!(found, Frame { kind: FrameKind::BODY, channel: 7, payload: b"hello" });
    assert_eq!(used, bytes.len());
}

#[test]
fn bytes_after_a_frame_are_not_consumed() {
    let mut bytes = frame(8, 0, b"");
    bytes.extend(b"\x01");
    let (found, used) = Splitter::new(4096).split(&bytes).unwrap().unwrap();
    assert_eq!((found.kind, found.payload, used), (FrameKind::HEARTBEAT, &b""[..], 8));
}

// rabbitmq: a payload of frame_max bytes is accepted, one more byte is not
#[test]
fn oversized_frame_is_rejected_from_its_header() {
    let splitter = Splitter::new(8192);
    let head = |size: u32| [&[3, 0, 1][..], &size.to_be_bytes()].concat();
    assert_eq!(splitter.split(&head(8192)), Ok(None));
    let refused = DecodeError::FrameTooLarge { size: 8193, max: 8184 };
    assert_eq!(splitter.split(&head(8193)), Err(refused));
}

#[test]
fn unlimited_frame_max_still_applies_cap() {
    let splitter = Splitter::new(0);
    let head = |size: u32| [&[3, 0, 1][..], &size.to_be_bytes()].concat();
    assert_eq!(splitter.split(&head(FRAME_PAYLOAD_CAP)), Ok(None));
    let size = FRAME_PAYLOAD_CAP + 1;
    let refused = DecodeError::FrameTooLarge { size, max: FRAME_PAYLOAD_CAP };
    assert_eq!(splitter.split(&head(size)), Err(refused));
    assert_eq!(Splitter::new(u32::MAX).split(&head(size)), Err(refused));
}

#[test]
fn new_frame_max_applies_to_next_frame() {
    let mut splitter = Splitter::new(131_072);
    splitter.set_frame_max(4096);
    assert_eq!(splitter.frame_max(), 4096);
    let large = frame(3, 1, &[0; 5000]);
    let refused = DecodeError::FrameTooLarge { size: 5000, max: 4088 };
    assert_eq!(splitter.split(&large), Err(refused));
}

#[test]
fn wrong_end_octet_is_rejected() {
    let mut bytes = frame(8, 0, b"");
    bytes[7] = 0xCF;
    assert_eq!(Splitter::new(4096).split(&bytes), Err(DecodeError::BadFrameEnd(0xCF)));
}
