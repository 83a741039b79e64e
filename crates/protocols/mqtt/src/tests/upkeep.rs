//! Settings that change while sessions exist.

use leveret_frontend::contract::Broker;
use leveret_model::QueueKind;
use leveret_settings::mqtt::DurableQueueType;

use super::*;
use crate::Settings;
use crate::limits::CHANGES_IN_FLIGHT_MAX;
use crate::store::entry::{Kind, SessionRecord, Value};

const QUEUE: &str = "mqtt-subscription-aqos1";

fn with_expiry(max_session_expiry_interval_seconds: u32) -> Settings {
    Settings { max_session_expiry_interval_seconds, ..settings() }
}

/// Returns a broker where `a`, which asks for 60 s, is offline and has one message.
fn sleeping(limit_s: u32, filter: &str) -> World {
    let mut world = World::new(with_expiry(limit_s));
    let ((client, ..), sender) = (world.resume("a"), world.clean("b"));
    world.subscribe(client, filter, 1);
    world.drop_socket(client);
    world.send(sender, &publish(0x32, "t", 9, "m"));
    world
}

#[test]
fn raised_limit_reaches_an_offline_session_up_to_its_own_expiry() {
    for changes_queues in [true, false] {
        for (limit_s, offline_ms, n_messages) in
            [(3600, 50_000, 1), (u32::MAX, 50_000, 1), (3600, 70_000, 0)]
        {
            let mut world = sleeping(10, "t");
            world.node.environment.level.set(if changes_queues { 4 } else { 2 });
            world.restart_with(with_expiry(limit_s));
            world.pass(offline_ms);
            assert_eq!(world.has_queue(QUEUE), n_messages > 0);
            assert_eq!(world.resume("a").2.len(), n_messages);
        }
    }
}

#[test]
fn raised_limit_reaches_a_session_whose_record_has_the_former_limit() {
    for (filter, changes_queues) in [("t", true), ("t", false), ("$share/g/t", true)] {
        let mut world = sleeping(10, filter);
        let store = world.hub.store(&"/".into(), &world.node.topology());
        let (stamp, value) = store.lock().get(Kind::Session, "a").unwrap();
        let Value::Session(record) = &*value else { panic!("{value:?}") };
        let limited = Value::Session(SessionRecord { expiry_s: 10, ..record.clone() });
        store.lock().write_after(Kind::Session, &"a".into(), stamp, Some(limited));
        world.pass(1_000);
        world.node.environment.level.set(if changes_queues { 4 } else { 2 });
        world.restart_with(with_expiry(3600));
        world.pass(100_000);
        assert_eq!(world.resume("a").2.len(), 1, "{filter} {changes_queues}");
    }
}

#[test]
fn lowered_limit_ends_an_offline_session_and_spares_an_imported_one() {
    let mut world = sleeping(3600, "t");
    world.import("mqtt-subscription-importedqos1", 3_600_000, &["t"]);
    world.restart_with(with_expiry(10));
    world.pass(20_000);
    assert!(!world.has_queue(QUEUE) && world.has_queue("mqtt-subscription-importedqos1"));
}

#[test]
fn queue_stays_classic_if_a_policy_for_quorum_queues_could_remove_its_messages() {
    use leveret_model::command::{ApplyTo, Command, PolicySpec};

    for key in ["max-length", "max-length-bytes", "message-ttl", "expires", "delivery-limit"] {
        let durable_queue_type = DurableQueueType::Quorum;
        let mut world = World::new(Settings { durable_queue_type, ..with_expiry(u32::MAX) });
        let policy = PolicySpec {
            vhost: "/".into(),
            name: "limits".into(),
            pattern: ".*".into(),
            apply_to: ApplyTo::QuorumQueues,
            priority: 0,
            definition: vec![(key.into(), 1_000_000.into())],
        };
        world.node.apply(&Command::PutPolicy(policy)).unwrap();
        world.import(QUEUE, 30_000, &["t"]);
        world.pass(60_000);
        let topology = world.node.topology();
        let queue = topology.queue("/", QUEUE).unwrap();
        assert_eq!(queue.kind, QueueKind::Classic);
        assert!(matches!(world.hub.check_conversion(queue, &topology), Some(Err(_))));
    }
}

#[test]
fn imported_queues_get_the_expiry_and_the_type_in_bounded_steps() {
    let durable_queue_type = DurableQueueType::Quorum;
    let mut world = World::new(Settings { durable_queue_type, ..with_expiry(u32::MAX) });
    let names = Vec::from_iter((0..10).map(|n| format!("mqtt-subscription-{n}qos1")));
    names.iter().for_each(|name| world.import(name, 30_000, &["t"]));
    world.import("application", 3_600_000, &[]);
    let sender = world.clean("b");
    world.node.defer = true;
    world.send(sender, &publish(0x32, "t", 9, "m"));
    world.pass(2_000);
    assert_eq!(world.node.n_deferred(), CHANGES_IN_FLIGHT_MAX);
    let is_awaited = |world: &World| {
        let topology = world.node.topology();
        world.hub.awaits_conversion(topology.queue("/", &names[0]).unwrap(), &topology)
    };
    assert!(is_awaited(&world));
    world.node.defer = false;
    world.node.answer_calls(CHANGES_IN_FLIGHT_MAX);
    world.pass(60_000);
    assert!(!is_awaited(&world));
    let properties = |name: &str| {
        let queue = world.node.topology().queue("/", name).cloned().unwrap();
        (queue.kind, queue.settings.expires)
    };
    assert!(names.iter().all(|name| properties(name) == (QueueKind::Quorum, None)));
    assert_eq!(properties("application"), (QueueKind::Classic, Some(3_600_000)));
    assert_eq!(world.resume("0").2, [publish(0x32, "t", 1, "m")]);
}
