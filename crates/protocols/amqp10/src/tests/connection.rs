//! Tests of the handshake, the timers, sessions and the close.

use leveret_amqp10::{
    Begin, Close, Detach, End, Error, Performative, ProtocolHeader, SaslInit, SaslResponse,
};
use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::{Event, Protocol as _};
use leveret_frontend::{ConnectionEnd, ConnectionSettings, Mechanism, Peer};
use leveret_settings::amqp10::Amqp10;

use super::*;
use crate::limits::{ATTACH_BYTES_MAX, CLOSE_WAIT_MS, INITIAL_FRAME_MAX};
use crate::testing::{ID, login};

fn last_line(mut world: World, mechanism: &str, response: &[u8]) -> String {
    world.send(login(mechanism, response, &Open::default()));
    world.lines().pop().unwrap()
}

#[test]
fn each_mechanism_logs_in_only_under_its_conditions() {
    let guest = Some(LoginCredentials::new("guest", b"guest"));
    let settings =
        Settings { anonymous_login: guest, offers_external: true, ..Settings::default() };
    let mechanisms = vec![Mechanism::Plain, Mechanism::AmqPlain, Mechanism::External];
    let world = |loopback, certificate: Option<&str>| {
        let peer =
            Peer { loopback, certificate_name: certificate.map(Into::into), ..Peer::default() };
        let config = ConnectionSettings { mechanisms: mechanisms.clone(), ..Default::default() };
        World::new(settings.clone(), config, peer)
    };
    let table = b"\x05LOGINS\0\0\0\x05guest\x08PASSWORDS\0\0\0\x05guest";
    assert_eq!(last_line(world(true, None), "AMQPLAIN", table), "open");
    assert_eq!(last_line(world(true, None), "ANONYMOUS", b""), "open");
    assert_eq!(last_line(world(true, Some("guest")), "EXTERNAL", b""), "open");
    assert_eq!(last_line(world(true, None), "EXTERNAL", b""), "outcome 1");
    assert_eq!(last_line(world(false, None), "ANONYMOUS", b""), "outcome 1");
    assert_eq!(last_line(world(true, None), "PLAIN", b"\0guest\0wrong"), "outcome 1");
    assert_eq!(last_line(world(true, None), "PLAIN", b"other\0guest\0guest"), "outcome 1");
    assert_eq!(last_line(World::local(Settings::default()), "ANONYMOUS", b""), "outcome 1");
}

#[test]
fn missing_initial_response_is_asked_for() {
    let (mut world, mut bytes) =
        (World::local(Settings::default()), ProtocolHeader::Sasl.bytes().to_vec());
    SaslInit { mechanism: "PLAIN", ..SaslInit::default() }.put(&mut bytes);
    SaslResponse { response: b"\0guest\0guest" }.put(&mut bytes);
    world.send(bytes);
    assert_eq!(world.lines(), ["PLAIN AMQPLAIN", "challenge", "outcome 0"]);
}

#[test]
fn large_frame_or_silence_ends_the_handshake() {
    let mut world = World::local(Settings::default());
    world.send(ProtocolHeader::Sasl.bytes());
    world.send([(INITIAL_FRAME_MAX + 1).to_be_bytes(), [2, 1, 0, 0]].concat());
    assert!(world.connection.is_closed());
    let mut world = World::local(Settings::default());
    world.pass(ConnectionSettings::default().handshake_timeout_ms);
    assert_eq!(world.connection.end(), ConnectionEnd::HandshakeTimeout);
}

#[test]
fn unusable_open_is_refused() {
    for (open, last) in [
        (Open { idle_time_out: Some(999), ..Open::default() }, "close amqp:not-allowed"),
        (Open { max_frame_size: 511, ..Open::default() }, "close amqp:invalid-field"),
        (Open { hostname: Some("vhost:none"), ..Open::default() }, "outcome 0"),
    ] {
        let mut world = World::local(Settings::default());
        world.send(login("PLAIN", b"\0guest\0guest", &open));
        assert!(!world.connection.is_closed());
        world.pass(CLOSE_WAIT_MS);
        assert!(world.connection.is_closed());
        assert_eq!(world.lines().last().unwrap(), last);
    }
}

#[test]
fn idle_timeouts_apply_in_both_directions() {
    let mut world = World::local(Settings::default());
    world.open(&Open { idle_time_out: Some(10_000), ..Open::default() });
    world.pass(59_000);
    assert_eq!(world.lines(), ["empty"; 11]);
    world.pass(1000);
    assert_eq!(world.lines(), ["close amqp:resource-limit-exceeded"]);
    assert_eq!(world.connection.end(), ConnectionEnd::HeartbeatTimeout { seconds: 60 });
}

#[test]
fn session_or_link_beyond_its_limit_closes_the_connection() {
    let limited = || {
        let section =
            Amqp10 { session_max_per_connection: 2, link_max_per_session: 2, ..Amqp10::default() }
                .into();
        let mut world = World::local(Settings { section, ..Settings::default() });
        world.open(&Open::default());
        world
    };
    let (mut world, mut bytes) = (limited(), Vec::new());
    (1..=2).for_each(|channel| Begin::default().put(&mut bytes, channel));
    world.send(bytes);
    assert_eq!(world.lines(), ["begin", "close amqp:connection:framing-error"]);
    let mut world = limited();
    world.attach(&sender(1, None));
    world.put(sender(2, None));
    assert_eq!(world.lines(), ["close amqp:connection:framing-error"]);
}

#[test]
fn session_error_leaves_the_connection_open() {
    let mut world = with_queue("classic", &[]);
    world.put(sender(TO_QUEUE, None));
    world.put(credit(7, 1));
    world.put(End::default());
    world.put(Begin::default());
    world.put(credit(7, 1));
    assert_eq!(
        world.lines(),
        ["end amqp:session:handle-in-use", "begin", "end amqp:session:unattached-handle"]
    );
}

#[test]
fn oversized_attach_is_refused() {
    let (mut world, name) = (opened(), "n".repeat(ATTACH_BYTES_MAX));
    world.put(Attach { name: &name, ..sender(0, None) });
    world.put(Detach::default());
    assert_eq!(world.lines(), ["refusal", "detach amqp:resource-limit-exceeded"]);
}

#[test]
fn late_answers_hold_back_only_their_link() {
    let mut world = with_queue("classic", &[]);
    world.node.defer = true;
    world.put(receiver(1, "/queues/q"));
    world.put(credit(1, 1));
    world.publish(["a"]);
    assert_eq!(world.lines(), ["0..=0 accepted"]);
    world.node.answer_calls(1);
    world.send([]);
    assert_eq!(world.lines(), ["attach", "a"]);
}

#[test]
fn closing_connection_keeps_no_incomplete_frame_and_still_finds_the_close() {
    let mut world = with_queue("quorum", &[]);
    let mut frame = Vec::new();
    Performative::from(receiver(1, &"q".repeat(9000))).put(&mut frame, 0);
    world.send(&frame[..3000]);
    assert_eq!(world.n_unread(), 3000);
    world.node.post(ID, Event::forced_close("stop"));
    for part in [&[], &frame[3000..6000], &frame[6000..]] {
        world.send(part);
        assert_eq!(world.n_unread(), 0);
    }
    let mut close = Vec::new();
    Performative::from(Close::default()).put(&mut close, 0);
    for byte in close {
        assert!(!world.connection.is_closed());
        world.send([byte]);
    }
    assert!(world.connection.is_closed());
}

#[test]
fn large_close_in_pieces_ends_the_wait_with_its_last_byte() {
    let mut world = with_queue("quorum", &[]);
    world.node.post(ID, Event::forced_close("stop"));
    let text = "x".repeat(5000);
    let error = Error::new("amqp:internal-error", &text);
    let mut close = Vec::new();
    Performative::from(Close { error: Some(error) }).put(&mut close, 0);
    for part in close.chunks(2500) {
        assert!(!world.connection.is_closed());
        world.send(part);
        assert_eq!(world.n_unread(), 0);
    }
    assert!(world.connection.is_closed());
}

#[test]
fn closing_connection_waits_for_a_whole_frame_header() {
    let mut world = with_queue("quorum", &[]);
    world.node.post(ID, Event::forced_close("stop"));
    for n_unread in [1, 2, 3, 4, 5, 6, 7, 0] {
        world.send([0]);
        assert_eq!((world.n_unread(), world.connection.is_closed()), (n_unread, false));
    }
}

#[test]
fn close_by_either_side_requeues_and_is_answered() {
    for is_forced in [false, true] {
        let mut world = with_queue("quorum", &[]);
        world.publish(["a"]);
        world.put(receiver(1, "/queues/q"));
        world.put(credit(1, 5));
        let [session] = &world.connection.sessions()[..] else { panic!("not one session") };
        assert_eq!((session.n_unsettled, session.outgoing[0].link.credit), (1, 4));
        assert_eq!(&*world.connection.channel_infos()[0].consumers[0].tag, "1");
        if is_forced {
            world.node.post(ID, Event::forced_close("stop"));
            world.send([]);
        }
        world.put(Close::default());
        let expected = if is_forced { "close amqp:connection:forced" } else { "close" };
        assert_eq!(world.lines().last().unwrap(), expected);
        assert!(world.connection.is_closed());
        assert_eq!(world.counts(), (1, 0));
    }
}
