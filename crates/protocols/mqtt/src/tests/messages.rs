//! Routing, retained messages and shared subscriptions.

use leveret_frontend::contract::Event;
use leveret_model::command::TopicPermissionSpec;
use leveret_model::{BindingSpec, Command, Destination, Table};

use super::*;
use crate::limits::TOPICS_PER_STEP;

#[test]
fn dots_and_stars_are_ordinary_characters() {
    let (mut world, long) = (world(), format!("{}/x", "l".repeat(300)));
    let client = world.clean("a");
    for filter in ["v1.0/+/x", "s/*", "a/b", "+/x"] {
        world.subscribe(client, filter, 0);
    }
    for (topic, is_delivered) in
        [("v1.0/10.0.0.1/x", true), ("s/1", false), ("s/*", true), ("a.b", false), (&long, true)]
    {
        let message = publish(0x30, topic, 0, "m");
        assert_eq!(world.ask(client, &message), Vec::from_iter(is_delivered.then_some(message)));
    }
}

#[test]
fn message_of_an_operators_binding_is_delivered() {
    let mut world = world();
    let client = world.clean("a");
    world.subscribe(client, "t", 0);
    let destination = Destination::Queue("mqtt-subscription-aqos1".into());
    let (vhost, source, key) = ("/".into(), "amq.topic".into(), b"other"[..].into());
    let spec = BindingSpec { vhost, source, destination, key, arguments: Table::new() };
    world.node.apply(&Command::Bind(spec)).unwrap();
    let message = publish(0x30, "other", 0, "m");
    assert_eq!(world.ask(client, &message), [message]);
}

#[test]
fn large_packet_is_collected_and_waits_for_an_alarm() {
    let mut world = world();
    let client = world.clean("a");
    world.subscribe(client, "t", 0);
    world.node.post(client, Event::Alarm(Some("low on memory".into())));
    let message = publish(0x30, "t", 0, &"x".repeat(200_000));
    message.chunks(7000).for_each(|part| world.send(client, part));
    assert_eq!(world.packets(client), NOTHING);
    world.node.post(client, Event::Alarm(None));
    assert!(world.ask(client, &[]) == [message]);
}

#[test]
fn closed_connection_keeps_no_incomplete_packet() {
    let mut world = world();
    let client = world.clean("a");
    world.send(client, &publish(0x30, "t", 0, &"x".repeat(200_000))[..100_000]);
    assert_eq!(world.n_buffered(client), 100_000);
    world.node.post(client, Event::forced_close("stop"));
    world.send(client, &[]);
    assert_eq!(world.n_buffered(client), 0);
}

#[test]
fn small_or_advanced_packet_that_began_before_an_alarm_is_finished_and_the_next_waits() {
    for (size, n_early) in [(5000, 3000), (100_000, 40_000)] {
        let mut world = world();
        let (reader, sender) = (world.clean("a"), world.clean("b"));
        world.subscribe(reader, "t", 0);
        let message = publish(0x30, "t", 0, &"x".repeat(size));
        world.send(sender, &message[..n_early]);
        world.node.post(sender, Event::Alarm(Some("low on memory".into())));
        world.send(sender, &[]);
        world.send(sender, &[&message[n_early..], &message].concat());
        assert!(world.ask(reader, &[]) == [message]);
    }
}

#[test]
fn retained_topic_may_end_in_a_separator() {
    let mut world = world();
    let (client, message) = (world.clean("a"), publish(0x31, "t/", 0, "m"));
    world.send(client, &[publish(0x31, "t", 0, "other"), message.clone()].concat());
    assert_eq!(world.subscribe(client, "t/", 0).1, [message]);
}

#[test]
fn wildcard_finds_all_retained_messages_in_steps() {
    let mut world = world();
    let client = world.clean("a");
    let topic = |n| format!("r/{n:05}/{}", if n % 8 == 0 { "x" } else { "y" });
    let all: Vec<_> = (0..2 * TOPICS_PER_STEP).map(|n| publish(0x31, &topic(n), 0, "m")).collect();
    world.send(client, &all.concat());
    let (_, found) = world.subscribe(client, "r/+/x", 0);
    assert!(found.iter().eq(all.iter().step_by(8)));
}

#[test]
fn retained_messages_survive_compaction_and_a_crash() {
    let mut world = world();
    let client = world.clean("a");
    world.send(client, &[publish(0x31, "kept", 0, "k"), publish(0x31, "gone", 0, "g")].concat());
    world.send(client, &publish(0x31, "gone", 0, ""));
    world.pass(120_000);
    (0..500).for_each(|n| world.send(client, &publish(0x31, "busy", 0, &n.to_string())));
    let stream = world.node.contents().into_iter().find(|(name, ..)| name == "amq.mqtt.store");
    assert!((1..300).contains(&stream.unwrap().1));
    world.crash();
    let client = world.clean("a");
    let expected = [publish(0x31, "busy", 0, "499"), publish(0x31, "kept", 0, "k")];
    assert_eq!(world.subscribe(client, "#", 0).1, expected);
}

#[test]
fn shared_queue_keeps_messages_until_its_last_member_has_left() {
    let (mut world, queue) = (world(), "mqtt-subscription-$share/g/t-shared");
    let (member, ..) = world.resume("a");
    assert_eq!(world.subscribe(member, "$share/g/t", 2).0, 1);
    world.drop_socket(member);
    let sender = world.clean("b");
    assert_eq!(world.ask(sender, &publish(0x32, "t", 1, "m")), [ack(0x40, 1)]);
    world.pass(10_000);
    let (member, _, packets) = world.resume("a");
    assert_eq!(packets, [publish(0x32, "t", 32_769, "m")]);
    world.send(member, &packet(0xA2, &[&[0, 1, 0], &text("$share/g/t")]));
    world.pass(2_000);
    assert!(!world.has_queue(queue));
}

#[test]
fn topic_permissions_cover_retained_messages_shares_wills_and_resumed_sessions() {
    let mut world = world();
    let (watcher, ..) = world.resume("watcher");
    world.subscribe(watcher, "#", 0);
    let own = || r"^{client_id}\.".into();
    let (user, vhost, exchange) = ("guest".into(), "/".into(), "amq.topic".into());
    let spec = TopicPermissionSpec { user, vhost, exchange, write: own(), read: own() };
    world.node.apply(&Command::SetTopicPermission(spec)).unwrap();
    let will = [NO_PROPERTIES, &text("b/will"), &text("gone")].concat();
    let (client, ..) = world.try_connect(&connect_packet("a", CLEAN | 0x04, NO_PROPERTIES, &will));
    assert_eq!(world.ask(client, &publish(0x31, "b/r", 0, "m")), [disconnect(0x87)]);
    let client = world.clean("b");
    assert_eq!(world.subscribe(client, "b/#", 0), (0, vec![]));
    assert_eq!(world.subscribe(client, "$share/g/a/#", 0), (0x87, vec![disconnect(0x87)]));
    assert_eq!(world.packets(watcher), NOTHING);
    assert_eq!(world.try_connect(&connect_packet("watcher", 0, PERSISTENT, &[])).1, [0, 0x87]);
}
