//! Sessions, QoS 2, wills and takeover, also through a crash.

use super::*;

const QUEUE: &str = "mqtt-subscription-aqos1";

/// Returns a CONNECT with a will for the topic `w`.
fn with_will(flags: u8, delay_s: u8) -> Vec<u8> {
    let will = [&[5, 0x18, 0, 0, 0, delay_s][..], &text("w"), &text("gone")].concat();
    connect_packet("a", flags | 0x0C, PERSISTENT, &will)
}

#[test]
fn session_outlasts_a_crash_and_ends_with_its_queue() {
    let mut world = world();
    let (client, is_present, _) = world.resume("a");
    world.subscribe(client, "v1.0/+", 1);
    world.crash();
    let sender = world.clean("b");
    world.send(sender, &publish(0x32, "v1.0/1.2", 9, "m"));
    world.pass(50_000);
    let (client, is_resumed, packets) = world.resume("a");
    assert_eq!((is_present, is_resumed), (false, true));
    assert_eq!(packets, [publish(0x32, "v1.0/1.2", 1, "m")]);
    world.drop_socket(client);
    world.pass(59_000);
    assert!(world.has_queue(QUEUE));
    world.pass(7_000);
    assert!(!world.has_queue(QUEUE) && !world.resume("a").1);
}

#[test]
fn connect_that_its_client_has_given_up_takes_nothing_over() {
    let mut world = world();
    let (successor, ..) = world.resume("a");
    world.subscribe(successor, "t", 1);
    world.node.is_overtaken = true;
    let (_, [_, reason], _) = world.try_connect(&with_will(0x02, 0));
    assert_eq!(reason, 0x88);
    assert!(!world.is_closed(successor) && world.has_queue(QUEUE));
    world.drop_socket(successor);
    assert_eq!(world.try_connect(&with_will(0x02, 0)).1[1], 0x88);
    assert!(world.resume("a").1, "a claim that ends nothing is let through");
}

#[test]
fn nothing_outlasts_a_deleted_store() {
    let mut world = world();
    let (client, ..) = world.try_connect(&with_will(0, 0));
    world.send(client, &publish(0x33, "t", 1, "m"));
    let (vhost, name) = ("/".into(), leveret_model::names::MQTT_STORE.into());
    world.node.apply(&leveret_model::Command::DeleteQueue { vhost, name, id: None }).unwrap();
    let (next, is_present, _) = world.resume("a");
    assert!(world.is_closed(client) && !is_present);
    assert_eq!(world.subscribe(next, "#", 0).1, NOTHING);
}

#[test]
fn received_qos_2_message_is_not_routed_again_after_a_crash() {
    let mut world = world();
    let (watcher, ..) = world.resume("watcher");
    world.subscribe(watcher, "t", 0);
    world.drop_socket(watcher);
    let (client, ..) = world.resume("a");
    assert_eq!(world.ask(client, &publish(0x34, "t", 7, "one")), [ack(0x50, 7)]);
    world.crash();
    let (client, ..) = world.resume("a");
    let again = [publish(0x3C, "t", 7, "one"), ack(0x62, 7)].concat();
    assert_eq!(world.ask(client, &again), [ack(0x50, 7), ack(0x70, 7)]);
    world.crash();
    let (client, ..) = world.resume("a");
    world.send(client, &publish(0x34, "t", 7, "one"));
    assert_eq!(world.resume("watcher").2.len(), 2, "the id is free after its PUBCOMP");
}

#[test]
fn qos_2_deliveries_continue_under_their_ids_after_a_crash() {
    let mut world = world();
    let (client, ..) = world.resume("a");
    world.subscribe(client, "t", 2);
    let sender = world.clean("b");
    world.send(sender, &[publish(0x34, "t", 8, "one"), publish(0x34, "t", 9, "two")].concat());
    assert_eq!(world.packets(client), [publish(0x34, "t", 1, "one"), publish(0x34, "t", 2, "two")]);
    assert_eq!(world.ask(client, &ack(0x50, 1)), [ack(0x62, 1)]);
    world.crash();
    assert_eq!(world.resume("a").2, [ack(0x62, 1), publish(0x3C, "t", 2, "two")]);
}

#[test]
fn will_of_a_lost_process_is_published_after_its_delay() {
    let mut world = world();
    world.try_connect(&with_will(0, 5));
    world.crash();
    let watcher = world.clean("watcher");
    world.subscribe(watcher, "w", 0);
    world.pass(4_000);
    assert_eq!(world.packets(watcher), NOTHING);
    world.pass(10_000);
    assert_eq!(world.packets(watcher), [publish(0x30, "w", 0, "gone")]);
    world.crash();
    let watcher = world.clean("watcher");
    world.subscribe(watcher, "w", 0);
    world.pass(10_000);
    assert_eq!(world.packets(watcher), NOTHING);
}

#[test]
fn wills_whose_copies_exceed_a_turn_wait_for_the_next() {
    let mut world = world();
    let watchers = ["x", "y"].map(|client_id| world.resume(client_id).0);
    for watcher in watchers {
        world.subscribe(watcher, "w", 1);
    }
    world.node.turn_bytes_max = 1;
    let will = [NO_PROPERTIES, &text("w"), &text("gone")].concat();
    for client_id in ["a", "b", "c"] {
        let connect = connect_packet(client_id, CLEAN | 0x0C, NO_PROPERTIES, &will);
        let client = world.try_connect(&connect).0;
        world.drop_socket(client);
    }
    for _ in 0..3 {
        world.pass(2_000);
        assert_eq!(watchers.map(|watcher| world.packets(watcher).len()), [1, 1]);
        world.give_turn();
    }
    assert_eq!(world.packets(watchers[0]), NOTHING);
}

#[test]
fn takeover_publishes_the_will_only_if_the_session_ends() {
    for (flags, n_wills) in [(0, 0), (CLEAN, 1)] {
        let mut world = world();
        let watcher = world.clean("watcher");
        world.subscribe(watcher, "w", 0);
        let (first, ..) = world.try_connect(&with_will(0, 0));
        world.try_connect(&connect_packet("a", flags, PERSISTENT, &[]));
        assert_eq!((world.packets(first), world.is_closed(first)), (vec![disconnect(0x8E)], true));
        world.pass(10_000);
        assert_eq!(world.packets(watcher).len(), n_wills);
    }
}

#[test]
fn successor_waits_for_the_copies_of_a_fan_out_but_not_for_long() {
    for is_finished in [true, false] {
        let mut world = world();
        let first = world.clean("a");
        world.node.has_deferred_fan_out = true;
        let second = world.open();
        world.send(second, &connect_packet("a", CLEAN, PERSISTENT, &[]));
        world.pass(1_000);
        assert_eq!(world.packets(first), [disconnect(0x8E)]);
        assert_eq!(world.packets(second), NOTHING);
        world.node.has_deferred_fan_out = !is_finished;
        world.pass(if is_finished { 100 } else { crate::limits::DRAIN_MS });
        assert_eq!(world.packets(second).len(), 1);
    }
}

#[test]
fn only_a_client_that_may_publish_a_will_cancels_it() {
    for (write, reason, n_wills) in [(".*", 0, 0), ("^$", 0x87, 1)] {
        for is_connected in [false, true] {
            let mut world = world();
            let watcher = world.clean("watcher");
            world.subscribe(watcher, "w", 0);
            let (device, ..) = world.try_connect(&with_will(0, 5));
            if !is_connected {
                world.drop_socket(device);
            }
            world.node.permit(".*", write, ".*");
            let (_, connack, _) =
                world.try_connect(&connect_packet("a", CLEAN, NO_PROPERTIES, &[]));
            assert_eq!(connack[1], reason);
            world.node.permit(".*", ".*", ".*");
            world.drop_socket(device);
            world.pass(12_000);
            assert_eq!(world.packets(watcher).len(), n_wills);
        }
    }
}

#[test]
fn will_above_the_maximum_message_size_is_refused() {
    for (max_message_size, reason) in [(4, 0), (3, 0x95)] {
        let mut world = world();
        let config =
            leveret_frontend::ConnectionSettings { max_message_size, ..Default::default() };
        let client = world.open_with(config);
        assert_eq!(world.ask(client, &with_will(0, 0))[0][3], reason);
    }
}

#[test]
fn connection_is_closed_once_another_node_has_adopted_its_will_or_session() {
    let will = [NO_PROPERTIES, &text("w"), &text("gone")].concat();
    for connect in [
        connect_packet("a", CLEAN | 0x0C, NO_PROPERTIES, &will),
        connect_packet("a", 0, PERSISTENT, &[]),
    ] {
        let mut world = world();
        let ((client, ..), bystander) = (world.try_connect(&connect), world.clean("b"));
        world.while_cut_off(|world| world.pass(5_000));
        assert_eq!(world.packets(client), [disconnect(0x80)]);
        assert!(world.is_closed(client) && !world.is_closed(bystander));
    }
}

#[test]
fn filters_of_one_packet_are_bound_and_unbound_together() {
    let mut world = world();
    let (client, ..) = world.resume("a");
    world.subscribe(client, "first", 1);
    let filters = ["a", "b", "c", "d", "e", "f"].map(text);
    let subscriptions = filters.clone().map(|filter| [filter, vec![1]].concat());
    for (first, filters, n_bindings) in [(0x82, subscriptions, 7), (0xA2, filters, 1)] {
        world.node.defer = true;
        world.send(client, &packet(first, &[&[0, 1, 0], &filters.concat()]));
        for n_calls in [crate::limits::CHANGES_IN_FLIGHT_MAX, 2] {
            assert_eq!((world.node.n_deferred(), world.packets(client).len()), (n_calls, 0));
            world.node.answer_calls(n_calls);
            world.send(client, &[]);
        }
        assert_eq!((world.packets(client).len(), world.n_bindings_to(QUEUE)), (1, n_bindings));
    }
}

#[test]
fn filter_that_a_packet_repeats_keeps_its_last_options() {
    let mut world = world();
    let (client, ..) = world.resume("a");
    world.subscribe(client, "t", 1);
    world.ask(client, &packet(0x82, &[&[0, 1, 0], &text("t"), &[0], &text("t"), &[1]]));
    world.drop_socket(client);
    let sender = world.clean("b");
    world.send(sender, &publish(0x32, "t", 9, "m"));
    assert_eq!(world.resume("a").2, [publish(0x32, "t", 1, "m")]);
    assert_eq!(world.n_bindings_to(QUEUE), 1);
}
