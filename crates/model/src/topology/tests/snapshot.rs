//! Tests that a snapshot restores exactly the durable topology.

use super::*;
use crate::command::{TopicPermissionSpec, UserLimit, VhostLimit};

fn restore(topology: &Topology) -> Topology {
    let mut restored = Topology::new(TopologyConfig::default());
    for command in topology.snapshot_commands() {
        restored.apply_ok(command);
    }
    restored
}

fn populated() -> Topology {
    let mut topology = topology();
    topology.exchanges(&[("x", "headers"), ("y", "topic")]);
    topology.queues(&["b", "a", "gone"]);
    topology.apply_ok(Command::DeleteQueue { vhost: "/".into(), name: "gone".into(), id: None });
    let arguments = table(&[("x-max-length", Value::Int(4)), ("foo", Value::Void)]);
    topology.declare(QueueDeclare { arguments, ..queue("c") });
    let name = crate::names::server_named([9; 16]);
    topology.declare(QueueDeclare { server_named: true, ..queue(&name) });
    let arguments = table(&[("b", Value::Int(1)), ("a", Value::Void)]);
    topology.bind_all(&[
        to_queue("y", "a", "a.#"),
        to_exchange("y", "x", "#"),
        BindingSpec { arguments, ..to_queue("x", "b", "") },
    ]);
    let default_queue_type = Some(QueueKind::Quorum);
    topology.apply_ok(Command::PutVhost(VhostSpec {
        name: "/".into(),
        default_queue_type,
        tags: vec!["t".into()],
        ..VhostSpec::default()
    }));
    topology.queues(&["quorum"]);
    topology
}

fn add_records(topology: &mut Topology) {
    topology.apply_ok(Command::SetTracing { vhost: "/".into(), on: true });
    let (limit, value) = (VhostLimit::Queues, Some(1));
    topology.apply_ok(Command::SetVhostLimit { vhost: "/".into(), limit, value });
    let (limit, value) = (UserLimit::Channels, Some(1));
    topology.apply_ok(Command::SetUserLimit { user: "guest".into(), limit, value });
    let spec = PolicySpec {
        vhost: "/".into(),
        name: "p".into(),
        pattern: "^a".into(),
        apply_to: crate::command::ApplyTo::Queues,
        priority: 3,
        definition: vec![("max-length".into(), 9.into())],
    };
    topology.apply_ok(Command::PutPolicy(spec.clone()));
    topology.apply_ok(Command::PutOperatorPolicy(spec));
    topology.apply_ok(Command::PutGlobalParameter { name: "g".into(), value: true.into() });
    topology.apply_ok(Command::PutParameter {
        vhost: "/".into(),
        component: "federation-upstream-set".into(),
        name: "s".into(),
        value: ParameterValue::List(vec![ParameterValue::Object(vec![(
            "upstream".into(),
            "a".into(),
        )])]),
    });
    topology.apply_ok(Command::SetTopicPermission(TopicPermissionSpec {
        user: "guest".into(),
        vhost: "/".into(),
        exchange: "y".into(),
        write: "a".into(),
        read: "b".into(),
    }));
}

#[test]
fn snapshot_restores_the_durable_topology() {
    let mut topology = populated();
    add_records(&mut topology);
    let restored = restore(&topology);
    assert_eq!(restored.snapshot_commands(), topology.snapshot_commands());
    let (old, new) = (topology.vhost("/").unwrap(), restored.vhost("/").unwrap());
    for queue in old.queues() {
        assert_eq!(new.queue(&queue.name), Some(queue));
    }
    for exchange in old.exchanges() {
        assert_eq!(new.exchange(&exchange.name), Some(exchange));
    }
    assert_eq!(old.n_bindings(), new.n_bindings());
    assert_eq!(topology.n_exchanges(), restored.n_exchanges());
    let headers = table(&[("a", Value::Int(3)), ("b", Value::Int(1))]);
    for topology in [&topology, &restored] {
        assert_eq!(topology.reached_with("y", &["a.b"], &headers), ["a", "b"]);
    }
}

#[test]
fn queue_ids_are_not_reused_after_restore() {
    let mut topology = topology();
    topology.queues(&["q"]);
    let last = topology.declare(queue("last")).id;
    topology.apply_ok(Command::DeleteQueue { vhost: "/".into(), name: "last".into(), id: None });
    assert!(restore(&topology).declare(queue("new")).id > last);
}

#[test]
fn snapshot_excludes_transient_topology() {
    let mut topology = populated();
    let before = topology.snapshot_commands();
    topology.apply_ok(Command::DeclareExchange(ExchangeDeclare {
        durable: false,
        ..exchange("transient", "fanout")
    }));
    topology.declare(QueueDeclare { durable: false, ..queue("t") });
    topology.declare(QueueDeclare { exclusive_owner: Some(ConnectionId(1)), ..queue("e") });
    topology.bind_all(&[
        to_queue("y", "t", "k"),
        to_queue("y", "e", "k"),
        to_queue("transient", "a", ""),
        to_exchange("y", "transient", "#"),
    ]);
    assert_eq!(topology.snapshot_commands(), before);
}

#[test]
fn commands_round_trip_through_serde() {
    let mut topology = populated();
    add_records(&mut topology);
    let mut commands = topology.snapshot_commands();
    commands.push(Command::Bind(BindingSpec { key: [0, 255].into(), ..to_queue("x", "b", "") }));
    let text = serde_json::to_string(&commands).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Command>>(&text).unwrap(), commands);
}

#[test]
fn outcomes_and_errors_round_trip_through_serde() {
    let mut topology = populated();
    let outcome = topology.apply_ok(Command::DeclareQueue(queue("new"))).outcome;
    add_records(&mut topology);
    let text = serde_json::to_string(&outcome).unwrap();
    assert_eq!(serde_json::from_str::<Outcome>(&text).unwrap(), outcome);
    let error = topology.apply(&Command::DeclareQueue(queue("amq.x")), NOW).unwrap_err();
    let text = serde_json::to_string(&error).unwrap();
    assert_eq!(serde_json::from_str::<BrokerError>(&text).unwrap(), error);
}

#[test]
fn parameter_values_serialize_as_plain_json() {
    let text = r#"{"a":[1,-2.5,null,true],"b":{"c":"d"}}"#;
    let value: ParameterValue = serde_json::from_str(text).unwrap();
    assert_eq!(value.get("b").and_then(|b| b.get("c")).and_then(|c| c.as_str()), Some("d"));
    assert_eq!(serde_json::to_string(&value).unwrap(), text);
}

#[test]
fn pause_keeps_its_first_author_in_a_snapshot_and_has_events() {
    use crate::command::{Pause, PauseSpec};
    let mut topology = populated();
    let queue = Arc::clone(topology.queue("/", "a").unwrap());
    let mut change = |by: Option<&str>| {
        let pause = by.map(|by| Pause { by: by.into(), at: Timestamp(7) });
        let command = PauseSpec::command(&queue, pause).by(&"ann".into());
        assert!(command.clone().into_legacy().is_err());
        let applied = topology.apply_command(&command).unwrap();
        let events = command.events(&applied, &topology, "node").into_iter();
        let keys = events.map(|event| event.into_message(Timestamp(7)).unwrap().key);
        let restored = topology.deferred_clone()();
        (keys.flatten().collect(), restored.pause_of(&queue).map(|pause| pause.by.to_string()))
    };
    assert_eq!(change(Some("ann")), (b"queue.paused".to_vec(), Some("ann".to_owned())));
    assert_eq!(change(Some("bob")), (Vec::new(), Some("ann".to_owned())));
    assert_eq!(change(None), (b"queue.resumed".to_vec(), None));
}
