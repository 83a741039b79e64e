//! The log commands of 0.3.0, with every variant nested in them.

mod frames;

use leveret_model::auth::Dialect;
use leveret_model::command::{
    ArgumentsSpec, LinkSpec, Pause, PauseSpec, PermissionSpec, UserSpec, VhostSpec,
};
use leveret_model::link::{
    Countdown, Landmark, LinkProgress, ProgressKey, ProgressSpec, StreamPosition, Tap,
};
use leveret_model::parameter::owner::{Owner, Ownership};
use leveret_model::{
    BindingSpec, Command, Destination, ExchangeDeclare, QueueDeclare, QueueId, ResourceKind, Table,
    Timestamp, TopologyCommand, Value,
};

use super::V0_3;
use super::level_1::{USER, VHOST, federation_exchange, object, policy, queue_declare};
use super::samples::{samples, variants};
use crate::consensus::LogCommand;
use crate::ids::NodeId;
use crate::legacy::raft::StoredChange;
use crate::metadata::ClusterCommand;

const AT: Timestamp = Timestamp(1_700_000_000_123);

/// The quorum queue `q`, which is the first queue of a topology.
pub(crate) const QUEUE: QueueId = QueueId(1);

fn table(fields: &[(&str, Value)]) -> Table {
    let mut table = Table::new();
    fields.iter().for_each(|(key, value)| table.insert(*key, value.clone()));
    table
}

fn queue_arguments(delivery_limit: i32) -> Table {
    table(&[
        ("x-queue-type", "quorum".into()),
        ("x-service-bus", true.into()),
        ("x-delivery-limit", Value::Int(delivery_limit)),
    ])
}

/// Commands of every variant. All of them take effect on an empty topology, in this order.
pub(crate) fn topology_commands() -> Vec<TopologyCommand> {
    use TopologyCommand as T;
    let by = |command| T::By { user: USER.into(), command: Box::new(command) };
    let paused = || Some(Pause { by: USER.into(), at: AT });
    samples![
        T::Basic(_) => basic_commands().map(T::Basic),
        T::By { .. } => [by(set_pause(paused()))],
        T::WithDialects { .. } => [with_dialects()],
        T::PutLink(_) => links().map(T::PutLink),
        T::SetLinkProgress(_) => progress().into_iter().map(Box::new).map(T::SetLinkProgress),
        T::SetPause(_) => [None, paused()].map(set_pause),
        T::SetArguments(_) => new_arguments().into_iter().map(T::from);
        unreleased: T::ChangeQueue(_) => [queue_change()],
        T::Create(_) => [creation()],
    ]
}

/// The objects that the other commands need, and those that level 1 stores in an older form.
fn basic_commands() -> [Command; 9] {
    let exchange = |name: &str, kind: &str, arguments| {
        let (name, kind) = (name.into(), kind.into());
        let declare = ExchangeDeclare { name, kind, arguments, ..federation_exchange(true) };
        Command::DeclareExchange(declare)
    };
    let rule = BindingSpec {
        vhost: VHOST.into(),
        source: "topic".into(),
        destination: Destination::Queue("q".into()),
        key: (*b"rule").into(),
        arguments: table(&[("x-sql-filter", "a > 1".into()), ("x-sql-action", "SET b = 2".into())]),
    };
    let queue = QueueDeclare { arguments: queue_arguments(9), ..queue_declare("q", true) };
    [
        Command::PutVhost(VhostSpec { name: VHOST.into(), ..VhostSpec::default() }),
        Command::PutUser(UserSpec { name: USER.into(), password: None, tags: Vec::new() }),
        Command::DeclareQueue(queue),
        Command::DeclareQueue(queue_declare("cafe", true)),
        Command::DeclareQueue(queue_declare("café", true)),
        Command::PutPolicy(policy("ascii", r"^caf\w$", "max-length")),
        exchange("federated", "x-federation-upstream", table(&[("x-max-hops", Value::Int(2))])),
        exchange("topic", "x-service-bus-topic", Table::new()),
        Command::Bind(rule),
    ]
}

fn with_dialects() -> TopologyCommand {
    let dialects = variants![Dialect::Ascii, Dialect::Unicode];
    let command = Command::SetPermission(PermissionSpec {
        user: USER.into(),
        vhost: VHOST.into(),
        configure: r"^\w+$".into(),
        write: r"^\w+$".into(),
        read: r"^\d$".into(),
    });
    TopologyCommand::WithDialects { command, dialects: [dialects[0], dialects[1], dialects[1]] }
}

/// A shovel with each kind of owner, named `0`, `1` and `2`, and an upstream.
fn links() -> impl Iterator<Item = LinkSpec> {
    let owners = samples![
        Owner::Operator => [Owner::Operator],
        Owner::User(_) => [Owner::User(USER.into())],
        Owner::External(_) => [Owner::External("token".into())],
    ];
    let shovel = |(number, owner): (usize, Owner)| LinkSpec {
        vhost: VHOST.into(),
        component: "shovel".into(),
        name: number.to_string().into(),
        value: object(&[
            ("src-uri", "amqp://".into()),
            ("src-queue", "from".into()),
            ("dest-uri", "amqp://".into()),
            ("dest-queue", "to".into()),
        ]),
        ownership: Ownership { owner, since: AT, downstream_name: None },
    };
    let downstream_name = Some("west".into());
    let upstream = LinkSpec {
        vhost: VHOST.into(),
        component: "federation-upstream".into(),
        name: "up".into(),
        value: object(&[("uri", "amqp://".into())]),
        ownership: Ownership { owner: Owner::Operator, since: AT, downstream_name },
    };
    owners.into_iter().enumerate().map(shovel).chain([upstream])
}

/// The key of the progress of the shovel `0`.
pub(crate) fn shovel_key() -> ProgressKey {
    ProgressKey::Parameter { vhost: VHOST.into(), component: "shovel".into(), name: "0".into() }
}

pub(crate) fn link_progress() -> LinkProgress {
    let landmark = Some(Landmark { offset: 299, digest: 1 << 60 });
    LinkProgress {
        revision: 3,
        defined_at: Some(AT),
        stream: Some(StreamPosition { selection: 4, stream_id: Some(5), next: 300, landmark }),
        countdown: Some(Countdown { definition: 6, n_remaining: 70_000 }),
        tap: Some(Tap { queue: "tap".into(), exchange: "x".into(), key: "k".into() }),
        downstream_name: Some("west".into()),
    }
}

fn progress() -> Vec<ProgressSpec> {
    let keys = samples![
        ProgressKey::Parameter { .. } => [shovel_key()],
        ProgressKey::Static { .. } => [ProgressKey::Static { name: "s".into(), node: "n".into() }],
    ];
    let removed_and_set = |key: ProgressKey| {
        [
            ProgressSpec { key: key.clone(), progress: None, if_defined_at: None },
            ProgressSpec { key, progress: Some(link_progress()), if_defined_at: Some(AT) },
        ]
    };
    keys.into_iter().flat_map(removed_and_set).collect()
}

fn set_pause(pause: Option<Pause>) -> TopologyCommand {
    let spec = PauseSpec { vhost: VHOST.into(), name: "q".into(), id: QUEUE, pause };
    TopologyCommand::SetPause(Box::new(spec))
}

fn queue_change() -> TopologyCommand {
    TopologyCommand::from(leveret_model::command::QueueChange {
        vhost: VHOST.into(),
        name: "q".into(),
        id: QUEUE,
        expected: None,
        arguments: queue_arguments(3),
        history: leveret_model::queue_meta::history::QueueHistory::default(),
    })
}

fn creation() -> TopologyCommand {
    let commands = vec![Command::DeclareQueue(queue_declare("new", true))];
    let name = Some("new".into());
    leveret_model::command::Creation { vhost: VHOST.into(), name, commands }.into()
}

fn new_arguments() -> [ArgumentsSpec; 2] {
    let spec = |name: &str, kind, id, arguments| ArgumentsSpec {
        vhost: VHOST.into(),
        name: name.into(),
        kind,
        id,
        arguments,
    };
    [
        spec("q", ResourceKind::Queue, Some(QUEUE), queue_arguments(4)),
        spec("topic", ResourceKind::Exchange, None, table(&[("x-message-ttl", Value::Int(5000))])),
    ]
}

#[test]
fn topology_commands_keep_their_released_bytes() {
    V0_3.check_embedded("topology-commands", &topology_commands());
}

#[test]
fn log_commands_and_their_stored_forms_keep_their_released_bytes() {
    let drain = || ClusterCommand::Drain { node: NodeId(2) };
    let commands = samples![
        LogCommand::Topology(_) => [LogCommand::Topology(set_pause(None))],
        LogCommand::Cluster(_) => [LogCommand::Cluster(drain())];
        unreleased:
        LogCommand::Room(_) => [LogCommand::Room(crate::metadata::RoomReport {
            queue: QueueId(7),
            node: NodeId(2),
            rid: crate::ids::ReplicaId(3),
            needed_bytes: Some(1 << 20),
            is_partial: true,
        })],
    ];
    let older = Command::DeleteVhost { name: VHOST.into() };
    let changes = samples![
        StoredChange::Topology(_) => [StoredChange::Topology(older)],
        StoredChange::Cluster(_) => [StoredChange::Cluster(drain())],
        StoredChange::Current(_) => commands.into_iter().map(StoredChange::Current),
    ];
    V0_3.check_embedded("log-commands", &changes);
}
