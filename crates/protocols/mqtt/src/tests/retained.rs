//! The delivery of retained messages from the store.

use leveret_frontend::Output;
use leveret_frontend::contract::{Broker, Protocol};
use leveret_model::Command;
use leveret_model::command::TopicPermissionSpec;

use super::*;
use crate::limits::{
    BACKED_UP_BYTES, LIVE_TOPIC_BYTES_MAX, LIVE_TOPICS_MAX, RETAINED_BYTES_PER_STEP,
};
use crate::store::entry::{Entry, Kind, Stamp, StoredMessage, Value};
use crate::{CLIENT_ID_HEADER, Hub, Settings};

/// The window of [`settings`].
const WINDOW: usize = 16;
const FIRST_ID: u16 = 32_769;

fn topic(n: usize) -> String {
    format!("r/{n:04}")
}

/// Returns the topic of a PUBLISH of under 128 bytes.
fn topic_of(packet: &[u8]) -> String {
    String::from_utf8(packet[4..4 + usize::from(packet[3])].to_vec()).unwrap()
}

/// Likewise its packet id.
fn id_of(packet: &[u8]) -> u16 {
    let at = 4 + usize::from(packet[3]);
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

impl World {
    /// Retains `n` messages, and returns their publisher.
    fn retain_many(&mut self, n: usize, qos: u8, payload: &str) -> ConnectionId {
        let sender = self.clean("sender");
        for n in 0..n {
            self.send(sender, &publish(0x31 | qos << 1, &topic(n), n as u16 + 1, payload));
        }
        sender
    }

    /// Acknowledges QoS 1 messages until no more come, and returns them all.
    fn drain(&mut self, client: ConnectionId, mut packets: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let mut n_acked = 0;
        while let Some(next) = packets.get(n_acked) {
            let more = self.ask(client, &ack(0x40, id_of(next)));
            packets.extend(more);
            n_acked += 1;
            assert!(packets.len() - n_acked <= WINDOW);
        }
        packets
    }

    fn n_replays(&self) -> u64 {
        let store = self.hub.store(&"/".into(), &self.node.topology());
        store.lock().index.usage(Kind::Replay).n
    }
}

#[test]
fn retained_messages_follow_the_window_and_never_enter_the_queue() {
    let mut world = world();
    let sender = world.retain_many(100, 1, "m");
    let (client, ..) = world.resume("a");
    let (_, first) = world.subscribe(client, "#", 1);
    assert_eq!(first.len(), WINDOW);
    let queues = world.node.contents().into_iter();
    let mut sessions = queues.filter(|(name, ..)| name.starts_with("mqtt-"));
    assert_eq!(sessions.next().unwrap().1, 0);
    (0..20).for_each(|n| world.send(sender, &publish(0x32, "live", 1, &n.to_string())));
    let all = world.drain(client, first);
    let (retained, live): (Vec<_>, Vec<_>) = all.iter().partition(|packet| packet[0] & 1 == 1);
    assert!(retained.iter().map(|packet| topic_of(packet)).eq((0..100).map(topic)));
    assert!(retained.iter().all(|packet| id_of(packet) >= FIRST_ID));
    assert!(live.len() == 20 && live.iter().all(|packet| id_of(packet) < FIRST_ID));
    assert_eq!(all.last().map(|packet| topic_of(packet)), Some(topic(99)), "live ones do not wait");
    assert_eq!(world.n_replays(), 0);
}

#[test]
fn live_message_waits_for_the_older_retained_one_of_its_topic() {
    let mut world = world();
    let sender = world.retain_many(100, 1, "1");
    let client = world.clean("a");
    let (_, first) = world.subscribe(client, "#", 1);
    world.send(sender, &publish(0x32, &topic(90), 1, "2"));
    world.send(sender, &publish(0x33, &topic(95), 1, "2"));
    let all = world.drain(client, first);
    let values = |n| -> Vec<u8> {
        let of_topic = all.iter().filter(|packet| topic_of(packet) == topic(n));
        of_topic.map(|packet| packet[packet.len() - 1]).collect()
    };
    assert_eq!([values(90), values(95)], [b"12", b"22"]);
    world.pass(2_000);
    assert_eq!(world.packets(client), NOTHING);
}

#[test]
fn full_socket_pauses_retained_messages_and_a_live_one_pulls_its_own_ahead() {
    let (mut world, payload) = (world(), "1".repeat(1000));
    let sender = world.retain_many(2000, 0, &payload);
    let client = world.clean("a");
    world.subscribe(client, "other", 0);
    // This output is never written.
    let mut out = Output::new();
    world.drive(client, |connection, node| {
        let subscribe = packet(0x82, &[&[0, 1, 0], &text("#"), &[0]]);
        connection.receive(&subscribe, node.now, node, &mut out);
        (0..50).for_each(|_| connection.tick(node.now, node, &mut out));
        assert!(!connection.has_deferred_input());
    });
    let most = BACKED_UP_BYTES + RETAINED_BYTES_PER_STEP as usize;
    assert!((BACKED_UP_BYTES..most).contains(&out.len()), "{}", out.len());
    let live = |n| publish(0x30, &topic(n), 0, "2");
    let pulled = 1900..1900 + 2 * LIVE_TOPICS_MAX;
    world.send(sender, &pulled.clone().map(live).collect::<Vec<_>>().concat());
    world.pass(2_000);
    let rest = world.packets(client);
    for n in pulled {
        let retained = publish(0x31, &topic(n), 0, &payload);
        let of_topic = rest.iter().filter(|packet| **packet == retained || **packet == live(n));
        assert!(of_topic.eq([&retained, &live(n)]), "{n}");
    }
    assert!(rest.last() == Some(&publish(0x31, &topic(1999), 0, &payload)));
}

#[test]
fn message_that_is_stored_late_is_sent_unless_a_live_one_may_have_overtaken_it() {
    let others = |n: usize| (0..n).map(topic).collect::<Vec<_>>();
    let beyond_the_limit = [others(LIVE_TOPICS_MAX), vec!["t".into()]].concat();
    let too_long = vec!["l".repeat(LIVE_TOPIC_BYTES_MAX + 1)];
    for (live, is_sent) in
        [(others(1), true), (vec!["t".into()], false), (beyond_the_limit, false), (too_long, false)]
    {
        let mut world = world();
        let client = world.clean("a");
        world.subscribe(client, "#", 0);
        live.iter().for_each(|topic| _ = world.ask(client, &publish(0x30, topic, 0, "new")));
        let (properties, payload) = (Box::default(), bytes::Bytes::from("old").into());
        let message = StoredMessage { qos: 0, retain: true, properties, expires_at: None, payload };
        let (stamp, value) = (Stamp { version: 1, writer: 9 }, Value::Retained(message));
        let entry =
            Entry { kind: Kind::Retained, key: "t".into(), stamp, value: Some(value.into()) };
        let store = world.hub.store(&"/".into(), &world.node.topology());
        store.lock().apply(entry, 0, world.node.now);
        world.pass(2_000);
        let expected = is_sent.then(|| publish(0x31, "t", 0, "old"));
        assert_eq!(world.packets(client), Vec::from_iter(expected));
    }
}

#[test]
fn resumed_session_gets_the_rest_and_the_unanswered_ones_under_their_ids() {
    let below_level_3 = Hub::new(settings(), 1);
    below_level_3.watch_level_3(|| false);
    for (mut world, n_stored) in [(world(), 1), (World::with_hub(below_level_3), 0)] {
        world.retain_many(100, 1, "m");
        let (client, ..) = world.resume("a");
        world.subscribe(client, "#", 1);
        world.send(client, &ack(0x40, FIRST_ID));
        world.drop_socket(client);
        assert_eq!(world.n_replays(), n_stored);
        let (client, _, first) = world.resume("a");
        assert_eq!(first[0], publish(0x3B, &topic(1), FIRST_ID + 1, "m"));
        let all = world.drain(client, first);
        assert!(all.iter().map(|packet| topic_of(packet)).eq((1..100).map(topic)));
        world.drop_socket(client);
        assert_eq!(world.resume("a").2, NOTHING);
    }
}

#[test]
fn crash_after_the_suback_loses_no_retained_message() {
    let mut world = world();
    world.retain_many(100, 1, "m");
    let (client, ..) = world.resume("a");
    world.subscribe(client, "#", 1);
    world.crash();
    let (client, _, first) = world.resume("a");
    let all = world.drain(client, first);
    assert!(all.iter().map(|packet| topic_of(packet)).eq((0..100).map(topic)));
}

#[test]
fn qos_2_message_is_resent_or_released_after_a_crash_but_never_repeated() {
    let mut world = world();
    let sender = world.retain_many(3, 2, "m");
    let (client, ..) = world.resume("a");
    assert_eq!(world.subscribe(client, "#", 2).1.len(), 3);
    assert_eq!(world.ask(client, &ack(0x50, FIRST_ID)), [ack(0x62, FIRST_ID)]);
    world.send(client, &packet(0xA2, &[&[0, 1, 0], &text("#")]));
    world.send(sender, &publish(0x31, &topic(2), 0, ""));
    world.crash();
    let (client, _, packets) = world.resume("a");
    let resent = publish(0x3D, &topic(1), FIRST_ID + 1, "m");
    assert_eq!(packets, [resent, ack(0x62, FIRST_ID), ack(0x62, FIRST_ID + 2)]);
    world.send(client, &ack(0x50, FIRST_ID + 1));
    (0..3).for_each(|n| world.send(client, &ack(0x70, FIRST_ID + n)));
    world.crash();
    assert_eq!(world.resume("a").2, NOTHING);
}

#[test]
fn unanswered_message_is_not_resent_without_the_permission_to_read_it() {
    let mut world = world();
    world.retain_many(1, 1, "m");
    let (client, ..) = world.resume("a");
    assert_eq!(world.subscribe(client, "#", 1).1.len(), 1);
    world.send(client, &packet(0xA2, &[&[0, 1, 0], &text("#")]));
    world.drop_socket(client);
    let (user, vhost, exchange) = ("guest".into(), "/".into(), "amq.topic".into());
    let (write, read) = (".*".into(), "^other".into());
    let spec = TopicPermissionSpec { user, vhost, exchange, write, read };
    world.node.apply(&Command::SetTopicPermission(spec)).unwrap();
    assert_eq!(world.resume("a").2, NOTHING);
}

#[test]
fn progress_ends_with_its_session() {
    for is_cleaned in [false, true] {
        let mut world = world();
        world.retain_many(100, 1, "m");
        let (client, ..) = world.resume("a");
        world.subscribe(client, "#", 1);
        world.drop_socket(client);
        assert_eq!(world.n_replays(), 1);
        if is_cleaned {
            let client = world.clean("a");
            assert_eq!(world.packets(client), NOTHING);
        } else {
            world.pass(70_000);
        }
        assert_eq!(world.n_replays(), 0);
    }
}

#[test]
fn retained_message_has_its_properties_and_respects_the_maximum_packet_size() {
    let mut world = World::new(Settings { set_client_id_annotation: true, ..settings() });
    let sender = world.clean("sender");
    let content_type = [&[0x03][..], &text("t")].concat();
    let claimed_id = [&[0x26][..], &text(CLIENT_ID_HEADER), &text("other")].concat();
    let message = |properties: &[&[u8]]| {
        let properties = properties.concat();
        packet(0x31, &[&text("small"), &[properties.len() as u8], &properties, b"m"])
    };
    world.send(sender, &message(&[&[0x02, 0, 0, 0, 60], &claimed_id, &content_type]));
    world.send(sender, &publish(0x33, "large", 1, &"x".repeat(100)));
    world.pass(10_000);
    let at_most_100_bytes = [5, 0x27, 0, 0, 0, 100];
    let (client, ..) = world.try_connect(&connect_packet("a", CLEAN, &at_most_100_bytes, &[]));
    let packets = world.ask(client, &packet(0x82, &[&[0, 1, 2, 0x0B, 7], &text("#"), &[1]]));
    assert_eq!(packets[1..], [message(&[&[0x0B, 7], &[0x02, 0, 0, 0, 50], &content_type])]);
}
