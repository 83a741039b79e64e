//! Installs a Raft snapshot on a running node, by applying the difference between its durable
//! topology and the snapshot's.
//!
//! Either may fill the node's memory, so both are read one command at a time and compared by hash.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};

use leveret_cluster::bugs::Regression;
use leveret_cluster::{SnapshotCommands, command_bytes};
use leveret_engine::command::{PauseSpec, VhostSpec};
use leveret_engine::link::ProgressSpec;
use leveret_engine::{Applied, Command, Topology, TopologyCommand};

/// Changes the durable topology into the one that the commands in `wanted` build, and returns the
/// applied commands, except those that changed only a binding. A refused command is skipped;
/// [`verify_snapshot`] detects the difference.
pub(super) fn install_snapshot(
    topology: &mut Topology,
    wanted: SnapshotCommands<'_>,
) -> Vec<(TopologyCommand, Applied)> {
    let mut steps = Vec::new();
    let mut run = |topology: &mut Topology, command: TopologyCommand| {
        let Ok(applied) = topology.execute_command(&command) else { return };
        let is_binding = matches!(command.basic(), Some(Command::Bind(_) | Command::Unbind(_)));
        if !is_binding || !applied.changes.is_empty() {
            steps.push((command, applied));
        }
    };
    let hasher = RandomState::new();
    let wants = Digests::of_commands(wanted, &hasher);
    wanted(&mut |command| {
        if let Some(update) = topology.update_towards(&command) {
            run(topology, update);
        }
    });
    let is_planted = Regression::SnapshotDropsBindings.is_planted();
    let stale = is_planted.then(|| Digests::of_topology(topology, &hasher));
    for command in removals(topology, &wants) {
        run(topology, command);
    }
    // Compare only now: a removal also removes bindings, permissions and an exchange's own queue.
    let has = stale.unwrap_or_else(|| Digests::of_topology(topology, &hasher));
    wanted(&mut |command| {
        let subject = subject(&command);
        // A snapshot clears the default queue type of a vhost while it declares the queues.
        let is_vhost = matches!(command.basic(), Some(Command::PutVhost(_)));
        if is_vhost || has.get(&subject) != wants.get(&subject) {
            run(topology, command);
        }
    });
    steps
}

/// Checks that the durable topology equals the one that `wanted` builds.
///
/// # Errors
/// The subject of the first difference.
pub(super) fn verify_snapshot(
    topology: &Topology,
    wanted: SnapshotCommands<'_>,
) -> Result<(), String> {
    if Regression::SnapshotDropsBindings.is_planted() {
        return Ok(());
    }
    let hasher = RandomState::new();
    let has = Digests::of_topology(topology, &hasher);
    let wants = Digests::of_commands(wanted, &hasher);
    if has.by_subject == wants.by_subject {
        return Ok(());
    }
    let mut first: Option<String> = None;
    let mut compare = |command: TopologyCommand| {
        let subject = subject(&command);
        if first.is_none() && has.get(&subject) != wants.get(&subject) {
            first = Some(subject);
        }
    };
    wanted(&mut compare);
    topology.visit_snapshot(&mut compare);
    Err(first.unwrap_or_default())
}

/// Returns the commands that remove everything absent from `wants`, dependents first.
fn removals(topology: &Topology, wants: &Digests<'_>) -> Vec<TopologyCommand> {
    let mut commands: Vec<TopologyCommand> = Vec::new();
    topology.visit_snapshot(&mut |command| {
        if wants.get(&subject(&command)).is_some() {
            return;
        }
        commands.extend(inverse(&command));
        if let Some(Command::PutVhost(spec @ VhostSpec { protected: true, .. })) = command.basic() {
            commands.push(Command::PutVhost(VhostSpec { protected: false, ..spec.clone() }).into());
        }
    });
    commands.reverse();
    commands
}

/// A hash of the encoded commands of each [`subject`], so a NaN among the arguments equals itself.
struct Digests<'a> {
    /// Its key is secret, so that clients cannot construct a collision.
    hasher: &'a RandomState,
    by_subject: BTreeMap<[u64; 2], u64>,
}

impl<'a> Digests<'a> {
    fn of_topology(topology: &Topology, hasher: &'a RandomState) -> Self {
        Self::of_commands(&|visit| topology.visit_snapshot(visit), hasher)
    }

    fn of_commands(commands: SnapshotCommands<'_>, hasher: &'a RandomState) -> Self {
        let mut digests = Self { hasher, by_subject: BTreeMap::new() };
        commands(&mut |command| digests.add(&command));
        digests
    }

    fn add(&mut self, command: &TopologyCommand) {
        let bytes = command_bytes(command);
        let key = self.key(&subject(command));
        let digest = self.by_subject.entry(key).or_default();
        *digest = self.hasher.hash_one((*digest, bytes));
    }

    fn get(&self, subject: &str) -> Option<u64> {
        self.by_subject.get(&self.key(subject)).copied()
    }

    /// Returns 128 bits, because each subject could collide with any of millions of others.
    fn key(&self, subject: &str) -> [u64; 2] {
        [0_u8, 1].map(|half| self.hasher.hash_one((half, subject)))
    }
}

/// Returns the identity of the object that a snapshot command describes. An object that can be
/// updated in place is identified by its name. One that must be deleted and recreated also includes
/// its id (a queue) or its whole definition (an exchange or binding).
fn subject(command: &TopologyCommand) -> String {
    match command {
        TopologyCommand::Basic(command) | TopologyCommand::WithDialects { command, .. } => {
            basic_subject(command)
        }
        TopologyCommand::By { command, .. } => subject(command),
        TopologyCommand::PutLink(spec) => basic_subject(&spec.unowned()),
        TopologyCommand::SetLinkProgress(spec) => format!("progress {:?}", spec.key),
        TopologyCommand::SetPause(spec) => format!("{spec:?}"),
        TopologyCommand::SetArguments(spec) => format!("{spec:?}"),
        TopologyCommand::ChangeQueue(change) => format!("history {:?}", change.id),
        TopologyCommand::Create(creation) => format!("{creation:?}"),
        TopologyCommand::ClaimQueue(claim) => format!("claim {:?} {:?}", claim.vhost, claim.name),
        TopologyCommand::IfUnclaimed { command, .. } => basic_subject(command),
    }
}

fn basic_subject(command: &Command) -> String {
    match command {
        Command::PutVhost(spec) => format!("vhost {:?}", spec.name),
        Command::SetTracing { vhost, .. } => format!("tracing {vhost:?}"),
        Command::SetVhostLimit { vhost, limit, .. } => format!("limit {limit:?} {vhost:?}"),
        Command::PutUser(spec) => format!("user {:?}", spec.name),
        Command::SetUserLimit { user, limit, .. } => format!("limit {limit:?} {user:?}"),
        Command::SetPermission(spec) => format!("permission {:?} {:?}", spec.user, spec.vhost),
        Command::SetTopicPermission(spec) => {
            format!("topic permission {:?} {:?} {:?}", spec.user, spec.vhost, spec.exchange)
        }
        Command::PutPolicy(spec) => format!("policy {:?} {:?}", spec.vhost, spec.name),
        Command::PutOperatorPolicy(spec) => {
            format!("operator policy {:?} {:?}", spec.vhost, spec.name)
        }
        Command::PutParameter { vhost, component, name, .. } => {
            format!("parameter {vhost:?} {component:?} {name:?}")
        }
        Command::PutGlobalParameter { name, .. } => format!("global parameter {name:?}"),
        Command::DeclareQueue(it) => format!("queue {:?} {:?} {:?}", it.vhost, it.name, it.id),
        Command::SetNextQueue(_) => "next queue".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Returns the command that undoes a snapshot command.
fn inverse(command: &TopologyCommand) -> Option<TopologyCommand> {
    match command {
        TopologyCommand::Basic(command) | TopologyCommand::WithDialects { command, .. } => {
            basic_inverse(command).map(Into::into)
        }
        TopologyCommand::By { command, .. } => inverse(command),
        TopologyCommand::PutLink(spec) => basic_inverse(&spec.unowned()).map(Into::into),
        TopologyCommand::SetPause(spec) => {
            Some(TopologyCommand::SetPause(Box::new(PauseSpec { pause: None, ..(**spec).clone() })))
        }
        // A snapshot has the arguments in the declare, and a history ends only with its queue.
        TopologyCommand::SetArguments(_) | TopologyCommand::ChangeQueue(_) => None,
        // A claim ends only with its queue, and a snapshot removes nothing.
        TopologyCommand::ClaimQueue(_) | TopologyCommand::IfUnclaimed { .. } => None,
        // A snapshot has its parts.
        TopologyCommand::Create(_) => None,
        TopologyCommand::SetLinkProgress(spec) => {
            let removal = ProgressSpec { progress: None, ..(**spec).clone() };
            Some(TopologyCommand::SetLinkProgress(Box::new(removal)))
        }
    }
}

fn basic_inverse(command: &Command) -> Option<Command> {
    Some(match command.clone() {
        Command::PutVhost(VhostSpec { name, .. }) => Command::DeleteVhost { name },
        Command::SetTracing { vhost, .. } => Command::SetTracing { vhost, on: false },
        Command::SetVhostLimit { vhost, limit, .. } => {
            Command::SetVhostLimit { vhost, limit, value: None }
        }
        Command::PutUser(spec) => Command::DeleteUser { name: spec.name },
        Command::SetUserLimit { user, limit, .. } => {
            Command::SetUserLimit { user, limit, value: None }
        }
        Command::SetPermission(spec) => {
            Command::ClearPermission { user: spec.user, vhost: spec.vhost }
        }
        Command::SetTopicPermission(spec) => Command::ClearTopicPermission {
            user: spec.user,
            vhost: spec.vhost,
            exchange: Some(spec.exchange),
        },
        Command::PutPolicy(spec) => Command::DeletePolicy { vhost: spec.vhost, name: spec.name },
        Command::PutOperatorPolicy(spec) => {
            Command::DeleteOperatorPolicy { vhost: spec.vhost, name: spec.name }
        }
        Command::PutParameter { vhost, component, name, .. } => {
            Command::DeleteParameter { vhost, component, name }
        }
        Command::PutGlobalParameter { name, .. } => Command::DeleteGlobalParameter { name },
        Command::DeclareExchange(declare) => {
            let vhost = declare.vhost;
            let name = declare.name;
            Command::DeleteExchange { vhost, name, if_unused: false }
        }
        Command::DeclareQueue(declare) => {
            let vhost = declare.vhost;
            let name = declare.name;
            let id = declare.id;
            Command::DeleteQueue { vhost, name, id }
        }
        Command::Bind(spec) => Command::Unbind(spec),
        Command::Mirrored { command, .. } => return basic_inverse(&command),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use leveret_engine::command::{ApplyTo, BindingSpec, Destination, PolicySpec, QueueDeclare};
    use leveret_engine::parameter::owner::Owner;
    use leveret_engine::{ParameterValue, Table, Timestamp, TopologyConfig};

    use super::*;

    const NOW: Timestamp = Timestamp(0);

    fn topology_of(commands: &[Command]) -> Topology {
        let mut topology = Topology::new(TopologyConfig::default());
        for command in commands {
            topology.apply(command, NOW).unwrap();
        }
        topology
    }

    fn vhost(name: &str, description: &str) -> Command {
        let (name, description) = (name.into(), description.into());
        Command::PutVhost(VhostSpec { name, description, ..VhostSpec::default() })
    }

    fn queue(name: &str) -> Command {
        Command::DeclareQueue(QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: true,
            exclusive_owner: None,
            auto_delete: false,
            arguments: Table::new(),
            user: "u".into(),
            id: None,
        })
    }

    fn bind(queue: &str, key: &'static [u8]) -> Command {
        Command::Bind(BindingSpec {
            vhost: "/".into(),
            source: "amq.direct".into(),
            destination: Destination::Queue(queue.into()),
            key: key.into(),
            arguments: Table::new(),
        })
    }

    fn policy(name: &str, priority: i32) -> Command {
        Command::PutPolicy(PolicySpec {
            vhost: "/".into(),
            name: name.into(),
            pattern: ".*".into(),
            apply_to: ApplyTo::Queues,
            priority: priority.into(),
            definition: vec![("max-length".into(), 5.into())],
        })
    }

    /// Installs the snapshot of `to` on `from`, checks the result, and returns the applied commands
    /// other than `PutVhost`.
    fn steps_between(from: &[Command], to: &[Command]) -> Vec<Command> {
        let (mut from, to) = (topology_of(from), topology_of(to));
        let steps = install_snapshot(&mut from, &|visit| to.visit_snapshot(visit));
        assert_eq!(from.snapshot(), to.snapshot());
        assert_eq!(verify_snapshot(&from, &|visit| to.visit_snapshot(visit)), Ok(()));
        let commands = steps.into_iter().map(|(command, _)| command.into_legacy().unwrap());
        commands.filter(|command| !matches!(command, Command::PutVhost(_))).collect()
    }

    #[test]
    fn equal_topologies_need_no_steps() {
        let both = [vhost("/", ""), queue("q"), bind("q", b"k"), policy("p", 1)];
        assert!(steps_between(&both, &both).is_empty());
    }

    #[test]
    fn extra_objects_are_removed_and_missing_ones_added() {
        let from = [vhost("/", "a"), vhost("v", ""), queue("q"), bind("q", b"k"), policy("p", 1)];
        let to = [vhost("/", "b"), queue("q"), bind("q", b"l"), queue("r"), policy("o", 2)];
        let done = steps_between(&from, &to);
        assert!(done.contains(&Command::DeleteVhost { name: "v".into() }));
        // The vhost is updated in place, not recreated with its contents.
        assert!(!done.iter().any(|c| matches!(c, Command::DeleteQueue { .. })), "{done:?}");
    }

    #[test]
    fn bindings_are_replaced_without_keeping_their_commands() {
        let bound = |key: &'static [u8]| [vhost("/", ""), queue("q"), bind("q", key)];
        assert!(steps_between(&bound(b"k"), &bound(b"l")).is_empty());
    }

    #[test]
    fn snapshot_estimate_follows_the_encoded_size_of_a_binding() {
        let name = "q".repeat(200);
        let mut topology = topology_of(&[vhost("/", ""), queue(&name)]);
        let before = topology.snapshot_bytes_max();
        let command = TopologyCommand::from(bind(&name, &[7; 200]));
        let encoded = command_bytes(&command).len() as u64;
        topology.execute_command(&command).unwrap();
        assert!((encoded..encoded + 8).contains(&(topology.snapshot_bytes_max() - before)));
        topology.execute_command(&inverse(&command).unwrap()).unwrap();
        assert_eq!(topology.snapshot_bytes_max(), before);
    }

    #[test]
    fn verification_names_a_changed_missing_or_extra_object() {
        let one = topology_of(&[vhost("/", ""), policy("p", 1)]);
        let other = topology_of(&[vhost("/", ""), policy("p", 2)]);
        let none = topology_of(&[vhost("/", "")]);
        for (has, wants) in [(&one, &other), (&none, &one), (&one, &none)] {
            let verified = verify_snapshot(has, &|visit| wants.visit_snapshot(visit));
            assert_eq!(verified.unwrap_err(), r#"policy "/" "p""#);
        }
    }

    #[test]
    fn owner_and_dialect_are_updated_in_place() {
        let link = |owner: Option<Owner>| {
            let value = ParameterValue::Object(vec![("uri".into(), "amqp://".into())]);
            let value = owner.map_or_else(|| value.clone(), |owner| owner.claim(&value, NOW));
            let (vhost, component, name) = ("/".into(), "federation-upstream".into(), "u".into());
            Command::PutParameter { vhost, component, name, value }
        };
        let Command::PutPolicy(spec) = policy("p", 1) else { unreachable!() };
        let unicode = Command::PutPolicy(PolicySpec { pattern: r"^\w$".into(), ..spec });
        for (one, other) in [
            (link(None), link(Some(Owner::Operator))),
            (link(Some(Owner::Operator)), link(Some(Owner::User("ann".into())))),
            (unicode.clone(), unicode.with_stored_patterns()),
        ] {
            let with = |command: &Command| [vhost("/", ""), command.clone()];
            for (from, to) in [(&one, &other), (&other, &one)] {
                assert_eq!(steps_between(&with(from), &with(to)), std::slice::from_ref(to));
                assert!(steps_between(&with(from), &with(from)).is_empty());
                assert_eq!(steps_between(&with(from), &[vhost("/", "")]).len(), 1);
            }
        }
    }

    #[test]
    fn pause_is_added_replaced_and_removed() {
        let paused_by = |user: Option<&str>| {
            let mut topology = topology_of(&[vhost("/", ""), queue("q")]);
            let pause = user.map(|by| leveret_engine::command::Pause { by: by.into(), at: NOW });
            let command = PauseSpec::command(topology.queue("/", "q").unwrap(), pause);
            topology.apply_command(&command).unwrap();
            topology
        };
        let mut topology = paused_by(None);
        for user in [Some("ann"), Some("bob"), None] {
            let wanted = paused_by(user);
            install_snapshot(&mut topology, &|visit| wanted.visit_snapshot(visit));
            assert_eq!(verify_snapshot(&topology, &|visit| wanted.visit_snapshot(visit)), Ok(()));
            let pause = topology.pause_of(topology.queue("/", "q").unwrap());
            assert_eq!(pause.map(|pause| &*pause.by), user);
        }
    }

    #[test]
    fn redeclared_queue_is_recreated() {
        let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
        let from = [vhost("/", ""), queue("q")];
        let done = steps_between(&from, &[vhost("/", ""), queue("q"), delete, queue("q")]);
        assert!(matches!(&done[..], [Command::DeleteQueue { .. }, ..]), "{done:?}");
    }
}
