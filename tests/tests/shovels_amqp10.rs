//! Tests shovels to and from AMQP 1.0, between two brokers.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::Write as _;
use std::net::TcpStream;

use bytes::BytesMut;
use leveret_amqp10::{
    DeliveryState, Head, MapBuf, Message, Properties, Role, Value as Typed, put_data, put_value,
};
use leveret_client::ReadBuffer;
use leveret_client::amqp10::{Credentials, Error, Event, LinkOptions, Session, Settings};
use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{
    AMQPValue, Broker, Client, FieldTable, Folder, Management, Options, Outgoing, TIMEOUT,
    arguments, eventually, queue, text,
};
use serde_json::{Value, json};

use crate::shovels::{
    SHOVEL, connect, connect_plainly, define, expect, publish, wait_for_status, wait_until_deleted,
};

fn uri(broker: &Broker) -> String {
    format!("amqp://guest:guest@{}?max_frame_size=4096", broker.amqp())
}

fn source(broker: &Broker) -> Value {
    json!({
        "src-protocol": "amqp10", "src-uri": uri(broker), "src-address": "/queues/from",
        "src-queue": null,
    })
}

fn destination(broker: &Broker) -> Value {
    json!({
        "dest-protocol": "amqp10", "dest-uri": uri(broker), "dest-address": "/queues/to",
        "dest-queue": null,
    })
}

fn merged<const N: usize>(parts: [Value; N]) -> Value {
    parts.iter().flat_map(|part| part.as_object().unwrap().clone()).collect()
}

/// An AMQP 1.0 client with one link.
struct Peer {
    socket: TcpStream,
    input: ReadBuffer,
    out: BytesMut,
    session: Session,
}

impl Peer {
    fn attach(broker: &Broker, role: Role, address: &str) -> Self {
        let settings = Settings {
            credentials: Credentials::Plain("guest", "guest"),
            hostname: "localhost",
            container_id: "test",
            connection_name: "test",
            idle_timeout_ms: None,
            frame_bytes_max: 1 << 16,
            message_bytes_max: 1 << 24,
        };
        let (socket, mut out) = (TcpStream::connect(broker.amqp()).unwrap(), BytesMut::new());
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let session = Session::start(&settings, &mut out);
        let mut peer = Self { socket, input: ReadBuffer::new(1 << 16), out, session };
        while !peer.session.is_open() {
            peer.exchange(|_| None::<()>);
        }
        let options = LinkOptions { name: "link", role, address, ..LinkOptions::default() };
        peer.session.attach(&options, &mut peer.out).unwrap();
        while peer.exchange(|event| (event == Event::Attached(0)).then_some(())).is_none() {}
        peer
    }

    fn exchange<T>(&mut self, find: impl Fn(Event<'_>) -> Option<T>) -> Option<T> {
        self.socket.write_all(&self.out.split()).unwrap();
        assert!(self.input.fill(&mut self.socket).unwrap() > 0, "the broker closed the socket");
        let mut found = None;
        let received = self.session.receive(&mut self.input, &mut self.out, |event| {
            found = found.take().or_else(|| find(event));
            Ok::<_, Error>(())
        });
        received.unwrap();
        found
    }

    fn send(broker: &Broker, message: &[u8]) {
        let mut peer = Self::attach(broker, Role::Sender, "/queues/from");
        while !(peer.session.can_send(0) && peer.session.send_frame(0, &[message], &mut peer.out)) {
            if !peer.session.can_send(0) {
                peer.exchange(|_| None::<()>);
            }
        }
        let accepted = Event::Outcome { sequences: 1..2, state: DeliveryState::Accepted };
        while peer.exchange(|event| (event == accepted).then_some(())).is_none() {}
    }

    fn receive(broker: &Broker) -> Vec<u8> {
        let mut peer = Self::attach(broker, Role::Receiver, "/queues/to");
        peer.session.set_credit(0, 1, &mut peer.out);
        let message = loop {
            if let Some(message) = peer.exchange(|event| match event {
                Event::Message { payload, .. } => Some(payload.to_vec()),
                _ => None,
            }) {
                break message;
            }
        };
        peer.session.settle(1..2, DeliveryState::Accepted, &mut peer.out);
        peer.session.close(&mut peer.out);
        while !peer.session.is_closed() {
            peer.exchange(|_| None::<()>);
        }
        message
    }
}

/// Returns bare messages that AMQP 0-9-1 cannot express.
fn bare_messages() -> [Vec<u8>; 2] {
    let map = MapBuf::new(|map| map.string_entry("letter", Typed::Char('é')));
    let (message_id, subject) = (Typed::ULong(7), Some("kept"));
    let properties = Properties { message_id, subject, ..Properties::default() };
    let mut data = Vec::new();
    Head { properties, application_properties: map.view(), ..Head::default() }.encode(&mut data);
    let mut value = data.clone();
    put_data(&mut data, &vec![1; 300_000]);
    put_data(&mut data, b"second section");
    put_value(&mut value, |out| out.symbol("value"));
    [data, value]
}

#[test]
fn every_ack_mode_moves_messages_in_order_in_every_direction() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let mut clients = [connect_plainly(&here), connect_plainly(&there)];
    let large: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    let old = format!("amqp://{}", here.amqp());
    for (ends, mode, from, to) in [
        (destination(&there), "on-confirm", 0, 1),
        (merged([json!({"src-uri": old}), destination(&there)]), "on-publish", 0, 1),
        (source(&there), "no-ack", 1, 0),
        (merged([source(&there), json!({"dest-uri": old})]), "on-confirm", 1, 0),
        (merged([source(&there), destination(&here)]), "on-confirm", 1, 0),
    ] {
        define(&here, &merged([ends, json!({"ack-mode": mode, "src-prefetch-count": 7})]));
        publish(&mut clients[from], 0..50);
        clients[from].publish_confirmed(1, &Outgoing::new("", "from", large.clone()));
        expect(&mut clients[to], "to", 0..50);
        let last = eventually("the large one", TIMEOUT, || clients[to].get(1, "to", true));
        assert!(last.body == large);
        wait_for_status(&here, r#""forwarded":51"#);
        assert_eq!(Management(here.management()).request("DELETE", SHOVEL, "").0, 204);
        eventually("the shovel leaves", TIMEOUT, || {
            (clients[from].counts(1, "from") == (0, 0)).then_some(())
        });
    }
}

#[test]
fn bare_message_stays_byte_for_byte_unless_the_shovel_edits_it() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let _clients = [connect_plainly(&here), connect_plainly(&there)];
    let marks = json!({"dest-add-forward-headers": true, "dest-add-timestamp-header": true});
    for (ends, from, to) in [
        (source(&there), &there, &here),
        (destination(&there), &here, &there),
        (merged([source(&there), destination(&here), marks]), &there, &here),
    ] {
        define(&here, &merged([ends, json!({"src-delete-after": 2})]));
        for bare in bare_messages() {
            Peer::send(from, &bare);
            assert!(Peer::receive(to).ends_with(&bare));
        }
        wait_until_deleted(&here);
    }

    let edits = json!({
        "dest-properties": {"group_id": "g"}, "dest-application-properties": {"n": 1},
        "dest-message-annotations": {"x-site": "a"}, "dest-add-forward-headers": true,
    });
    define(&here, &merged([destination(&there), edits]));
    Peer::send(&here, &bare_messages()[1]);
    let received = Peer::receive(&there);
    let Head { properties, application_properties: map, annotations, .. } =
        Message::decode(&received).unwrap().head;
    assert_eq!((properties.subject, properties.group_id), (Some("kept"), Some("g")));
    assert_eq!([map.get("letter"), map.get("n")], [Typed::Char('é'), Typed::Long(1)].map(Some));
    let names = ["x-site", "x-opt-shovel-name"].map(|key| annotations.get(key));
    assert_eq!(names, ["a", "s"].map(|name| Some(name.into())));
}

#[test]
fn released_and_rejected_messages_wait_at_the_source() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let full = arguments([
        ("x-max-length", AMQPValue::LongInt(1)),
        ("x-overflow", text("reject-publish")),
    ]);
    let (mut local, mut remote) =
        (connect_plainly(&here), connect(&there, FieldTable::default(), full));
    publish(&mut local, 0..3);
    let address = json!({"dest-address": "/exchanges/amq.direct/k", "src-prefetch-count": 1});
    define(&here, &merged([destination(&there), address]));
    wait_for_status(&here, "returns messages");
    let binding = "/api/bindings/%2F/e/amq.direct/q/to";
    let (status, _) =
        Management(there.management()).request("POST", binding, r#"{"routing_key": "k"}"#);
    assert_eq!(status, 201);
    wait_for_status(&here, "nacks messages");
    expect(&mut remote, "to", 0..3);
    let status = Management(here.management()).get("/api/shovels");
    assert_eq!(status[0]["dest_address"], "/exchanges/amq.direct/k");
    assert!(!status.to_string().contains("guest"), "{status}");
}

#[test]
fn delete_after_takes_no_message_beyond_its_number() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let mut client = connect_plainly(&here);
    publish(&mut client, 0..20);
    define(
        &here,
        &merged([source(&here), json!({"src-delete-after": 11, "src-prefetch-count": 4})]),
    );
    wait_until_deleted(&here);
    expect(&mut client, "to", 0..11);
    expect(&mut client, "from", 11..20);
}

#[test]
fn auto_delete_source_outlives_the_shovel() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "to", FieldTable::default());
    client.call(1, queue::Declare { queue: "from".into(), auto_delete: true, ..<_>::default() });
    publish(&mut client, 0..20);
    define(&broker, &merged([source(&broker), json!({"src-delete-after": 5})]));
    wait_until_deleted(&broker);
    expect(&mut client, "to", 0..5);
    expect(&mut client, "from", 5..20);
}

#[test]
fn crash_of_either_end_loses_nothing() {
    for is_source in [true, false] {
        let Some(here) = Broker::own(&Options::default()) else { return };
        let folder = Folder::new("shovel-amqp10");
        let there = folder.open().unwrap();
        let (mut local, mut remote) = (connect_plainly(&here), connect_plainly(&there));
        let end = |broker| if is_source { source(broker) } else { destination(broker) };
        let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
        for number in 0..100 {
            let client = if is_source { &mut remote } else { &mut local };
            client.publish_confirmed(1, &Outgoing::number("from", number).with(&persistent));
        }
        define(&here, &merged([end(&there), json!({"src-prefetch-count": 2})]));
        eventually("the first message", TIMEOUT, || {
            (if is_source { &mut local } else { &mut remote }.counts(1, "to").0 > 0).then_some(())
        });
        there.kill();
        wait_for_status(&here, "cannot connect");
        // The broker returns on another port.
        let there = folder.open().unwrap();
        define(&here, &if is_source { source(&there) } else { destination(&there) });
        let mut client = if is_source { local } else { connect_plainly(&there) };
        let mut missing: std::collections::BTreeSet<u64> = (0..100).collect();
        while !missing.is_empty() {
            let message = eventually("a message", TIMEOUT, || client.get(1, "to", true));
            missing.remove(&message.number());
        }
    }
}

#[test]
fn stream_is_resumed_after_a_restart_of_the_shovel() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let stream = arguments([("x-queue-type", text("stream"))]);
    let mut client = connect(&here, stream, FieldTable::default());
    publish(&mut client, 0..5);
    let first = json!({"src-consumer-args": {"x-stream-offset": "first"}});
    define(&here, &merged([source(&here), first]));
    expect(&mut client, "to", 0..5);
    let restart = "/api/shovels/vhost/%2F/s/restart";
    assert_eq!(Management(here.management()).request("DELETE", restart, "").0, 204);
    publish(&mut client, 5..10);
    expect(&mut client, "to", 5..10);
}

#[test]
fn stream_without_a_start_is_refused() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let stream = arguments([("x-queue-type", text("stream"))]);
    let _client = connect(&here, stream, FieldTable::default());
    define(&here, &source(&here));
    wait_for_status(&here, "set 'x-stream-offset'");
}

#[test]
fn start_at_next_is_kept_before_a_message_has_moved() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let stream = arguments([("x-queue-type", text("stream"))]);
    let mut client = connect(&here, stream, FieldTable::default());
    publish(&mut client, 0..5);
    let settings = json!({
        "src-consumer-args": {"x-stream-offset": "next"},
        "dest-queue": "later", "dest-predeclared": true,
    });
    define(&here, &merged([source(&here), settings]));
    wait_for_status(&here, "no queue 'later'");
    publish(&mut client, 5..10);
    let management = Management(here.management());
    assert_eq!(management.request("PUT", "/api/queues/%2F/later", r#"{"durable": true}"#).0, 201);
    expect(&mut client, "later", 5..10);
}

#[test]
fn shovel_is_refused_below_feature_level_2() {
    let held = Options::default().set("LEVERET_CLUSTER_FEATURE_LEVEL_MAX", "1");
    let Some(broker) = Broker::own(&held) else { return };
    let value = json!({
        "src-uri": "amqp://", "src-queue": "from",
        "dest-protocol": "amqp10", "dest-uri": uri(&broker), "dest-address": "/queues/to",
    });
    let parameter = json!({"vhost": "/", "component": "shovel", "name": "s", "value": value});
    let document = json!({"parameters": [parameter]});
    for (verb, path, body) in [("PUT", SHOVEL, parameter), ("POST", "/api/definitions", document)] {
        let (status, answer) =
            Management(broker.management()).request(verb, path, &body.to_string());
        assert!(status == 400 && answer.to_string().contains("feature level 2"), "{answer}");
    }
}
