//! From one durable state to another: for a node that was away for so long that it is given the state instead of the
//! commands that made it.

use std::collections::HashMap;

use leveret_engine::command::VhostSpec;
use leveret_engine::{Applied, Command, Timestamp, Topology};

/// Turns the durable part of a topology into the one that `wanted` makes from nothing, and returns the steps that it took. A
/// step that is refused is left to [`verify_snapshot`].
pub(super) fn install_snapshot(
    topology: &mut Topology,
    wanted: &[Command],
    now: Timestamp,
) -> Vec<(Command, Applied)> {
    let mut steps = Vec::new();
    let mut run = |topology: &mut Topology, commands: Vec<Command>| {
        for command in commands {
            steps.extend(
                topology.apply_from_peer(&command, now).ok().map(|applied| (command, applied)),
            );
        }
    };
    run(topology, removals(&topology.snapshot_commands(), wanted));
    // Compared again, since a removal takes bindings, permissions and an exchange's own queue with it.
    run(topology, additions(&topology.snapshot_commands(), wanted));
    steps
}

/// Checks that the durable part of a topology is the one that `wanted` makes.
///
/// # Errors
/// The first thing that differs.
pub(super) fn verify_snapshot(topology: &Topology, wanted: &[Command]) -> Result<(), String> {
    let present = topology.snapshot_commands();
    let (has, wants) = (by_subject(&present), by_subject(wanted));
    let differs = |subject: &String| !are_same(has.get(subject), wants.get(subject));
    wanted.iter().chain(&present).map(subject).find(differs).map_or(Ok(()), Err)
}

/// The commands that remove whatever `wanted` lacks, dependents first.
fn removals(present: &[Command], wanted: &[Command]) -> Vec<Command> {
    let wanted = by_subject(wanted);
    let mut commands = Vec::new();
    for command in present.iter().rev().filter(|it| !wanted.contains_key(&subject(it))) {
        if let Command::PutVhost(spec @ VhostSpec { protected: true, .. }) = command {
            commands.push(Command::PutVhost(VhostSpec { protected: false, ..spec.clone() }));
        }
        commands.extend(inverse(command));
    }
    commands
}

/// The commands of `wanted` that add or change something, in their order.
fn additions(present: &[Command], wanted: &[Command]) -> Vec<Command> {
    let (before, after) = (by_subject(present), by_subject(wanted));
    let is_needed = |command: &&Command| {
        let subject = subject(command);
        // A snapshot clears the default queue type of a vhost while it declares the queues.
        matches!(command, Command::PutVhost(_))
            || !are_same(before.get(&subject), after.get(&subject))
    };
    wanted.iter().filter(is_needed).cloned().collect()
}

/// Equality in which a NaN among the arguments equals itself.
fn are_same(a: Option<&Vec<&Command>>, b: Option<&Vec<&Command>>) -> bool {
    let has_nan = |it: Option<&Vec<&Command>>| it.cloned().as_ref() != it;
    a == b || has_nan(a) && format!("{a:?}") == format!("{b:?}")
}

/// What is said of each thing.
fn by_subject(commands: &[Command]) -> HashMap<String, Vec<&Command>> {
    let mut by_subject: HashMap<String, Vec<&Command>> = HashMap::new();
    for command in commands {
        by_subject.entry(subject(command)).or_default().push(command);
    }
    by_subject
}

/// What a command of a snapshot is about. What can be put in place of another keeps its subject; what has to go first, such
/// as a queue, is a thing of its own with everything that is said of it.
fn subject(command: &Command) -> String {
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

/// The command that takes away what a command of a snapshot makes.
fn inverse(command: &Command) -> Option<Command> {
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
            let (vhost, name) = (declare.vhost, declare.name);
            Command::DeleteExchange { vhost, name, if_unused: false }
        }
        Command::DeclareQueue(declare) => {
            let (vhost, name, id) = (declare.vhost, declare.name, declare.id);
            Command::DeleteQueue { vhost, name, id }
        }
        Command::Bind(spec) => Command::Unbind(spec),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use leveret_engine::command::{ApplyTo, BindingSpec, Destination, PolicySpec, QueueDeclare};
    use leveret_engine::{Table, TopologyConfig};

    use super::*;

    const NOW: Timestamp = Timestamp(0);

    fn made_by(commands: &[Command]) -> Topology {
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

    /// What is done to get from one to the other, after which they are the same.
    fn way(from: &[Command], to: &[Command]) -> Vec<Command> {
        let (mut from, to) = (made_by(from), made_by(to));
        let steps = install_snapshot(&mut from, &to.snapshot_commands(), NOW);
        assert_eq!(from.snapshot_commands(), to.snapshot_commands());
        assert_eq!(verify_snapshot(&from, &to.snapshot_commands()), Ok(()));
        let commands = steps.into_iter().map(|(command, _)| command);
        commands.filter(|command| !matches!(command, Command::PutVhost(_))).collect()
    }

    #[test]
    fn nothing_is_done_where_nothing_differs() {
        let both = [vhost("/", ""), queue("q"), bind("q", b"k"), policy("p", 1)];
        assert!(way(&both, &both).is_empty());
    }

    #[test]
    fn what_is_too_much_goes_and_what_is_missing_comes() {
        let from = [vhost("/", "a"), vhost("v", ""), queue("q"), bind("q", b"k"), policy("p", 1)];
        let to = [vhost("/", "b"), queue("q"), bind("q", b"l"), queue("r"), policy("o", 2)];
        let done = way(&from, &to);
        assert!(done.contains(&Command::DeleteVhost { name: "v".into() }));
        // The vhost is changed, not made again with everything in it.
        assert!(!done.iter().any(|c| matches!(c, Command::DeleteQueue { .. })), "{done:?}");
    }

    #[test]
    fn a_queue_that_was_deleted_and_declared_again_is_another() {
        let gone = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
        let from = [vhost("/", ""), queue("q")];
        let done = way(&from, &[vhost("/", ""), queue("q"), gone, queue("q")]);
        assert!(matches!(&done[..], [Command::DeleteQueue { .. }, ..]), "{done:?}");
    }
}
