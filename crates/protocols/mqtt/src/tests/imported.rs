//! Sessions that come with RabbitMQ's definitions.

use leveret_frontend::contract::Broker;
use leveret_model::{BindingSpec, Command, Destination, QueueDeclare, Table};

use super::*;

const QOS0: &str = "mqtt-subscription-aqos0";
const QOS1: &str = "mqtt-subscription-aqos1";

impl World {
    /// Creates a queue as RabbitMQ does for a session of MQTT 3.1.1.
    pub(super) fn import(&mut self, queue: &str, expires_ms: i64, keys: &[&str]) {
        let mut arguments = Table::new();
        arguments.insert("x-expires", expires_ms);
        let declare = QueueDeclare {
            vhost: "/".into(),
            name: queue.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments,
            user: "guest".into(),
            id: None,
        };
        self.node.apply(&Command::DeclareQueue(declare)).unwrap();
        for key in keys {
            let spec = BindingSpec {
                vhost: "/".into(),
                source: "amq.topic".into(),
                destination: Destination::Queue(queue.into()),
                key: key.as_bytes().into(),
                arguments: Table::new(),
            };
            self.node.apply(&Command::Bind(spec)).unwrap();
        }
    }

    pub(super) fn n_bindings_to(&self, queue: &str) -> usize {
        self.node.topology().vhost("/").unwrap().bindings_to_queue(queue).count()
    }
}

#[test]
fn dot_in_an_imported_key_matches_a_dot_and_a_slash() {
    let mut world = world();
    world.import(QOS1, 86_400_000, &["v1.0.#", "a.b.c"]);
    let sender = world.clean("b");
    let topics = ["v1.0/x", "v1/0/x", "a.b/c", "a/b.c"];
    topics.iter().for_each(|topic| world.send(sender, &publish(0x32, topic, 9, "m")));
    let (_, is_present, packets) = world.resume("a");
    let expected = Vec::from_iter((1..).zip(topics).map(|(id, to)| publish(0x32, to, id, "m")));
    assert_eq!((is_present, packets), (true, expected));
}

#[test]
fn filter_with_a_dot_replaces_or_removes_its_imported_binding() {
    let mut world = world();
    world.import(QOS1, 86_400_000, &["v1.0.#", "v2.0.#"]);
    let ((client, ..), sender) = (world.resume("a"), world.clean("b"));
    world.subscribe(client, "v1.0/#", 0);
    let unsubscribe = packet(0xA2, &[&[0, 2, 0], &text("v2.0/#")]);
    assert_eq!(world.ask(client, &unsubscribe), [[0xB0, 4, 0, 2, 0, 0]]);
    for topic in ["v1.0/x", "v1/0/x", "v2.0/x"] {
        world.send(sender, &publish(0x32, topic, 9, "m"));
    }
    assert_eq!(world.packets(client), [publish(0x30, "v1.0/x", 0, "m")]);
    assert_eq!(world.n_bindings_to(QOS1), 1);
}

#[test]
fn qos_0_queue_is_drained_into_the_session_and_then_deleted() {
    let mut world = world();
    world.import(QOS0, 86_400_000, &["$v1.0.#"]);
    let sender = world.clean("b");
    world.send(sender, &publish(0x32, "$v1.0/x", 9, "waiting"));
    let (client, is_present, packets) = world.resume("a");
    assert_eq!((is_present, packets), (true, vec![publish(0x30, "$v1.0/x", 0, "waiting")]));
    world.send(sender, &publish(0x32, "$v1.0/x", 9, "live"));
    assert_eq!(world.packets(client), [publish(0x30, "$v1.0/x", 0, "live")]);
    world.drop_socket(client);
    world.send(sender, &publish(0x32, "$v1.0/x", 9, "offline"));
    assert_eq!(world.resume("a").2, [publish(0x30, "$v1.0/x", 0, "offline")]);
    assert!(!world.has_queue(QOS0));
}

#[test]
fn qos_0_queue_ends_with_its_session() {
    let mut world = world();
    world.import(QOS0, 86_400_000, &["t"]);
    world.clean("a");
    assert!(!world.has_queue(QOS0));
    world.import(QOS0, 86_400_000, &["t"]);
    let (client, ..) = world.resume("a");
    world.drop_socket(client);
    world.pass(70_000);
    assert!(!world.has_queue(QOS0) && !world.has_queue(QOS1));
}

#[test]
fn qos_0_queue_needs_the_permission_to_read_it() {
    let mut world = world();
    world.import(QOS0, 86_400_000, &["t"]);
    world.node.permit(".*", ".*", "amq.topic|qos1$");
    assert_eq!(world.try_connect(&connect_packet("a", 0, PERSISTENT, &[])).1, [0, 0x87]);
}
