//! Tests of the creation, the partitions and the deletion of super streams.

use super::*;
use crate::topology::super_streams::{
    PARTITION_ORDER, PartitionSpec, SuperStreamSpec, stream_arguments,
};

const PARTITIONS_MAX: usize = 1_000;

fn spec(name: &str, keys: &[&str]) -> SuperStreamSpec {
    SuperStreamSpec {
        vhost: "/".into(),
        name: name.into(),
        partitions: keys.iter().map(|key| PartitionSpec::of_key(name, key)).collect(),
        arguments: stream_arguments([("max-age", "1h")]).unwrap(),
    }
}

fn create(topology: &mut Topology, spec: &SuperStreamSpec) -> Result<Outcome, BrokerError> {
    let user = Arc::clone(topology.user("guest").unwrap());
    let creation = topology.super_stream_creation(&user, spec, PARTITIONS_MAX)?;
    Ok(topology.apply_command(&creation.into())?.outcome)
}

fn partitions(topology: &Topology, name: &str) -> Option<Vec<String>> {
    let partitions = topology.vhost("/").unwrap().partitions(name)?;
    Some(partitions.iter().map(|partition| partition.stream.name.to_string()).collect())
}

#[test]
fn super_stream_is_created_whole_or_not_at_all() {
    let mut topology = topology();
    topology.apply_ok(Command::DeclareQueue(queue("sales")));
    let sales = spec("sales", &["west", "east"]);
    assert_eq!(create(&mut topology, &sales), Ok(Outcome::Put { created: true }));
    assert_eq!(create(&mut topology, &sales), Ok(Outcome::Put { created: false }));
    assert_eq!(partitions(&topology, "sales").unwrap(), ["sales-west", "sales-east"]);

    let mut costs = spec("costs", &["0"]);
    costs.partitions.push(PartitionSpec::of_key("sales", "east"));
    assert_eq!(create(&mut topology, &costs), Ok(Outcome::Put { created: false }));
    assert_eq!(partitions(&topology, "costs"), None);
    assert!(topology.queue("/", "costs-0").is_none());
}

#[test]
fn invalid_super_streams_are_refused() {
    let mut topology = topology();
    let keys: Vec<_> = (0..=PARTITIONS_MAX).map(|n| n.to_string()).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    let arguments = stream_arguments([("max-age", "soon")]).unwrap();
    for invalid in [
        spec("s", &[]),
        spec("s", &keys),
        spec("s", &["a", "a"]),
        spec("s", &["a\n"]),
        spec("", &["a"]),
        spec("amq.s", &["a"]),
        SuperStreamSpec { arguments, ..spec("s", &["a"]) },
    ] {
        assert!(create(&mut topology, &invalid).is_err(), "{}", invalid.name);
    }
    assert_eq!((topology.n_queues(), partitions(&topology, "s")), (0, None));
    assert!(stream_arguments([("max-length-bytes", "1gb")]).is_err());
}

#[test]
fn partitions_declared_by_hand_are_ordered_by_number() {
    let mut topology = topology();
    topology.apply_ok(Command::DeclareExchange(exchange("by-hand", "direct")));
    for (name, kind, order) in [
        ("none", "stream", Value::Void),
        ("ten", "stream", "10".into()),
        ("two", "stream", Value::Int(2)),
        ("plain", "classic", Value::Int(0)),
    ] {
        let arguments = table(&[("x-queue-type", kind.into())]);
        topology.apply_ok(Command::DeclareQueue(QueueDeclare { arguments, ..queue(name) }));
        let arguments = table(&[(PARTITION_ORDER, order)]);
        let binding = BindingSpec { arguments, ..to_queue("by-hand", name, name) };
        topology.apply_ok(Command::Bind(binding));
    }
    assert_eq!(partitions(&topology, "by-hand").unwrap(), ["two", "ten", "none"]);
    let vhost = topology.vhost("/").unwrap();
    assert_eq!(vhost.partition_order("ten", None), Some(10));
    assert_eq!(vhost.partition_order("ten", Some("other")), None);
}

#[test]
fn deletion_needs_permissions_on_every_partition_and_spares_the_brokers_exchanges() {
    let mut topology = topology();
    create(&mut topology, &spec("sales", &["0", "1"])).unwrap();
    topology.apply_ok(Command::Bind(to_queue("sales", "sales-0", "again")));
    topology.apply_ok(Command::Bind(to_queue("amq.direct", "sales-0", "")));
    let user = Arc::clone(topology.user("guest").unwrap());
    let deletion = |topology: &Topology, name: &str| {
        topology.super_stream_deletion(&user, &"/".into(), &name.into())
    };
    assert_eq!(deletion(&topology, "sales").unwrap().streams.len(), 2);
    assert!(matches!(deletion(&topology, "amq.direct"), Err(BrokerError::SystemExchange(_))));
    assert!(matches!(deletion(&topology, "absent"), Err(BrokerError::NotFound(_))));

    topology.apply_ok(Command::SetPermission(PermissionSpec {
        user: "guest".into(),
        vhost: "/".into(),
        configure: "^sales(-0)?$".into(),
        write: ".*".into(),
        read: ".*".into(),
    }));
    assert!(matches!(deletion(&topology, "sales"), Err(BrokerError::AccessRefused { .. })));
}
