//! Connections that go on after their client has moved to another node.

use std::sync::Arc;
use std::task::Waker;

use leveret_frontend::contract::Protocol;
use leveret_frontend::{NodeProcess, Output};
use leveret_model::command::QueueClaim;
use leveret_model::{Command, Timestamp};

use super::*;
use crate::limits::{EXPIRY_GRACE_MS, TAKEOVER_WAIT_MS, TOMBSTONE_MS};
use crate::store::Store;
use crate::store::entry::{Entry, Kind, Qos2State, Stamp, Value};

const QUEUE: &str = "mqtt-subscription-aqos1";

fn cluster_node() -> World {
    let mut world = world();
    world.node.environment.process = Some(NodeProcess { node: 1, incarnation: 1 });
    world
}

/// Returns a deletion for the client `a` with the stamp of another node's claim.
fn foreign(kind: Kind, at: Timestamp) -> Entry {
    let stamp = Store::new("/".into(), 9, Arc::default()).new_claim("a", at);
    Entry { kind, key: "a".into(), stamp, value: None }
}

fn stamp(world: &World, kind: Kind) -> Stamp {
    world.store().lock().get(kind, "a").unwrap().0
}

/// Opens a connection that waits for [`TAKEOVER_WAIT_MS`] after its claim.
fn open_slowly(world: &mut World, connect: &[u8]) -> ConnectionId {
    let stuck = ConnectionId(1_000);
    world.store().lock().presences.claim(&"a".into(), stuck, Waker::noop(), Stamp::default());
    let client = world.open();
    assert_eq!(world.ask(client, connect), NOTHING);
    client
}

fn with_will() -> Vec<u8> {
    let will = [NO_PROPERTIES, &text("w"), &text("gone")].concat();
    connect_packet("a", 0x0C, PERSISTENT, &will)
}

#[test]
fn late_claim_loses_to_that_of_a_later_connect() {
    let mut world = cluster_node();
    let client = world.open();
    world.drive(client, |connection, node| {
        connection.receive(&with_will(), node.now, node, &mut Output::new());
    });
    let successor = foreign(Kind::Session, world.node.now.plus(1_000));
    world.node.now = world.node.now.plus(2_000);
    world.send(client, &[]);
    assert!(stamp(&world, Kind::Session) < successor.stamp);
}

#[test]
fn late_will_and_replay_lose_to_an_unseen_successor() {
    let mut world = world();
    world.retain("t", "m");
    let client = open_slowly(&mut world, &with_will());
    let successor = foreign(Kind::Session, world.node.now.plus(1_000));
    world.pass(TAKEOVER_WAIT_MS);
    world.packets(client);
    world.subscribe(client, "t", 1);
    assert!(stamp(&world, Kind::Will) < successor.stamp);
    assert!(stamp(&world, Kind::Replay) < successor.stamp);
}

#[test]
fn holder_overwrites_a_state_that_a_predecessor_has_stamped_with_the_time() {
    for has_gap in [false, true] {
        let mut world = world();
        let client = world.resume("a").0;
        world.send(client, &publish(0x34, "t", 1, "m"));
        let value = Some(Arc::new(Value::Qos2(Qos2State::default())));
        let late = Entry { value, ..foreign(Kind::Qos2, world.node.now.plus(1_000)) };
        world.append_entry(late.clone());
        world.pass(2_000);
        world.store().lock().has_gap = has_gap;
        world.drop_socket(client);
        assert_eq!(stamp(&world, Kind::Qos2) == late.stamp, has_gap);
    }
}

#[test]
fn clean_start_beats_a_state_that_arrives_later() {
    let mut world = cluster_node();
    let value = Some(Arc::new(Value::Qos2(Qos2State::default())));
    let late = Entry { value, ..foreign(Kind::Qos2, world.node.now) };
    world.pass(1_000);
    world.try_connect(&connect_packet("a", CLEAN, PERSISTENT, &[]));
    world.append_entry(late);
    world.pass(1_000);
    assert!(world.store().lock().get(Kind::Qos2, "a").is_none());
}

#[test]
fn late_clean_start_deletes_no_queue() {
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "t", 1);
    world.drop_socket(first);
    let client = open_slowly(&mut world, &connect_packet("a", CLEAN, PERSISTENT, &[]));
    world.node.now = world.node.now.plus(TAKEOVER_WAIT_MS);
    world.append_entry(foreign(Kind::Session, world.node.now));
    world.send(client, &[]);
    assert!(world.is_closed(client) && world.has_queue(QUEUE));
}

#[test]
fn late_unsubscribe_removes_no_binding() {
    let mut world = cluster_node();
    let client = world.resume("a").0;
    world.subscribe(client, "t", 1);
    world.append_entry(foreign(Kind::Session, world.node.now.plus(1_000)));
    let unsubscribe = packet(0xA2, &[&[0, 2, 0], &text("t")]);
    assert_eq!(world.ask(client, &unsubscribe), [disconnect(0x8E)]);
    assert_eq!(world.n_bindings_to(QUEUE), 1);
}

#[test]
fn clean_session_unsubscribes_without_the_store() {
    let mut world = cluster_node();
    let client = world.clean("a");
    world.subscribe(client, "t", 1);
    let before = world.store().lock().take_batch().1;
    let unsubscribe = packet(0xA2, &[&[0, 2, 0], &text("t")]);
    assert_eq!(world.ask(client, &unsubscribe)[0][0], 0xB0);
    assert_eq!(world.store().lock().take_batch().1, before);
}

#[test]
fn write_under_an_old_claim_outlasts_a_gap_only_with_that_claim() {
    let mut world = world();
    world.resume("a");
    let (claim, session) = world.store().lock().get(Kind::Session, "a").unwrap();
    let entry = Entry { kind: Kind::Session, key: "a".into(), stamp: claim, value: Some(session) };
    let now = world.node.now.plus(2 * TOMBSTONE_MS);
    for (claim_offset, n_discarded) in [(5, 1), (15, 0)] {
        let mut store = Store::new("/".into(), claim.writer, Arc::default());
        store.apply(entry.clone(), claim_offset, now);
        let first = store.stamp_under(claim, Kind::Qos2, "a", 0);
        store.write(Kind::Qos2, &entry.key, first, Some(Value::Qos2(Qos2State::default())));
        assert_eq!(store.discard_outdated(10, now), n_discarded);
    }
}

/// Lets the calls that `start` causes wait, as they do on a node that stalls.
fn stall(world: &mut World, start: impl FnOnce(&mut World)) {
    world.node.defer = true;
    start(world);
    world.node.defer = false;
    assert_ne!(world.node.n_deferred(), 0);
}

fn end_stall(world: &mut World) {
    world.node.answer_calls(world.node.n_deferred());
    world.pass(1_000);
}

fn assert_receives(world: &mut World, client: ConnectionId) {
    let publisher = world.clean("publisher");
    world.send(publisher, &publish(0x32, "t", 1, "m"));
    let packets = world.packets(client);
    assert!(matches!(&packets[..], [only] if only.ends_with(b"m")), "{packets:?}");
}

fn assert_receives_offline(world: &mut World, client_id: &str) {
    let publisher = world.clean("publisher");
    world.send(publisher, &publish(0x32, "t", 1, "m"));
    let packets = world.resume(client_id).2;
    assert!(matches!(&packets[..], [only] if only.ends_with(b"m")), "{packets:?}");
}

fn unsubscribe(filter: &str) -> Vec<u8> {
    packet(0xA2, &[&[0, 2, 0], &text(filter)])
}

#[test]
fn stalled_unbind_spares_the_subscription_of_a_successor() {
    let resubscribe = packet(0x82, &[&[0, 2, 0], &text("t"), &[2]]);
    for flags in [0, CLEAN] {
        for mut world in [cluster_node(), world()] {
            let first = world.resume("a").0;
            world.subscribe(first, "t", 1);
            stall(&mut world, |world| world.send(first, &unsubscribe("t")));
            let second = world.try_connect(&connect_packet("a", flags, PERSISTENT, &[])).0;
            world.subscribe(second, "t", 1);
            end_stall(&mut world);
            assert_receives(&mut world, second);
        }
    }
    // New options replace a binding too.
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "t", 1);
    stall(&mut world, |world| world.send(first, &resubscribe));
    world.node.answer_calls(1);
    stall(&mut world, |world| world.send(first, &[]));
    let second = world.resume("a").0;
    world.subscribe(second, "t", 1);
    end_stall(&mut world);
    assert_receives(&mut world, second);
}

#[test]
fn stalled_unbind_of_a_clean_session_spares_the_next_queue_of_its_name() {
    let mut world = cluster_node();
    let first = world.clean("a");
    world.subscribe(first, "t", 1);
    stall(&mut world, |world| world.send(first, &unsubscribe("t")));
    let second = world.clean("a");
    world.subscribe(second, "t", 1);
    end_stall(&mut world);
    assert_receives(&mut world, second);
}

#[test]
fn stalled_unbind_of_an_imported_queue_spares_the_next_import() {
    const QOS0: &str = "mqtt-subscription-aqos0";
    let mut world = cluster_node();
    world.import(QOS0, 86_400_000, &["t"]);
    world.clean("b");
    let first = world.open();
    stall(&mut world, |world| world.send(first, &connect_packet("a", 0, PERSISTENT, &[])));
    // The unbind follows the bind to the session's own queue.
    while world.n_bindings_to(QUEUE) == 0 {
        world.node.answer_calls(1);
        stall(&mut world, |world| world.send(first, &[]));
    }
    world.clean("a");
    world.import(QOS0, 86_400_000, &["t"]);
    end_stall(&mut world);
    assert_eq!(world.n_bindings_to(QOS0), 1);
}

#[test]
fn stalled_clean_start_spares_the_queue_of_a_successor() {
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "t", 1);
    world.drop_socket(first);
    let clean = open_slowly(&mut world, &connect_packet("a", CLEAN, PERSISTENT, &[]));
    world.node.now = world.node.now.plus(TAKEOVER_WAIT_MS);
    world.store().lock().presences.leave("a", ConnectionId(1_000));
    stall(&mut world, |world| world.send(clean, &[]));
    let second = world.resume("a").0;
    world.subscribe(second, "t", 1);
    end_stall(&mut world);
    assert_receives(&mut world, second);
}

#[test]
fn stalled_end_of_a_session_spares_a_queue_that_is_in_use_again() {
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "t", 1);
    world.drop_socket(first);
    let ended_at = world.node.now.plus(60_000);
    world.pass(59_000);
    stall(&mut world, |world| world.pass(3_000 + 2 * EXPIRY_GRACE_MS));
    // The client's node has a slower clock.
    world.node.now = Timestamp(ended_at.0 - 100);
    let (second, is_present, _) = world.resume("a");
    assert!(is_present);
    world.drop_socket(second);
    end_stall(&mut world);
    assert_receives_offline(&mut world, "a");
}

#[test]
fn stalled_deletion_of_a_shared_queue_spares_a_later_member() {
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "$share/g/t", 1);
    stall(&mut world, |world| world.send(first, &unsubscribe("$share/g/t")));
    world.node.answer_calls(1);
    stall(&mut world, |world| world.pass(1_000));
    // On another node the queue does not count as left behind.
    world.store().lock().index.leftovers.clear();
    let second = world.resume("b").0;
    world.subscribe(second, "$share/g/t", 1);
    world.drop_socket(second);
    end_stall(&mut world);
    assert_receives_offline(&mut world, "b");
}

#[test]
fn session_whose_queue_is_deleted_during_the_takeover_is_not_present() {
    let mut world = cluster_node();
    let first = world.resume("a").0;
    world.subscribe(first, "t", 1);
    world.drop_socket(first);
    let second = open_slowly(&mut world, &connect_packet("a", 0, PERSISTENT, &[]));
    let delete = Command::DeleteQueue { vhost: "/".into(), name: QUEUE.into(), id: None };
    world.node.apply(&delete).unwrap();
    world.pass(TAKEOVER_WAIT_MS);
    assert_eq!(world.packets(second)[0][2], 0);
    world.store().lock().presences.leave("a", ConnectionId(1_000));
    assert!(!world.resume("a").1);
}

#[test]
fn unsubscribe_is_repeated_after_the_late_claim_of_a_predecessor() {
    let mut world = cluster_node();
    let client = world.resume("a").0;
    world.subscribe(client, "t", 1);
    stall(&mut world, |world| world.send(client, &unsubscribe("t")));
    let claim = QueueClaim { vhost: "/".into(), name: QUEUE.into(), number: None };
    world.node.change_topology(&claim.into());
    end_stall(&mut world);
    assert_eq!(world.packets(client)[0][0], 0xB0);
    assert_eq!(world.n_bindings_to(QUEUE), 0);
}
