//! The engine's types that travel in frames and Raft entries: commands, outcomes and errors.
//! `v1-changes.bin` has one command of most kinds; the commands here add the remaining variants,
//! nested ones included.

use std::sync::Arc;

use leveret_model::auth::{HashAlgorithm, PasswordHash};
use leveret_model::command::{ApplyTo, PolicySpec, UserLimit, VhostLimit, VhostSpec};
use leveret_model::error::{Compared, Inequivalent};
use leveret_model::settings::RetryKind;
use leveret_model::{
    ArgumentError, BrokerError, Command, ConnectionId, ConnectionLimit, DeadLetterStrategy,
    DeadLetterTarget, Deduplication, DelayedRetry, Outcome, Overflow, Permission, QueueDeclare,
    QueueId, QueueKind, QueueMeta, QueueSettings, RecordKind, ResourceKind, ResourceName,
    StreamSettings, Table, Timestamp, Topology, TopologyConfig, Value,
};

use super::V0_1;

fn queue() -> ResourceName {
    ResourceName { kind: ResourceKind::Queue, vhost: "v".into(), name: "q".into() }
}

fn exchange() -> ResourceName {
    ResourceName { kind: ResourceKind::Exchange, vhost: "v".into(), name: "x".into() }
}

fn policy(apply_to: ApplyTo) -> PolicySpec {
    PolicySpec {
        vhost: "v".into(),
        name: "p".into(),
        pattern: "^q".into(),
        apply_to,
        priority: -3,
        definition: vec![("max-length".into(), 9.into())],
    }
}

/// The declaration of a durable queue in the vhost `v`.
fn declare(name: &str, arguments: Table) -> Command {
    Command::DeclareQueue(QueueDeclare {
        vhost: "v".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments,
        user: "u".into(),
        id: None,
    })
}

#[test]
fn commands_keep_their_released_bytes() {
    use ApplyTo::{All, ClassicQueues, Exchanges, Queues, QuorumQueues, Streams};
    use HashAlgorithm::{Md5, Pbkdf2Sha256, Sha256, Sha512};
    let mut all =
        vec![Command::By { user: "by".into(), command: Box::new(declare("q", Table::new())) }];
    let targets = [All, ClassicQueues, Exchanges, Queues, QuorumQueues, Streams];
    all.extend(targets.map(policy).map(Command::PutPolicy));
    all.extend([Md5, Sha256, Sha512, Pbkdf2Sha256].map(|algorithm| Command::SetUserPassword {
        name: "u".into(),
        password: Some(PasswordHash::new(algorithm, b"secret", [7; 32])),
    }));
    all.extend([VhostLimit::Connections, VhostLimit::Queues].map(|limit| Command::SetVhostLimit {
        vhost: "v".into(),
        limit,
        value: Some(300),
    }));
    all.extend([UserLimit::Channels, UserLimit::Connections].map(|limit| Command::SetUserLimit {
        user: "u".into(),
        limit,
        value: Some(300),
    }));
    all.extend([QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream].map(|kind| {
        let default_queue_type = Some(kind);
        Command::PutVhost(VhostSpec { name: "v".into(), default_queue_type, ..Default::default() })
    }));
    V0_1.check_embedded("commands", &all);
}

/// A queue with every setting present, a policy and an operator policy.
fn queue_meta(overflow: Overflow, kind: RetryKind, strategy: DeadLetterStrategy) -> QueueMeta {
    let mut topology = Topology::new(TopologyConfig::default());
    for command in [
        Command::PutVhost(VhostSpec { name: "v".into(), ..VhostSpec::default() }),
        Command::PutPolicy(policy(ApplyTo::Queues)),
        Command::PutOperatorPolicy(policy(ApplyTo::ClassicQueues)),
        declare("q", Table(vec![("x-max-priority".into(), Value::Int(5))])),
    ] {
        topology.apply(&command, Timestamp(1)).unwrap();
    }
    let settings = QueueSettings {
        durable: true,
        auto_delete: false,
        message_ttl: Some(1),
        expires: Some(2),
        max_length: Some(3),
        max_length_bytes: Some(4),
        overflow,
        max_priority: Some(5),
        single_active_consumer: true,
        quorum_consumers: false,
        dead_letter: Some(DeadLetterTarget { exchange: "x".into(), routing_key: Some("k".into()) }),
        dead_letter_strategy: strategy,
        counts_deliveries: true,
        delivery_limit: Some(6),
        consumer_timeout: Some(7),
        delayed_retry: Some(Box::new(DelayedRetry {
            kind,
            min: 8,
            max: 9,
            multiplier: 10,
            jitter: 11,
        })),
        deduplication: Some(Box::new(Deduplication { ttl: Some(12), size: Some(13) })),
        delays_for: Some("d".into()),
        stream: Some(Box::new(StreamSettings {
            max_bytes: Some(14),
            max_age: Some(15),
            segment_bytes: 16,
        })),
    };
    QueueMeta {
        id: QueueId(300),
        exclusive_owner: Some(ConnectionId(17)),
        settings: Arc::new(settings),
        ..QueueMeta::clone(topology.queue("v", "q").unwrap())
    }
}

#[test]
fn outcomes_keep_their_released_bytes() {
    use DeadLetterStrategy::{AtLeastOnce, AtMostOnce};
    let declared = |queue| Outcome::QueueDeclared { created: true, queue: Arc::new(queue) };
    let all = [
        Outcome::Done,
        Outcome::Put { created: true },
        Outcome::Deleted { existed: true },
        Outcome::ExchangeDeclared { created: true },
        declared(queue_meta(Overflow::DropHead, RetryKind::All, AtMostOnce)),
        declared(queue_meta(Overflow::RejectPublish, RetryKind::Failed, AtLeastOnce)),
        declared(queue_meta(Overflow::RejectPublishDlx, RetryKind::Returned, AtMostOnce)),
        Outcome::Bound { created: true },
        Outcome::Unbound { existed: true },
    ];
    V0_1.check_embedded("outcomes", &all);
}

fn simple_errors() -> Vec<BrokerError> {
    use BrokerError as E;
    let (limit, kind) = (300, QueueKind::Quorum);
    vec![
        E::TopicAccessRefused {
            permission: Permission::Write,
            topic: "t".into(),
            exchange: exchange(),
            user: "u".into(),
        },
        E::VhostAccessRefused { vhost: "v".into(), user: "u".into() },
        E::VhostNotFound("v".into()),
        E::NotFound(queue()),
        E::ResourceLocked(queue()),
        E::ExclusiveUse(queue()),
        E::InUse(queue()),
        E::NotEmpty(queue()),
        E::ReservedName(queue()),
        E::SystemExchange(exchange()),
        E::DefaultExchange,
        E::InternalExchange(exchange()),
        E::UnknownExchangeType("t".into()),
        E::InvalidExchangeType("t".into()),
        E::InvalidProperty { property: "p".into(), queue: queue() },
        E::ServerNamed(kind),
        E::NameTooLong(ResourceKind::Queue),
        E::VhostQueueLimit { queue: queue(), limit },
        E::QueueLimit { name: "q".into(), limit },
        E::ExchangeLimit { name: "x".into(), limit },
        E::BindingLimit { vhost: "v".into(), limit },
        E::DeleteFlag { queue: queue(), flag: "f".into(), kind },
        E::GetWithSingleActiveConsumer { queue: queue(), kind },
        E::GlobalQos(queue()),
        E::NotImplemented("n".into()),
        E::Validation("text".into()),
        E::InvalidPattern { pattern: "(".into(), reason: "r".into(), at: 1 },
        E::RecordLimit { kind: RecordKind::Policy, limit },
        E::VhostLimit(limit),
        E::VhostProtected("v".into()),
        E::ShuttingDown,
        E::Internal("text".into()),
        E::HomeNodeDown { queue: queue(), node: "n".into() },
        E::Unsettled("text".into()),
    ]
}

fn nested_errors() -> Vec<BrokerError> {
    use RecordKind as R;
    let compared = |value: &str| Some(Compared { value: value.into(), kind: "long".into() });
    let (received, current) = (compared("1"), compared("2"));
    let inequivalent = Inequivalent { argument: "a".into(), resource: queue(), received, current };
    let mut all = vec![BrokerError::Inequivalent(Box::new(inequivalent))];
    all.extend([Permission::Configure, Permission::Read, Permission::Write].map(|permission| {
        BrokerError::AccessRefused { permission, resource: queue(), user: "u".into() }
    }));
    let limits = [
        ConnectionLimit::NodeConnections,
        ConnectionLimit::UserChannels("u".into()),
        ConnectionLimit::UserConnections("u".into()),
        ConnectionLimit::VhostConnections { vhost: "v".into(), user: "u".into() },
    ];
    all.extend(limits.map(|what| BrokerError::ConnectionLimit { what, limit: 300 }));
    let arguments = [
        ArgumentError::Invalid { argument: "a".into(), resource: queue(), reason: "r".into() },
        ArgumentError::NotForType {
            argument: "a".into(),
            resource: queue(),
            kind: QueueKind::Stream,
        },
        ArgumentError::WrongType { found: "f".into(), argument: "a".into(), resource: queue() },
        ArgumentError::MatchValue("m".into()),
        ArgumentError::MatchType { found: "f".into(), value: "m".into() },
        ArgumentError::ExchangeType("t".into()),
    ];
    all.extend(arguments.map(Box::new).map(BrokerError::InvalidArgument));
    let records = [
        R::GlobalParameter,
        R::OperatorPolicy,
        R::Parameter,
        R::Permission,
        R::Policy,
        R::TopicPermission,
        R::User,
        R::Vhost,
    ];
    all.extend(records.map(|kind| BrokerError::NoSuchRecord { kind, name: "n".into() }));
    all
}

#[test]
fn broker_errors_keep_their_released_bytes() {
    V0_1.check_embedded("errors", &[simple_errors(), nested_errors()].concat());
}
