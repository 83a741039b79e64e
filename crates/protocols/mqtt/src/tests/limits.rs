//! Limits and timeouts.

use leveret_model::Command;
use leveret_model::parameter::ParameterValue;
use leveret_model::topology::VHOST_BOUNDS;
use leveret_settings::values::ByteSize;

use super::*;
use crate::limits::{OVERSIZED_RETRY_MS, SESSION_SUBSCRIPTIONS_MAX};
use crate::topic::CLIENT_ID_BYTES_MAX;
use crate::{Hub, RetainedStorage, Settings};

const QUOTA_EXCEEDED: u8 = 0x97;

#[test]
fn retained_message_beyond_a_limit_is_refused_but_can_replace_or_delete() {
    let little_memory = RetainedStorage { memory_max: 200, disk: None };
    for limited in [
        Hub::new(Settings { max_retained_messages: 1, ..settings() }, 1),
        Hub::new(Settings { max_retained_bytes: ByteSize(300), ..settings() }, 1),
        Hub::with_storage(settings(), little_memory, 1),
    ] {
        let mut world = World::with_hub(limited);
        let client = world.clean("a");
        let steps = [("a", "1"), ("b", "1"), ("a", "2"), ("a", ""), ("b", "1")];
        let reasons =
            steps.map(|(topic, body)| world.ask(client, &publish(0x33, topic, 1, body))[0][4]);
        assert_eq!(reasons, [0x10, QUOTA_EXCEEDED, 0x10, 0x10, 0x10]);
    }
}

#[test]
fn session_beyond_a_limit_is_refused_but_clean_ones_are_not() {
    for limited in [
        Settings { max_sessions: 1, ..settings() },
        Settings { max_session_bytes: ByteSize(1), ..settings() },
    ] {
        let mut world = World::new(limited);
        world.resume("a");
        let (_, connack, _) = world.try_connect(&connect_packet("b", 0, PERSISTENT, &[]));
        assert_eq!(connack, [0, QUOTA_EXCEEDED]);
        world.clean("b");
        assert!(world.resume("a").1);
    }
}

#[test]
fn limit_of_zero_is_unlimited() {
    let mut world = World::new(Settings {
        max_sessions: 0,
        max_session_bytes: ByteSize(0),
        max_subscriptions: 0,
        max_retained_messages: 0,
        max_retained_bytes: ByteSize(0),
        ..settings()
    });
    let client = world.resume("a").0;
    assert_eq!(world.subscribe(client, "other", 0).0, 0);
    assert_eq!(world.ask(client, &publish(0x33, "t", 1, "1"))[0][4], 0x10);
}

#[test]
fn subscription_beyond_a_limit_is_refused() {
    for (max_subscriptions, n) in [(3, 3), (1000, SESSION_SUBSCRIPTIONS_MAX)] {
        let mut world = World::new(Settings { max_subscriptions, ..settings() });
        let client = world.clean("a");
        (0..n).for_each(|n| assert_eq!(world.subscribe(client, &n.to_string(), 0).0, 0));
        assert_eq!(world.subscribe(client, "more", 0).0, QUOTA_EXCEEDED);
        assert_eq!(world.subscribe(client, "0", 1).0, 1);
    }
}

#[test]
fn subscriptions_count_in_bytes_until_they_end() {
    let mut world = world();
    let (client, long) = (world.clean("a"), "t".repeat(200));
    assert_eq!(world.subscribe(client, "short", 0).0, 0);
    assert_eq!(world.node.objects.used(), 0);
    assert_eq!(world.subscribe(client, &long, 0).0, 0);
    assert!(world.node.objects.used() > 0);
    world.node.objects.set_memory(0);
    assert_eq!(world.subscribe(client, "more", 0).0, QUOTA_EXCEEDED);
    world.ask(client, &packet(0xA2, &[&[0, 1, 0], &text(&long)]));
    assert_eq!(world.node.objects.used(), 0);
}

#[test]
fn backlog_of_a_slow_clean_session_is_limited_in_bytes() {
    let mut world = World::new(Settings { prefetch: 1, ..settings() });
    let value = ParameterValue::Object(vec![("qos0-backlog-bytes".into(), 2_i64.into())]);
    world.node.apply(&Command::PutGlobalParameter { name: VHOST_BOUNDS.into(), value }).unwrap();
    let (client, sender) = (world.clean("a"), world.clean("b"));
    world.subscribe(client, "t", 1);
    let firsts = [0x32, 0x30, 0x30, 0x30, 0x32, 0x30, 0x30];
    world.send(sender, &firsts.map(|first| publish(first, "t", 1, "m")).concat());
    world.pass(2_000);
    world.send(client, &ack(0x40, 1));
    world.send(client, &ack(0x40, 5));
    assert_eq!(world.packets(client).len(), 1 + 1 + 2);
}

#[test]
fn oversized_packet_is_refused_at_its_header() {
    let mut world = world();
    let stranger = world.open();
    world.send(stranger, &[0x10, 0x80, 0x80, 0x04]);
    assert!(world.is_closed(stranger));
    let client = world.clean("a");
    assert_eq!(world.ask(client, &[0x30, 0x80, 0x80, 0x40]), [disconnect(0x95)]);
}

#[test]
fn long_client_id_and_large_properties_are_refused() {
    let (mut world, id) = (world(), "i".repeat(CLIENT_ID_BYTES_MAX));
    let too_long = connect_packet(&format!("{id}i"), CLEAN, NO_PROPERTIES, &[]);
    assert_eq!(world.try_connect(&too_long).1, [0, 0x85]);
    let client = world.clean(&id);
    assert_eq!(world.subscribe(client, "t", 0).0, 0);
    let properties = [&[0x82, 0x80, 0x04, 0x03][..], &text(&"c".repeat(65_535))].concat();
    assert_eq!(world.ask(client, &packet(0x30, &[&text("t"), &properties])), [disconnect(0x95)]);
}

#[test]
fn silent_clients_are_closed() {
    let mut world = world();
    let stranger = world.open();
    let connect = packet(0x10, &[&text("MQTT"), &[5, CLEAN, 0, 10, 0], &text("a")]);
    let (client, ..) = world.try_connect(&connect);
    world.pass(14_000);
    assert_eq!((world.is_closed(stranger), world.is_closed(client)), (true, false));
    world.pass(1_000);
    assert_eq!(world.packets(client), [disconnect(0x8D)]);
}

#[test]
fn unanswered_request_times_out() {
    let mut world = world();
    world.node.defer = true;
    let client = world.open();
    world.send(client, &connect_packet("a", CLEAN, NO_PROPERTIES, &[]));
    world.pass(crate::limits::OPEN_TIMEOUT_MS);
    assert_eq!(world.packets(client), [[0x20, 3, 0, 0x88, 0]]);
}

#[test]
fn window_limits_the_deliveries_in_flight() {
    let mut world = World::new(Settings { prefetch: 2, ..settings() });
    let (client, sender) = (world.clean("a"), world.clean("b"));
    world.subscribe(client, "t", 1);
    world.send(sender, &[1, 2, 3].map(|id| publish(0x32, "t", id, "m")).concat());
    assert_eq!(world.packets(client).len(), 2);
    assert_eq!(world.ask(client, &ack(0x40, 2)), [publish(0x32, "t", 3, "m")]);
}

#[test]
fn slow_clean_session_loses_only_qos_0_messages_beyond_its_backlog() {
    for (is_clean, expected) in [(true, 1 + 1 + 2), (false, 1 + 6)] {
        let mut world = World::new(Settings { prefetch: 1, max_qos0_backlog: 2, ..settings() });
        let client = if is_clean { world.clean("a") } else { world.resume("a").0 };
        let sender = world.clean("b");
        world.subscribe(client, "t", 1);
        let firsts = [0x32, 0x30, 0x30, 0x30, 0x32, 0x30, 0x30];
        world.send(sender, &firsts.map(|first| publish(first, "t", 1, "m")).concat());
        world.pass(2_000);
        world.send(client, &ack(0x40, 1));
        world.send(client, &ack(0x40, 5));
        let sent = world.packets(client);
        assert_eq!((sent.len(), sent.iter().filter(|it| it[0] == 0x32).count()), (expected, 2));
    }
}

#[test]
fn client_id_must_be_the_one_in_the_certificate() {
    let mut world = world();
    for (certified, given, reason) in
        [("a", "a", 0), ("a", "b", 0x85), ("a", "", 0x85), ("", "", 0x85)]
    {
        let client = world.open();
        world.connection(client).require_client_id(certified.to_owned());
        assert_eq!(
            world.ask(client, &connect_packet(given, CLEAN, NO_PROPERTIES, &[]))[0][3],
            reason
        );
    }
}

/// A Maximum Packet Size of 64 bytes.
const SMALL_PACKETS: &[u8] = &[5, 0x27, 0, 0, 0, 64];

#[test]
fn oversized_message_is_dead_lettered() {
    for filter in ["t", "$share/g/t"] {
        let mut world = world();
        let exchange = ("dead-letter-exchange".into(), "amq.topic".into());
        world.set_policy(vec![exchange, ("dead-letter-routing-key".into(), "dead".into())]);
        let (small, ..) = world.try_connect(&connect_packet("a", CLEAN, SMALL_PACKETS, &[]));
        world.subscribe(small, filter, 1);
        let watcher = world.clean("watcher");
        world.subscribe(watcher, "dead", 1);
        world.write(watcher, &publish(0x32, "t", 1, &"x".repeat(99)));
        world.send(watcher, &publish(0x32, "t", 2, "m"));
        assert_eq!(world.packets(small).len(), 1);
        assert!(world.packets(watcher).iter().any(|packet| packet.len() > 99));
    }
}

#[test]
fn shared_subscription_keeps_an_oversized_message_for_another_member() {
    let mut world = world();
    let (small, ..) = world.try_connect(&connect_packet("a", CLEAN, SMALL_PACKETS, &[]));
    world.subscribe(small, "$share/g/t", 1);
    let large = world.clean("b");
    world.send(
        large,
        &[publish(0x32, "t", 1, &"x".repeat(99)), publish(0x32, "t", 2, "m")].concat(),
    );
    world.pass(3 * OVERSIZED_RETRY_MS + 1_000);
    assert_eq!(world.packets(small), [publish(0x32, "t", 32_770, "m")]);
    world.packets(large);
    world.subscribe(large, "$share/g/t", 1);
    world.pass(2 * OVERSIZED_RETRY_MS);
    assert_eq!(world.packets(large), [publish(0x3A, "t", 32_769, &"x".repeat(99))]);
}
