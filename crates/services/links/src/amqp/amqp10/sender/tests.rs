//! Tests the frames of a message whose body is in a file.

use leveret_amqp10::{
    AnyTarget, Attach, Begin, Flow, Frame, Inbound, InboundOptions, Open, Performative,
    ProtocolHeader, Role, SaslMechanisms, SaslOutcome, Source, Symbols, Target,
};
use leveret_client::ReadBuffer;
use leveret_client::amqp10::{Credentials, Error, LinkOptions, Settings};

use super::*;
use crate::testing::LimitedHost;

const FRAME_BYTES: u32 = 512;

const SETTINGS: Settings<'_> = Settings {
    credentials: Credentials::Anonymous,
    hostname: "h",
    container_id: "c",
    connection_name: "n",
    idle_timeout_ms: None,
    frame_bytes_max: FRAME_BYTES,
    message_bytes_max: 0,
};

/// The start of a data section, up to its length of four bytes.
const DATA: &[u8] = b"\x00\x53\x75\xb0";

/// A footer in which `x-a` is true.
const FOOTER: &[u8] = b"\x00\x53\x78\xc1\x07\x02\xa3\x03x-a\x41";

fn feed(session: &mut Session, write: impl FnOnce(&mut Vec<u8>)) {
    let mut wire = Vec::new();
    write(&mut wire);
    let mut input = ReadBuffer::new(wire.len());
    input.fill(&mut wire.as_slice()).unwrap();
    session.receive(&mut input, &mut BytesMut::new(), |_| Ok::<_, Error>(())).unwrap();
}

/// Returns a session whose link has credit for two messages.
fn sending_session() -> Session {
    let mut session = Session::start(&SETTINGS, &mut BytesMut::new());
    feed(&mut session, |wire| {
        wire.extend(ProtocolHeader::Sasl.bytes());
        SaslMechanisms { mechanisms: Symbols::new(&["ANONYMOUS"]) }.put(wire);
        SaslOutcome { code: SaslOutcome::OK, additional_data: None }.put(wire);
        wire.extend(ProtocolHeader::Amqp.bytes());
        Open { max_frame_size: FRAME_BYTES, ..Open::default() }.put(wire, 0);
        Begin::default().put(wire, 0);
    });
    let options = LinkOptions { name: "l", role: Role::Sender, ..LinkOptions::default() };
    session.attach(&options, &mut BytesMut::new()).unwrap();
    feed(&mut session, |wire| {
        let source = Some(Source::default());
        let target = Some(AnyTarget::Node(Target::default()));
        let role = Role::Receiver;
        Attach { name: "l", role, source, target, ..Attach::default() }.put(wire, 0);
        let window = Flow { next_incoming_id: Some(0), incoming_window: 100, ..Flow::default() };
        Flow { handle: Some(0), link_credit: Some(2), ..window }.put(wire, 0);
    });
    session
}

/// Converts an encoded message to a record whose body is in a file.
fn in_file(encoded: &[u8], host: &LimitedHost) -> Message {
    let decoded = leveret_amqp10::Message::decode(encoded).unwrap();
    let mut inbound = Inbound::default();
    let record = inbound.convert(&decoded, &InboundOptions::default()).unwrap();
    let head: [&[u8]; 3] = [record.encoded_section, &[0, 0], record.properties];
    let bytes = BytesMut::from(head.concat().as_slice());
    let mut file = BodyFile::create(host, record.body.len()).unwrap();
    file.append(record.body).unwrap();
    Message { packed: PackedMessage::new(bytes, head.map(<[u8]>::len)), file: Some(Box::new(file)) }
}

/// Joins the payloads of transfer frames.
fn payload_of(mut frames: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    while let Some((frame, n_bytes)) = Frame::split(frames, FRAME_BYTES).unwrap() {
        payload.extend_from_slice(Performative::decode(frame.body).unwrap().1);
        frames = &frames[n_bytes..];
    }
    assert!(frames.is_empty());
    payload
}

#[test]
fn several_data_sections_leave_a_file_unchanged_and_take_memory_only_on_a_full_disk() {
    let mut encoded = Vec::new();
    for len in [700_u32, 1, 1300] {
        encoded.extend_from_slice(DATA);
        encoded.extend(len.to_be_bytes());
        encoded.extend((0..len).map(|n| ((len + n) % 251) as u8));
    }
    encoded.extend_from_slice(FOOTER);
    let host = LimitedHost::default();
    let message = in_file(&encoded, &host);
    let mut session = sending_session();
    let mut sender = Sender::new(&Node::default());
    let mut send = |is_on_disk: bool| {
        let mut out = BytesMut::new();
        while !sender.send_frame(&message, &mut session, &mut out).unwrap() {
            assert_eq!(sender.prefix.capacity() == 0, is_on_disk);
        }
        assert_eq!(sender.prefix.capacity(), 0);
        payload_of(&out)
    };
    let from_disk = send(true);
    assert!(from_disk.ends_with(&encoded));
    host.fill_disk();
    assert_eq!(send(false), from_disk);
    assert_eq!(sender.n_begun(), 2);
}
