//! The log commands of 0.3.0 and 0.4.0, with every variant nested in them.

mod frames;

use leveret_model::auth::Dialect;
use leveret_model::command::{
    ArgumentsSpec, ClaimNumber, Creation, LinkSpec, Pause, PauseSpec, PermissionSpec, QueueChange,
    QueueClaim, Unclaimed, UserSpec, VhostSpec,
};
use leveret_model::link::{
    Countdown, Landmark, LinkProgress, ProgressKey, ProgressSpec, StreamPosition, Tap,
};
use leveret_model::parameter::owner::{Owner, Ownership};
use leveret_model::queue_meta::history::{BacklogRules, FormerArguments, QueueHistory};
use leveret_model::{
    BindingSpec, Command, Destination, ExchangeDeclare, QueueDeclare, QueueId, ResourceKind, Table,
    Timestamp, TopologyCommand, Value,
};

use super::level_1::{USER, VHOST, federation_exchange, object, policy, queue_declare};
use super::samples::{samples, variants};
use super::{V0_3, V0_4};
use crate::consensus::LogCommand;
use crate::ids::{NodeId, ReplicaId};
use crate::legacy::raft::StoredChange;
use crate::metadata::{ClusterCommand, FeatureLevel, RoomReport};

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

/// Commands of every variant that a level has. All of them take effect on an empty topology, in
/// this order.
pub(crate) fn topology_commands(level: FeatureLevel) -> Vec<TopologyCommand> {
    use TopologyCommand as T;
    let by = |command| T::By { user: USER.into(), command: Box::new(command) };
    let paused = || Some(Pause { by: USER.into(), at: AT });
    let mut all = samples![
        T::Basic(_) => basic_commands().map(T::Basic),
        T::By { .. } => [by(set_pause(paused()))],
        T::WithDialects { .. } => [with_dialects()],
        T::PutLink(_) => links().map(T::PutLink),
        T::SetLinkProgress(_) => progress().into_iter().map(Box::new).map(T::SetLinkProgress),
        T::SetPause(_) => [None, paused()].map(set_pause),
        T::SetArguments(_) => new_arguments().into_iter().map(T::from),
        T::ChangeQueue(_) => queue_changes().map(T::from),
        T::Create(_) => creations().map(T::from);
        unreleased:
        T::ClaimQueue(_) => [claim()],
        T::IfUnclaimed { .. } => [unclaimed_deletion()],
    ];
    all.retain(|command| StoredChange::new(LogCommand::Topology(command.clone()), level).is_ok());
    all
}

fn claim() -> TopologyCommand {
    QueueClaim { vhost: VHOST.into(), name: "q".into(), number: None }.into()
}

fn unclaimed_deletion() -> TopologyCommand {
    let deletion = Command::DeleteQueue { vhost: VHOST.into(), name: "q".into(), id: None };
    Unclaimed { queue: QueueId(1), since: ClaimNumber(2) }.guard(deletion)
}

pub(crate) fn exchange(name: &str, kind: &str, arguments: Table) -> Command {
    let (name, kind) = (name.into(), kind.into());
    Command::DeclareExchange(ExchangeDeclare { name, kind, arguments, ..federation_exchange(true) })
}

/// The objects that the other commands need, and those that level 1 stores in an older form.
fn basic_commands() -> [Command; 9] {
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

/// The history that [`queue_changes`] leave to the queue `cafe`.
pub(crate) fn queue_history() -> QueueHistory {
    let former = FormerArguments {
        arguments: table(&[("x-queue-type", "classic".into())]),
        replaced_at: AT,
        replaced_by: USER.into(),
    };
    let backlog = BacklogRules {
        changed_at: AT.plus(2),
        ttl_changed_at: Some(AT.plus(1)),
        classic_max_priority: Some(5),
    };
    QueueHistory { former: vec![former], backlog }
}

/// Makes `cafe` a quorum queue as a snapshot does, and then changes it as an operator does.
fn queue_changes() -> [QueueChange; 2] {
    let quorum = table(&[("x-queue-type", "quorum".into())]);
    let unconditional = QueueChange {
        vhost: VHOST.into(),
        name: "cafe".into(),
        id: QueueId(2),
        expected: None,
        arguments: quorum.clone(),
        history: QueueHistory::default(),
    };
    let arguments = table(&[("x-queue-type", "quorum".into()), ("x-max-length", Value::Int(7))]);
    let (expected, history) = (Some(quorum), queue_history());
    [unconditional.clone(), QueueChange { expected, arguments, history, ..unconditional }]
}

/// A disabled queue with a reserved name, and a super stream.
fn creations() -> [Creation; 2] {
    let declare = |name, arguments| {
        Command::DeclareQueue(QueueDeclare { arguments, ..queue_declare(name, true) })
    };
    let mut disabled = queue_arguments(9);
    disabled.insert("x-service-bus-status", "SendDisabled");
    let super_stream = vec![
        exchange("super", "direct", table(&[("x-super-stream", true.into())])),
        declare("super-0", table(&[("x-queue-type", "stream".into())])),
        Command::Bind(BindingSpec {
            vhost: VHOST.into(),
            source: "super".into(),
            destination: Destination::Queue("super-0".into()),
            key: (*b"0").into(),
            arguments: table(&[("x-stream-partition-order", Value::Long(0))]),
        }),
    ];
    let creation = |name, commands| Creation { vhost: VHOST.into(), name, commands };
    [creation(Some("New".into()), vec![declare("new", disabled)]), creation(None, super_stream)]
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
fn commands_and_their_stored_forms_keep_their_released_bytes() {
    for (release, level) in [(V0_3, FeatureLevel::V2), (V0_4, FeatureLevel::V3)] {
        release.check_embedded("topology-commands", &topology_commands(level));
        release.check_embedded("log-commands", &stored_changes(level));
    }
}

fn stored_changes(level: FeatureLevel) -> Vec<StoredChange> {
    let drain = || ClusterCommand::Drain { node: NodeId(2) };
    let room = |(needed_bytes, is_partial)| {
        let (queue, node, rid) = (QueueId(300), NodeId(2), ReplicaId(3));
        LogCommand::Room(RoomReport { queue, node, rid, needed_bytes, is_partial })
    };
    let mut commands = samples![
        LogCommand::Topology(_) => [LogCommand::Topology(set_pause(None))],
        LogCommand::Cluster(_) => [LogCommand::Cluster(drain())],
        LogCommand::Room(_) => [(Some(1 << 40), true), (None, false)].map(room),
    ];
    commands.retain(|command| StoredChange::new(command.clone(), level).is_ok());
    let older = Command::DeleteVhost { name: VHOST.into() };
    samples![
        StoredChange::Topology(_) => [StoredChange::Topology(older)],
        StoredChange::Cluster(_) => [StoredChange::Cluster(drain())],
        StoredChange::Current(_) => commands.into_iter().map(StoredChange::Current),
    ]
}
