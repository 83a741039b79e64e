//! The handshake, bad frames, timers and the update of a secret.

use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::{Event, Protocol as _};
use leveret_frontend::limits::{DRAIN_MS_MAX, DRAIN_SILENCE_MS};
use leveret_frontend::{ConnectionEnd, ConnectionState, Output, Peer};
use leveret_model::auth::{HashAlgorithm, PasswordHash};
use leveret_model::topology::default_commands;

use super::*;
use crate::limits::{LIST_ITEMS_MAX, MAP_ENTRIES_MAX, REQUESTS_PER_TURN};
use crate::testing::handshake;

fn plain(response: &[u8]) -> Fields {
    fields().text("PLAIN").bytes(response)
}

#[track_caller]
fn assert_closes(world: &mut World, client: ConnectionId) {
    world.pass(DRAIN_SILENCE_MS);
    assert!(world.connection(client).is_closed());
}

#[test]
fn handshake_in_single_bytes_offers_the_limits_and_the_address() {
    let mut world = World::default();
    let client = world.accept();
    handshake(4096, 5).concat().iter().for_each(|byte| world.send(client, &[*byte]));
    let frames = world.take_frames(client);
    let ok = || fields().u32(7).u16(1);
    assert_eq!(frames[1].content, ok().texts(&["PLAIN", "AMQPLAIN"]));
    assert_eq!(frames[3], frame(key::TUNE, fields().u32(1 << 20).u32(60)));
    let address = [("advertised_host", "here"), ("advertised_port", "5552")];
    assert_eq!(frames[4].content, ok().map(&address));
    let info = world.connection(client).info();
    assert_eq!((info.state, info.frame_max, info.heartbeat), (ConnectionState::Running, 4096, 5));
    assert_eq!(info.user_provided_name.as_deref(), Some("test"));
    assert_eq!(world.call(client, key::CLOSE, fields().u16(1).text("done")), code(Code::Ok));
    assert!(world.connection(client).is_closed());
}

#[test]
fn refused_login_or_vhost_is_answered_and_closes() {
    for (n_steps, key, request, expected) in [
        (2, key::SASL_AUTHENTICATE, plain(b"\0guest\0wrong"), Code::LoginFailed),
        (2, key::SASL_AUTHENTICATE, plain(b"guest"), Code::SaslError),
        (2, key::SASL_AUTHENTICATE, fields().text("EXTERNAL").bytes(b""), Code::UnknownMechanism),
        (4, key::OPEN, fields().text("absent"), Code::VhostRefused),
    ] {
        let mut world = World::default();
        let client = world.accept();
        world.send(client, &handshake(0, 0)[..n_steps].concat());
        world.take_frames(client);
        assert_eq!(world.call(client, key, request), code(expected));
        assert_eq!(world.node.environment.stream_errors.get(expected as u16), 1);
        assert_closes(&mut world, client);
    }
}

#[test]
fn anonymous_login_needs_its_setting_and_keeps_a_loopback_user_local() {
    let guest = |password: &[u8]| Some(LoginCredentials::new("guest", password));
    for (login, loopback, expected) in [
        (guest(b"guest"), true, Code::Ok),
        (guest(b"guest"), false, Code::LoginFailed),
        (guest(b"wrong"), true, Code::LoginFailed),
        (None, true, Code::UnknownMechanism),
    ] {
        let is_offered = login.is_some();
        let mut world = World { anonymous_login: login, ..World::default() };
        let client = world.accept_from(Peer { loopback, ..Peer::default() });
        world.send(client, &handshake(0, 0)[..2].concat());
        assert_eq!(world.take_frames(client)[1].content.0.ends_with(b"ANONYMOUS"), is_offered);
        let without_data = fields().text("ANONYMOUS").u32(u32::MAX);
        world.send(client, &without_data.request(key::SASL_AUTHENTICATE));
        assert_eq!(world.take_frames(client)[0].content, fields().u32(7).u16(expected as u16));
    }
}

#[test]
fn command_before_the_open_closes_without_effect() {
    let mut world = World::default();
    let client = world.accept();
    world.send(client, &handshake(0, 0)[..4].concat());
    world.take_frames(client);
    world.send(client, &fields().text("early").request(key::CREATE));
    assert_closes(&mut world, client);
    assert_eq!((world.take_frames(client), world.node.contents()), (vec![], vec![]));
}

#[test]
fn silent_client_gets_heartbeats_and_is_closed() {
    let mut world = World::default();
    let (unopened, open) = (world.accept(), world.accept());
    world.send(open, &handshake(0, 4).concat());
    world.pass(10_000);
    assert_eq!(world.connection(unopened).end(), ConnectionEnd::HandshakeTimeout);
    assert_eq!(world.take_frames(open).pop(), Some(frame(key::HEARTBEAT, fields())));
    assert!(!world.connection(open).is_closed());
    world.pass(2000);
    assert_eq!(world.connection(open).end(), ConnectionEnd::HeartbeatTimeout { seconds: 4 });
}

#[test]
fn unknown_or_large_frame_gets_close_before_it_is_read() {
    for (is_open, input, expected) in [
        (true, fields().request(999), Code::UnknownFrame),
        (true, fields().frame(key::CREDIT, 2), Code::UnknownFrame),
        (true, fields().u32((1 << 20) + 1).0, Code::FrameTooLarge),
        (false, fields().u32(8193).0, Code::FrameTooLarge),
    ] {
        let mut world = World::default();
        let client = if is_open { world.connect() } else { world.accept() };
        world.send(client, &input);
        let close = world.take_frames(client).remove(0);
        assert_eq!(close.key, key::CLOSE);
        assert!(close.content.0.starts_with(&fields().u32(1).u16(expected as u16).0));
        // A client that goes on sending does not keep it open.
        for _ in 0..DRAIN_MS_MAX / 50 {
            assert!(!world.connection(client).is_closed());
            world.send(client, b"more");
            world.pass(50);
        }
        assert!(world.connection(client).is_closed());
    }
}

#[test]
fn malformed_frame_or_excessive_list_closes() {
    for input in [
        fields().u32(0).0,
        fields().u16(9).raw(b"short").request(key::DELETE),
        fields().texts(&vec![""; LIST_ITEMS_MAX + 1]).request(key::METADATA),
        fields().text("s").map(&vec![("", ""); MAP_ENTRIES_MAX + 1]).request(key::CREATE),
        fields().u8(0).u32(u32::MAX).frame(key::PUBLISH, 1),
    ] {
        let mut world = World::default();
        let client = with_stream(&mut world, "");
        world.send(client, &input);
        assert_closes(&mut world, client);
        assert_eq!(world.take_frames(client), []);
    }
}

#[test]
fn many_requests_take_several_turns() {
    let mut world = World::default();
    let client = world.connect();
    let input =
        fields().text("all").request(key::PARTITIONS).repeat(REQUESTS_PER_TURN as usize + 1);
    world.clients[0].0.receive(&input, world.node.now, &mut world.node, &mut Output::new());
    world.pass(0);
    assert_eq!(world.take_frames(client).len(), 1);
}

#[test]
fn close_by_the_node_sends_no_frame_so_that_clients_reconnect() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    world.node.post(client, Event::forced_close("shutdown"));
    world.pass(0);
    assert!(world.connection(client).is_closed());
    assert_eq!(world.take_frames(client), []);
}

#[test]
fn new_secret_has_the_permissions_checked_again() {
    let mut world = World::default();
    let client = with_stream(&mut world, "");
    let secret = plain(b"\0guest\0guest");
    assert_eq!(world.call(client, key::SASL_AUTHENTICATE, secret.clone()), code(Code::Ok));
    world.node.permit(".*", "", ".*");

    world.send(client, &secret.request(key::SASL_AUTHENTICATE));
    assert_eq!(world.take_frames(client)[1..], [metadata_update("s")]);
    assert_eq!(world.declare(client, 0, ""), code(Code::AccessRefused));
}

#[test]
fn new_secret_of_another_user_or_mechanism_or_a_wrong_one_closes() {
    for (request, expected) in [
        (plain(b"\0guest\0wrong"), Code::LoginFailed),
        (plain(b"\0other\0secret"), Code::UserChanged),
        (fields().text("AMQPLAIN").bytes(b""), Code::MechanismChanged),
    ] {
        let mut world = World::default();
        let password = PasswordHash::new(HashAlgorithm::Sha256, b"secret", [1; 4]);
        for command in default_commands(&"/".into(), &"other".into(), password, Vec::new()) {
            world.node.apply(&command).unwrap();
        }
        let client = world.connect();
        assert_eq!(world.call(client, key::SASL_AUTHENTICATE, request), code(expected));
        assert_closes(&mut world, client);
        assert_eq!(&*world.connection(client).info().user, "guest");
    }
}
