//! Refusals, lost messages and damage, which must cost no acknowledged state.

use leveret_frontend::contract::Broker;
use leveret_model::command::{PermissionSpec, VhostLimit};
use leveret_model::names::MQTT_STORE;
use leveret_model::record::sections::{Section, SectionKind, SectionsBuf};
use leveret_model::{Body, Command, ExchangeDeclare, NewRecord, Table, Timestamp};
use leveret_settings::values::ByteSize;

use super::*;
use crate::Settings;
use crate::limits::{FILTER_BYTES_MAX, QOS2_UNCHECKED_MAX, SESSION_SHARES_MAX, TOMBSTONE_MS};
use crate::store::Store;
use crate::store::entry::{Entry, Kind, Stamp, StoredMessage};

const QUOTA_EXCEEDED: u8 = 0x97;

#[test]
fn id_of_a_vanished_qos_2_delivery_is_released_before_further_ones() {
    let mut world = world();
    let (client, ..) = world.resume("a");
    world.subscribe(client, "t", 2);
    let sender = world.clean("b");
    world.send(sender, &packet(0x34, &[&text("t"), &[0, 8, 5, 0x02, 0, 0, 0, 1], b"expires"]));
    assert_eq!(world.packets(client).len(), 1);
    world.crash();
    world.pass(3_000);
    let ((client, _, resent), sender) = (world.resume("a"), world.clean("b"));
    assert_eq!(resent, NOTHING);
    world.send(sender, &publish(0x34, "t", 9, "next"));
    assert_eq!(world.packets(client), [ack(0x62, 1), publish(0x34, "t", 2, "next")]);
}

#[test]
fn shared_subscription_without_a_queue_is_refused_and_forgotten() {
    let mut world = world();
    let (client, ..) = world.resume("a");
    world.subscribe(client, "t", 1);
    let limit =
        Command::SetVhostLimit { vhost: "/".into(), limit: VhostLimit::Queues, value: Some(1) };
    world.node.apply(&limit).unwrap();
    let both = packet(0x82, &[&[0, 1, 0], &text("$share/g/t"), &[1], &text("u"), &[1]]);
    assert_eq!(world.ask(client, &both), [[0x90, 5, 0, 1, 0, QUOTA_EXCEEDED, 1]]);
    assert!(world.resume("a").1);
}

#[test]
fn discarding_a_shared_subscription_needs_its_permission() {
    let mut world = world();
    let (member, ..) = world.resume("a");
    world.subscribe(member, "$share/g/t", 1);
    world.drop_socket(member);
    let (user, vhost, none) = ("guest".into(), "/".into(), || "^$".into());
    let spec = PermissionSpec { user, vhost, configure: none(), write: none(), read: none() };
    world.node.apply(&Command::SetPermission(spec)).unwrap();
    assert_eq!(world.try_connect(&connect_packet("a", CLEAN, NO_PROPERTIES, &[])).1, [0, 0x87]);
    world.pass(10_000);
    assert!(world.has_queue("mqtt-subscription-$share/g/t-shared"));
}

fn declare_late_exchange(world: &mut World) {
    let exchange = ExchangeDeclare {
        vhost: "/".into(),
        name: "late".into(),
        kind: "topic".into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Table::new(),
        user: "guest".into(),
    };
    world.node.apply(&Command::DeclareExchange(exchange)).unwrap();
}

#[test]
fn will_has_a_bounded_delay_and_waits_for_its_exchange() {
    let mut world = World::new(Settings { exchange: "late".into(), ..settings() });
    let will = [&[5, 0x18, 0xFF, 0, 0, 0][..], &text("w"), &text("gone")].concat();
    let (client, ..) = world.try_connect(&connect_packet("a", CLEAN | 0x0C, NO_PROPERTIES, &will));
    world.drop_socket(client);
    world.pass(62_000);
    declare_late_exchange(&mut world);
    let watcher = world.clean("watcher");
    world.subscribe(watcher, "w", 0);
    world.pass(20_000);
    assert_eq!(world.packets(watcher), [publish(0x30, "w", 0, "gone")]);
}

#[test]
fn refused_will_is_not_replaced_by_the_next_of_its_client() {
    let mut world = World::new(Settings { exchange: "late".into(), ..settings() });
    for payload in ["first", "second"] {
        let will = [NO_PROPERTIES, &text("w"), &text(payload)].concat();
        let client = world.open();
        world.send(client, &connect_packet("a", CLEAN | 0x0C, NO_PROPERTIES, &will));
        world.pass(crate::limits::TAKEOVER_WAIT_MS);
        assert_eq!(world.packets(client)[0][..4], [0x20, 11, 0, 0]);
        world.drop_socket(client);
    }
    world.crash();
    declare_late_exchange(&mut world);
    let watcher = world.clean("watcher");
    world.subscribe(watcher, "w", 0);
    world.pass(30_000);
    let mut wills = world.packets(watcher);
    wills.sort();
    assert_eq!(wills, ["first", "second"].map(|payload| publish(0x30, "w", 0, payload)));
}

#[test]
fn client_is_disconnected_if_a_late_predecessor_replaces_its_will() {
    let mut world = world();
    let will = [NO_PROPERTIES, &text("w"), &text("gone")].concat();
    let (client, ..) = world.try_connect(&connect_packet("a", CLEAN | 0x0C, NO_PROPERTIES, &will));
    let store = world.hub.store(&"/".into(), &world.node.topology());
    let (own, value) = store.lock().get(Kind::Will, "a").unwrap();
    let stamp = Stamp { version: own.version + 100_000, writer: 9 };
    let late = Entry { kind: Kind::Will, key: "a".into(), stamp, value: Some(value) };
    store.lock().apply(late, 100, world.node.now);
    world.pass(100);
    assert_eq!(world.packets(client).last().unwrap()[0], 0xE0);
}

#[test]
fn new_member_gets_nothing_that_was_published_while_its_group_had_none() {
    let mut world = world();
    let (last, client) = (world.clean("a"), world.clean("b"));
    world.subscribe(last, "$share/g/t", 1);
    world.write(last, &disconnect(0));
    let join = packet(0x82, &[&[0, 3, 0], &text("$share/g/t"), &[1]]);
    let answers = world.ask(client, &[publish(0x30, "t", 0, "stray"), join].concat());
    assert_eq!(answers, [[0x90, 4, 0, 3, 0, 1]]);
    world.pass(10_000);
    assert_eq!(world.ask(client, &publish(0x30, "t", 0, "m")), [publish(0x30, "t", 0, "m")]);
}

#[test]
fn undecodable_store_admits_no_client() {
    let mut world = world();
    world.resume("a");
    let stream = world.node.topology().queue("/", MQTT_STORE).unwrap().id;
    let section = Section { kind: SectionKind::MQTT_STORE, version: 1, content: &[] };
    world.node.set_sections(SectionsBuf::new(&[section]).unwrap().view());
    let (address, properties, body) = (&[0, 0], &[0, 0], Body::Inline(&[99]));
    let record =
        NewRecord { address, properties, persistent: true, priority: 0, expires_at: None, body };
    world.node.publish(stream, &record, None);
    world.crash();
    let client = world.open();
    world.send(client, &connect_packet("a", 0, PERSISTENT, &[]));
    world.pass(crate::limits::OPEN_TIMEOUT_MS);
    assert_eq!(world.packets(client), [[0x20, 3, 0, 0x88, 0]]);
}

#[test]
fn retained_write_beats_an_earlier_one_of_a_faster_clock() {
    let (mut store, now) = (Store::new("/".into(), 1, Default::default()), Timestamp(1_000));
    let (properties, payload) = (Box::default(), bytes::Bytes::from("mine").into());
    let stored = StoredMessage { qos: 1, retain: true, properties, expires_at: None, payload };
    let stamp = store.admit_retained(&stored.view("t", b"mine"), &settings(), now).unwrap();
    store.retain(&stored.view("t", b"mine"), stamp, now);
    let ahead = Stamp { version: stamp.version * 2, writer: 2 };
    store.apply(Entry { kind: Kind::Retained, key: "t".into(), stamp: ahead, value: None }, 0, now);
    assert!(matches!(&store.take_batch().0[..], [it] if it.stamp > ahead && it.value.is_some()));
}

#[test]
fn deleted_retained_messages_are_limited_until_they_are_old() {
    let mut world = world();
    let client = world.clean("a");
    let delete =
        |world: &mut World, n: u32| world.ask(client, &publish(0x33, &n.to_string(), 1, ""))[0][4];
    assert!((0..40).any(|n| delete(&mut world, n) == QUOTA_EXCEEDED));
    world.pass(2 * TOMBSTONE_MS);
    assert_eq!(delete(&mut world, 99), 0x10);
}

#[test]
fn filters_shares_and_open_qos_2_exchanges_are_limited() {
    let mut world = world();
    let client = world.clean("a");
    assert_eq!(world.subscribe(client, &"f".repeat(FILTER_BYTES_MAX + 1), 0).0, QUOTA_EXCEEDED);
    for n in 0..=SESSION_SHARES_MAX {
        let expected = if n < SESSION_SHARES_MAX { 0 } else { QUOTA_EXCEEDED };
        assert_eq!(world.subscribe(client, &format!("$share/g/{n}"), 0).0, expected);
    }
    let mut world = World::new(Settings { max_session_bytes: ByteSize(1), ..settings() });
    let (client, ..) = world.resume("a");
    let mut ids = 1..;
    let refused = ids.find(|id| world.ask(client, &publish(0x34, "t", *id, "m"))[0][4] != 0x10);
    assert_eq!(refused, Some(QOS2_UNCHECKED_MAX as u16 + 1));
}
