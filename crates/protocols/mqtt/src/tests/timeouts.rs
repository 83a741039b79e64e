//! Visibility and consumer timeouts on the queues of sessions and of shared subscriptions.

use std::sync::Arc;

use leveret_frontend::contract::Event;
use leveret_model::command::{ApplyTo, PolicySpec};
use leveret_model::{Command, ParameterValue, QueueKind};
use leveret_settings::mqtt::DurableQueueType;

use super::*;

/// A Receive Maximum of 1.
const NARROW: &[u8] = &[3, 0x21, 0, 1];

impl World {
    /// Gives the queues of MQTT a policy.
    pub(super) fn set_policy(&mut self, definition: Vec<(Arc<str>, ParameterValue)>) {
        let policy = PolicySpec {
            vhost: "/".into(),
            name: "p".into(),
            pattern: "^mqtt-".into(),
            apply_to: ApplyTo::default(),
            priority: 0,
            definition,
        };
        self.node.apply(&Command::PutPolicy(policy)).unwrap();
    }
}

/// Returns a world whose queues have a timeout of 2 s, and a client that publishes.
fn with_timeout(key: &str) -> (World, ConnectionId) {
    let mut world = world();
    world.set_policy(vec![(key.into(), 2000_i64.into())]);
    let sender = world.clean("sender");
    (world, sender)
}

fn world_with_queues(kind: QueueKind) -> World {
    let durable_queue_type = match kind {
        QueueKind::Quorum => DurableQueueType::Quorum,
        _ => DurableQueueType::Classic,
    };
    World::new(crate::Settings { durable_queue_type, ..settings() })
}

fn timed() -> (World, ConnectionId) {
    with_timeout("visibility-timeout")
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

#[test]
fn message_that_waits_for_the_window_has_not_failed() {
    let mut world = world_with_queues(QueueKind::Quorum);
    let timeout = ("visibility-timeout".into(), 2000_i64.into());
    world.set_policy(vec![timeout, ("delivery-limit".into(), 0_i64.into())]);
    let (hung, ..) = world.try_connect(&connect_packet("hung", CLEAN, NARROW, &[]));
    world.subscribe(hung, "u", 2);
    world.subscribe(hung, "$share/g/t", 1);
    let other = world.clean("other");
    world.send(other, &publish(0x34, "u", 1, "m"));
    world.send(other, &publish(0x32, "t", 2, "n"));
    world.pass(9_000);
    world.packets(other);
    assert_eq!(world.subscribe(other, "$share/g/t", 1).1, [publish(0x3A, "t", 32_769, "n")]);
}

#[test]
fn consumer_timeout_disconnects_and_keeps_the_message() {
    for first in [0x32, 0x34] {
        let (mut world, sender) = with_timeout("consumer-timeout");
        let (client, ..) = world.resume("a");
        world.subscribe(client, "t", 2);
        world.send(sender, &publish(first, "t", 1, "m"));
        world.pass(1_000);
        assert_eq!(world.packets(client).len(), 1);
        world.pass(1_000);
        assert_eq!(
            (world.packets(client), world.is_closed(client)),
            (vec![disconnect(0x97)], true)
        );
        assert_eq!(world.resume("a").2, [publish(first | 0x08, "t", 1, "m")]);
    }
}

#[test]
fn no_timeout_applies_below_level_3() {
    for key in ["consumer-timeout", "visibility-timeout"] {
        let (mut world, sender) = with_timeout(key);
        world.node.environment.level.set(2);
        let (client, ..) = world.resume("a");
        world.subscribe(client, "t", 1);
        world.send(sender, &publish(0x32, "t", 1, "m"));
        world.pass(10_000);
        assert_eq!((world.packets(client).len(), world.is_closed(client)), (1, false), "{key}");
    }
}

#[test]
fn default_consumer_timeout_applies_to_quorum_queues() {
    for kind in [QueueKind::Classic, QueueKind::Quorum] {
        let mut world = world_with_queues(kind);
        let (client, ..) = world.resume("a");
        world.subscribe(client, "t", 1);
        world.send(client, &publish(0x32, "t", 1, "m"));
        world.pass(1_800_000);
        assert_eq!(world.is_closed(client), kind == QueueKind::Quorum);
    }
}

#[test]
fn consumer_timeout_spares_a_slow_client_but_not_one_that_skips_a_message() {
    for (first_answered, is_closed) in [(1, false), (2, true)] {
        let (mut world, sender) = with_timeout("consumer-timeout");
        let client = world.clean("a");
        world.subscribe(client, "t", 1);
        (1..=6).for_each(|id| world.send(sender, &publish(0x32, "t", id, "m")));
        for id in first_answered..=6 {
            world.pass(1_000);
            world.send(client, &ack(0x40, id));
        }
        assert_eq!(world.is_closed(client), is_closed);
    }
}

#[test]
fn consumer_timeout_waits_while_an_alarm_hides_the_answer() {
    let (mut world, sender) = with_timeout("consumer-timeout");
    let client = world.clean("a");
    world.subscribe(client, "t", 1);
    world.send(sender, &publish(0x32, "t", 1, "m"));
    world.node.post(client, Event::Alarm(Some("low on memory".into())));
    world.send(client, &[]);
    world.send(client, &[publish(0x30, "u", 0, "m"), ack(0x40, 1)].concat());
    world.pass(9_000);
    world.node.post(client, Event::Alarm(None));
    world.pass(9_000);
    assert!(!world.is_closed(client));
}
