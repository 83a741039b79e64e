//! Overlapping subscriptions with identifiers.

use super::*;

/// Subscribes to `t` with the identifier 1, and to `t/#` with 2.
fn overlap(world: &mut World, client: ConnectionId, qos: [u8; 2]) {
    for (id, filter, qos) in [(1, "t", qos[0]), (2, "t/#", qos[1])] {
        world.ask(client, &packet(0x82, &[&[0, 1, 2, 0x0B, id], &text(filter), &[qos]]));
    }
}

fn copy(first: u8, id: u16, subscription: u8) -> Vec<u8> {
    packet(first, &[&text("t"), &id.to_be_bytes(), &[2, 0x0B, subscription], b"m"])
}

#[test]
fn only_a_listed_client_gets_a_copy_for_each_subscription() {
    let mut world = world();
    let [listed, other, sender] = ["nodered1", "a", "b"].map(|id| world.clean(id));
    overlap(&mut world, listed, [2, 1]);
    overlap(&mut world, other, [2, 1]);
    world.send(sender, &publish(0x34, "t", 1, "m"));
    assert_eq!(world.packets(listed), [copy(0x32, 32_769, 2), copy(0x34, 1, 1)]);
    let combined = packet(0x34, &[&text("t"), &[0, 1, 4, 0x0B, 1, 0x0B, 2], b"m"]);
    assert_eq!(world.packets(other), [combined]);
}

#[test]
fn identifier_of_two_filters_gets_one_copy_with_the_higher_qos() {
    for qos in [[0, 1], [1, 0]] {
        let mut world = world();
        let [client, sender] = ["nodered1", "b"].map(|id| world.clean(id));
        for (id, filter, qos) in [(1, "t", qos[0]), (1, "+", qos[1]), (2, "t/#", 2)] {
            world.ask(client, &packet(0x82, &[&[0, 1, 2, 0x0B, id], &text(filter), &[qos]]));
        }
        world.send(sender, &publish(0x34, "t", 1, "m"));
        assert_eq!(world.packets(client), [copy(0x32, 32_769, 1), copy(0x34, 1, 2)]);
    }
}

#[test]
fn copies_wait_for_the_window() {
    let mut world = World::new(crate::Settings { prefetch: 1, ..settings() });
    let [client, sender] = ["nodered1", "b"].map(|id| world.clean(id));
    overlap(&mut world, client, [1, 1]);
    world.send(sender, &publish(0x32, "t", 1, "m"));
    assert_eq!(world.packets(client), [copy(0x32, 32_769, 1)]);
    assert_eq!(world.ask(client, &ack(0x40, 32_769)), [copy(0x32, 1, 2)]);
    assert_eq!(world.ask(client, &ack(0x40, 1)), NOTHING);
}

#[test]
fn resumed_session_gets_all_copies_of_an_unanswered_message() {
    let mut world = world();
    let client = world.resume("nodered1").0;
    let sender = world.clean("b");
    overlap(&mut world, client, [2, 2]);
    world.send(sender, &publish(0x34, "t", 1, "m"));
    assert_eq!(world.packets(client), [copy(0x32, 32_769, 1), copy(0x34, 1, 2)]);
    world.send(client, &disconnect(0));
    assert_eq!(world.resume("nodered1").2, [copy(0x32, 32_769, 1), copy(0x3C, 1, 2)]);
}
