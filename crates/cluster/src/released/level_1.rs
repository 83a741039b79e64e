//! The commands and records that 0.2.0 added, and the forms in which it stores a federation
//! exchange, a link's owner and an ASCII pattern. Those forms are spelled out here, so that they do
//! not follow the code that converts them.

pub(super) mod frames;

use leveret_model::command::{ApplyTo, PermissionSpec, PolicySpec, TopicPermissionSpec};
use leveret_model::{
    Command, ExchangeDeclare, ParameterValue, QueueDeclare, QueueId, Table, Value,
};

use super::V0_2;
use crate::ids::{Incarnation, NodeId, ReplicaId};
use crate::metadata::{ClusterCommand, FeatureLevel, ReplicaAssignment, ReplicaRole};

/// The vhost and the user that the commands need.
pub(crate) const VHOST: &str = "v";
pub(crate) const USER: &str = "u";

/// The stored form of `^\w+$`.
pub(crate) const ASCII_WORD: &str = "(?#ascii 1)^[[:word:]]+$";

pub(crate) fn object(fields: &[(&str, ParameterValue)]) -> ParameterValue {
    let field = |(key, value): &(&str, ParameterValue)| ((*key).into(), value.clone());
    ParameterValue::Object(fields.iter().map(field).collect())
}

pub(crate) fn queue_declare(name: &str, durable: bool) -> QueueDeclare {
    QueueDeclare {
        vhost: VHOST.into(),
        name: name.into(),
        server_named: false,
        durable,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: USER.into(),
        id: None,
    }
}

pub(crate) fn policy(name: &str, pattern: &str, key: &str) -> PolicySpec {
    PolicySpec {
        vhost: VHOST.into(),
        name: name.into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::Queues,
        priority: -3,
        definition: vec![(key.into(), 9.into())],
    }
}

/// An `x-federation-upstream` exchange, as a fanout with a marker argument.
pub(crate) fn federation_exchange(durable: bool) -> ExchangeDeclare {
    let mut arguments = Table(vec![("x-max-hops".into(), Value::Int(2))]);
    arguments.insert("x-downstream-name", "east");
    arguments.insert("x-leveret-exchange-type", "x-federation-upstream");
    ExchangeDeclare {
        vhost: VHOST.into(),
        name: "federated".into(),
        kind: "fanout".into(),
        durable,
        auto_delete: false,
        internal: true,
        arguments,
        user: USER.into(),
    }
}

/// Shovels with each kind of owner and with none, an upstream, and an upstream set.
pub(crate) fn links() -> Vec<Command> {
    let owner = |kind: &str, name: &str, more: &[(&str, ParameterValue)]| {
        let since = ParameterValue::Integer(1_700_000_000_123);
        let fields = [("kind", kind.into()), ("name", name.into()), ("since", since)];
        ("leveret-owner", object(&[&fields[..], more].concat()))
    };
    let put = |component: &str, name: &str, value| Command::PutParameter {
        vhost: VHOST.into(),
        component: component.into(),
        name: name.into(),
        value,
    };
    let shovel = |name, owner: &[(&str, ParameterValue)]| {
        let ends = [
            ("src-uri", "amqp://".into()),
            ("src-queue", "from".into()),
            ("dest-uri", "amqp://".into()),
            ("dest-queue", "to".into()),
        ];
        put("shovel", name, object(&[&ends[..], owner].concat()))
    };
    let upstream =
        [("uri", "amqp://".into()), owner("user", USER, &[("downstream", "west".into())])];
    let member = |exchange: &str| {
        object(&[
            ("upstream", "up".into()),
            ("exchange", exchange.into()),
            owner("operator", "", &[]),
        ])
    };
    vec![
        shovel("by-operator", &[owner("operator", "", &[])]),
        shovel("by-user", &[owner("user", USER, &[])]),
        shovel("by-token", &[owner("external", "token", &[])]),
        shovel("stopped", &[]),
        put("federation-upstream", "up", object(&upstream)),
        put("federation-upstream-set", "set", ParameterValue::List(vec![member("a"), member("b")])),
    ]
}

/// Every command with a pattern, spelled out. The operator policy `unicode` is as 0.1.0 stored it.
pub(crate) fn patterns() -> Vec<Command> {
    let definition = object(&[("max-length", 9.into())]);
    let as_parameter = [
        ("pattern", "(?#ascii 2)^-[[:digit:]]$".into()),
        ("definition", definition),
        ("priority", 1.into()),
        ("apply-to", "queues".into()),
    ];
    vec![
        Command::SetPermission(PermissionSpec {
            user: USER.into(),
            vhost: VHOST.into(),
            configure: ASCII_WORD.into(),
            write: "(?#ascii 1)^[[:^space:]]+$".into(),
            read: r"^\w+$".into(),
        }),
        Command::SetTopicPermission(TopicPermissionSpec {
            user: USER.into(),
            vhost: VHOST.into(),
            exchange: "amq.topic".into(),
            write: ASCII_WORD.into(),
            read: "(?#ascii 2)^[[:digit:]x]".into(),
        }),
        Command::PutPolicy(policy("ascii", ASCII_WORD, "requeue-limit")),
        Command::PutOperatorPolicy(policy("unicode", r"^\w+$", "max-length")),
        Command::PutOperatorPolicy(policy(
            "ascii",
            "(?#ascii 1)^[[:space:]]",
            "visibility-timeout",
        )),
        Command::PutParameter {
            vhost: VHOST.into(),
            component: "policy".into(),
            name: "digit".into(),
            value: object(&as_parameter),
        },
    ]
}

#[test]
fn commands_keep_their_released_bytes() {
    let id = Some(QueueId(300));
    let delete = Command::DeleteQueue { vhost: VHOST.into(), name: "q".into(), id };
    let declare = || Box::new(Command::DeclareQueue(queue_declare("q", false)));
    let added = vec![
        Command::InEpoch { epoch: 1 << 33, command: Box::new(delete) },
        Command::Mirrored { queue: None, command: declare() },
        Command::Mirrored { queue: id, command: declare() },
        Command::DeclareExchange(federation_exchange(true)),
    ];
    V0_2.check_embedded("commands", &[added, links(), patterns()].concat());
}

#[test]
fn cluster_commands_and_replicas_keep_their_released_bytes() {
    let (node, level) = (NodeId(2), FeatureLevel::V1);
    let members = vec![(node, Incarnation(3)), (NodeId(4), Incarnation(300))];
    let commands = [
        ClusterCommand::RaiseFeatureLevel { level, members },
        ClusterCommand::SetIdentity { node, name: "n".into(), address: "h:1".into() },
        ClusterCommand::Revive { node },
    ];
    V0_2.check_embedded("cluster-commands", &commands);
    let role = ReplicaRole::Electable;
    V0_2.check_embedded(
        "replicas",
        &[ReplicaAssignment { node, rid: ReplicaId(3), role, member: true }],
    );
}
