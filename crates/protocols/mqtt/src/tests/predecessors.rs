//! Connections that go on after their client has moved to another node.

use std::sync::Arc;
use std::task::Waker;

use leveret_frontend::contract::Protocol;
use leveret_frontend::{NodeProcess, Output};
use leveret_model::Timestamp;

use super::*;
use crate::limits::{TAKEOVER_WAIT_MS, TOMBSTONE_MS};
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
