//! Visibility timeouts on the queues of sessions and of shared subscriptions.

use leveret_model::Command;
use leveret_model::command::{ApplyTo, PolicySpec};

use super::*;

/// A Receive Maximum of 1.
const NARROW: &[u8] = &[3, 0x21, 0, 1];

/// Returns a world whose queues have a visibility timeout of 2 s, and a client that publishes.
fn timed() -> (World, ConnectionId) {
    let mut world = world();
    let policy = PolicySpec {
        vhost: "/".into(),
        name: "p".into(),
        pattern: "^mqtt-".into(),
        apply_to: ApplyTo::default(),
        priority: 0,
        definition: vec![("visibility-timeout".into(), 2000_i64.into())],
    };
    world.node.apply(&Command::PutPolicy(policy)).unwrap();
    let sender = world.clean("sender");
    (world, sender)
}

#[test]
fn unanswered_message_is_sent_again_under_another_id() {
    let (mut world, sender) = timed();
    let client = world.clean("a");
    world.subscribe(client, "t", 1);
    world.send(sender, &publish(0x32, "t", 1, "m"));
    world.pass(1_000);
    assert_eq!(world.packets(client), [publish(0x32, "t", 1, "m")]);
    world.pass(1_000);
    assert_eq!(world.packets(client), [publish(0x3A, "t", 32_769, "m")]);
    world.send(client, &[ack(0x40, 1), ack(0x40, 32_769)].concat());
    world.pass(5_000);
    assert!(world.packets(client).is_empty() && !world.is_closed(client));
}

#[test]
fn answer_restarts_the_timeouts_of_later_messages_and_qos_2_has_none() {
    let (mut world, sender) = timed();
    let client = world.clean("a");
    world.subscribe(client, "t", 2);
    for (first, id) in [(0x32, 1), (0x32, 2), (0x34, 3)] {
        world.send(sender, &publish(first, "t", id, "m"));
    }
    assert_eq!(world.packets(client).len(), 3);
    for id in [1, 2] {
        world.pass(1_500);
        world.send(client, &ack(0x40, id));
    }
    world.pass(9_000);
    assert_eq!(world.packets(client), NOTHING);
}

#[test]
fn hung_member_with_a_full_window_loses_its_messages_to_another() {
    let (mut world, sender) = timed();
    let (hung, ..) = world.try_connect(&connect_packet("hung", CLEAN, NARROW, &[]));
    world.subscribe(hung, "$share/g/t", 1);
    world.send(sender, &[publish(0x32, "t", 1, "m"), publish(0x32, "t", 2, "n")].concat());
    world.pass(9_000);
    let other = world.clean("other");
    assert_eq!(world.subscribe(other, "$share/g/t", 1).1.len(), 2);
    assert_eq!(world.packets(hung).len(), 1);
}
