//! Tests a session against frames that stand for a broker.

use leveret_amqp10::{
    AnyTarget, ProtocolHeader, SaslMechanisms, SaslOutcome, Source, Symbols, Target,
};

use super::*;

const SETTINGS: Settings<'_> = Settings {
    credentials: Credentials::Plain("me", "secret"),
    hostname: "vhost:a",
    container_id: "c",
    connection_name: "n",
    idle_timeout_ms: Some(1000),
    frame_bytes_max: 1024,
    message_bytes_max: 2000,
};

/// The id of the broker's first delivery, which lets the ids wrap.
const FIRST_ID: u32 = u32::MAX;

struct Peer {
    session: Session,
    input: ReadBuffer,
    out: BytesMut,
}

impl Peer {
    fn new() -> Self {
        let mut out = BytesMut::new();
        Self { session: Session::start(&SETTINGS, &mut out), input: ReadBuffer::new(8), out }
    }

    /// Returns a session with one link, whose peer accepts two frames of 512 bytes.
    fn with_link(role: Role) -> Self {
        let mut peer = Self::new();
        let opened = peer.feed(|wire| {
            greet(wire, "PLAIN", SaslOutcome::OK);
            wire.extend(ProtocolHeader::Amqp.bytes());
            Open { max_frame_size: 512, idle_time_out: Some(900), ..Open::default() }.put(wire, 0);
            Begin { incoming_window: 2, ..Begin::default() }.put(wire, 0);
        });
        assert!(opened.is_ok() && peer.session.is_open());
        let options = LinkOptions { name: "l", role, ..LinkOptions::default() };
        assert_eq!(peer.session.attach(&options, &mut peer.out), Ok(0));
        let answer = Attach {
            name: "l",
            handle: 7,
            role: if role == Role::Sender { Role::Receiver } else { Role::Sender },
            source: Some(Source::default()),
            target: Some(AnyTarget::Node(Target::default())),
            ..Attach::default()
        };
        assert_eq!(peer.feed(|wire| answer.put(wire, 0)).unwrap(), ["Attached(0)"]);
        peer.out.clear();
        peer
    }

    /// Passes the bytes of `write` to the session one at a time, and describes the events.
    fn feed(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Result<Vec<String>, Error> {
        let (mut wire, mut events) = (Vec::new(), Vec::new());
        write(&mut wire);
        for mut byte in wire.chunks(1) {
            self.input.fill(&mut byte).unwrap();
            self.session.receive(&mut self.input, &mut self.out, |event| {
                events.push(match event {
                    Event::Message { tag, payload, .. } => format!("{tag}: {}", payload.len()),
                    Event::Outcome { sequences, state } => format!("{sequences:?} {state:?}"),
                    Event::Attached(_) => format!("{event:?}"),
                });
                Ok::<_, Error>(())
            })?;
        }
        Ok(events)
    }

    fn grant(&mut self, n_frames_seen: u32, incoming_window: u32, credit: u32) {
        let (next_incoming_id, link_credit) = (Some(n_frames_seen), Some(credit));
        let flow = Flow { next_incoming_id, incoming_window, link_credit, ..Flow::default() };
        self.feed(|wire| Flow { handle: Some(7), ..flow }.put(wire, 0)).unwrap();
    }

    fn first_sent(&self) -> Performative<'_> {
        Performative::decode(Frame::split(&self.out, 512).unwrap().unwrap().0.body).unwrap().0
    }
}

fn greet(wire: &mut Vec<u8>, mechanism: &str, code: u8) {
    wire.extend(ProtocolHeader::Sasl.bytes());
    SaslMechanisms { mechanisms: Symbols::new(&[mechanism]) }.put(wire);
    SaslOutcome { code, additional_data: None }.put(wire);
}

fn deliver(wire: &mut Vec<u8>, number: u32, n_bytes: usize) {
    let delivery = Delivery { handle: 7, id: FIRST_ID.wrapping_add(number), ..Delivery::default() };
    delivery.put_frames(wire, &[&vec![0; n_bytes]], 512);
}

#[test]
fn failed_login_names_its_cause_and_no_password() {
    let error = |write: &dyn Fn(&mut Vec<u8>)| Peer::new().feed(write).unwrap_err();
    assert_eq!(error(&|wire| wire.extend(b"AMQP\0\0\x09\x01")), Error::WrongProtocol);
    assert_eq!(error(&|wire| greet(wire, "PLAIN", 1)), Error::Refused(1));
    assert!(
        error(&|wire| greet(wire, "GSSAPI", 0)).to_string().contains("'GSSAPI', but not PLAIN")
    );
    assert!(!format!("{:?}", Peer::new().session).contains("secret"));
}

#[test]
fn sender_waits_for_credit_and_stops_inside_a_message_for_the_window() {
    let mut peer = Peer::with_link(Role::Sender);
    assert!(!peer.session.can_send(0));
    peer.grant(0, 2, 1);
    let message: &[&[u8]] = &[&[0; 1200]];
    assert!(!peer.session.send_frame(0, message, &mut peer.out));
    assert!(!peer.session.send_frame(0, message, &mut peer.out));
    // This flow was sent before the broker saw those frames.
    peer.grant(0, 2, 1);
    assert!(!peer.session.can_send(0));
    peer.grant(2, 2, 1);
    assert!(peer.session.send_frame(0, message, &mut peer.out));
    assert!(peer.session.has_window() && !peer.session.can_send(0));
}

#[test]
fn only_an_accepted_outcome_of_a_sent_message_counts_as_accepted() {
    let mut peer = Peer::with_link(Role::Sender);
    peer.grant(0, 9, 9);
    (0..3).for_each(|_| assert!(peer.session.send_frame(0, &[b"m"], &mut peer.out)));
    let accepted = Some(DeliveryState::Accepted);
    let events = peer.feed(|wire| {
        for (first, last, settled, state) in [
            (0, None, false, None),
            (0, None, true, None),
            (1, Some(50), true, accepted),
            (3, None, true, accepted),
        ] {
            let role = Role::Receiver;
            Disposition { role, first, last, settled, state, batchable: false }.put(wire, 0);
        }
    });
    assert_eq!(events.unwrap(), ["1..2 Released", "2..4 Accepted"]);
}

#[test]
fn receiver_joins_frames_skips_aborted_messages_and_settles_across_the_wrap() {
    let mut peer = Peer::with_link(Role::Receiver);
    let events = peer.feed(|wire| {
        deliver(wire, 0, 1500);
        let start = Transfer { handle: 7, delivery_id: Some(0), more: true, ..Transfer::default() };
        start.put(wire, 0, b"part");
        Transfer { aborted: true, ..start }.put(wire, 0, b"");
        deliver(wire, 2, 3);
    });
    assert_eq!(events.unwrap(), ["1: 1500", "3: 3"]);
    peer.session.settle(1..4, DeliveryState::Accepted, &mut peer.out);
    let Performative::Disposition(sent) = peer.first_sent() else { panic!() };
    assert_eq!((sent.first, sent.last), (FIRST_ID, Some(1)));
    assert_eq!(peer.feed(|wire| deliver(wire, 3, 2001)), Err(Error::MessageTooLarge(2000)));
}

#[test]
fn oversized_frame_fails_by_its_header() {
    let error = Peer::with_link(Role::Receiver).feed(|wire| wire.extend([0, 0, 4, 1, 2, 0, 0, 0]));
    assert!(matches!(error, Err(Error::Malformed(_))));
}

#[test]
fn detach_is_an_error_after_which_the_session_closes_in_order() {
    let mut peer = Peer::with_link(Role::Sender);
    let error = Some(leveret_amqp10::Error::new("amqp:not-found", "gone"));
    let detached = peer.feed(|wire| Detach { handle: 7, closed: true, error }.put(wire, 0));
    let text = detached.unwrap_err().to_string();
    assert_eq!(text, "the broker closed the link: amqp:not-found: gone");
    peer.out.clear();
    peer.session.close(&mut peer.out);
    assert!(matches!(peer.first_sent(), Performative::End(_)));
    peer.feed(|wire| End::default().put(wire, 0)).unwrap();
    peer.feed(|wire| Close::default().put(wire, 0)).unwrap();
    assert!(peer.session.is_closed());
}

#[test]
fn heartbeats_are_sent_and_silence_fails() {
    let Peer { mut session, mut out, .. } = Peer::with_link(Role::Sender);
    assert_eq!(session.tick_interval_ms(), Some(150));
    assert_eq!((session.tick(299, true, &mut out), out.len()), (Ok(()), 0));
    assert_eq!((session.tick(1999, false, &mut out), out.len()), (Ok(()), 8));
    assert_eq!(session.tick(1, false, &mut out), Err(Error::Silent(2000)));
}
