//! Installs a Raft snapshot on a running node, by applying the difference between its durable
//! topology and the snapshot's.

use std::collections::HashMap;

use leveret_cluster::bugs::Regression;
use leveret_engine::command::{PauseSpec, VhostSpec};
use leveret_engine::link::ProgressSpec;
use leveret_engine::{Applied, Command, Topology, TopologyCommand};

/// Changes the durable topology into the one that the commands in `wanted` build, and returns the
/// applied commands. A refused command is skipped; [`verify_snapshot`] detects the difference.
pub(super) fn install_snapshot(
    topology: &mut Topology,
    wanted: &[TopologyCommand],
) -> Vec<(TopologyCommand, Applied)> {
    let mut steps = Vec::new();
    let mut run = |topology: &mut Topology, commands: Vec<TopologyCommand>| {
        for command in commands {
            steps.extend(topology.execute_command(&command).ok().map(|applied| (command, applied)));
        }
    };
    let updates = wanted.iter().filter_map(|it| topology.update_towards(it)).collect();
    run(topology, updates);
    let present = topology.snapshot();
    run(topology, removals(&present, wanted));
    if Regression::SnapshotDropsBindings.is_planted() {
        run(topology, additions(&present, wanted));
        return steps;
    }
    // Compare again: a removal also removes bindings, permissions and an exchange's own queue.
    run(topology, additions(&topology.snapshot(), wanted));
    steps
}

/// Checks that the durable topology equals the one that `wanted` builds.
///
/// # Errors
/// The subject of the first difference.
pub(super) fn verify_snapshot(
    topology: &Topology,
    wanted: &[TopologyCommand],
) -> Result<(), String> {
    if Regression::SnapshotDropsBindings.is_planted() {
        return Ok(());
    }
    let present = topology.snapshot();
    let has = by_subject(&present);
    let wants = by_subject(wanted);
    let differs = |subject: &String| !are_same(has.get(subject), wants.get(subject));
    wanted.iter().chain(&present).map(subject).find(differs).map_or(Ok(()), Err)
}

/// Returns the commands that remove everything absent from `wanted`, dependents first.
fn removals(present: &[TopologyCommand], wanted: &[TopologyCommand]) -> Vec<TopologyCommand> {
    let wanted = by_subject(wanted);
    let mut commands = Vec::new();
    for command in present.iter().rev().filter(|it| !wanted.contains_key(&subject(it))) {
        if let Some(Command::PutVhost(spec @ VhostSpec { protected: true, .. })) = command.basic() {
            commands.push(Command::PutVhost(VhostSpec { protected: false, ..spec.clone() }).into());
        }
        commands.extend(inverse(command));
    }
    commands
}

/// Returns the commands of `wanted` that add or change something, in order.
fn additions(present: &[TopologyCommand], wanted: &[TopologyCommand]) -> Vec<TopologyCommand> {
    let before = by_subject(present);
    let after = by_subject(wanted);
    let is_needed = |command: &&TopologyCommand| {
        let subject = subject(command);
        // A snapshot clears the default queue type of a vhost while it declares the queues.
        matches!(command.basic(), Some(Command::PutVhost(_)))
            || !are_same(before.get(&subject), after.get(&subject))
    };
    wanted.iter().filter(is_needed).cloned().collect()
}

/// Equality in which a NaN among the arguments equals itself.
fn are_same(a: Option<&Vec<&TopologyCommand>>, b: Option<&Vec<&TopologyCommand>>) -> bool {
    let has_nan = |it: Option<&Vec<&TopologyCommand>>| it.cloned().as_ref() != it;
    a == b || has_nan(a) && format!("{a:?}") == format!("{b:?}")
}

/// Groups commands by their [`subject`].
fn by_subject(commands: &[TopologyCommand]) -> HashMap<String, Vec<&TopologyCommand>> {
    let mut by_subject: HashMap<String, Vec<&TopologyCommand>> = HashMap::new();
    for command in commands {
        by_subject.entry(subject(command)).or_default().push(command);
    }
    by_subject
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
        let steps = install_snapshot(&mut from, &to.snapshot());
        assert_eq!(from.snapshot(), to.snapshot());
        assert_eq!(verify_snapshot(&from, &to.snapshot()), Ok(()));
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
            let wanted = paused_by(user).snapshot();
            install_snapshot(&mut topology, &wanted);
            assert_eq!(verify_snapshot(&topology, &wanted), Ok(()));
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
