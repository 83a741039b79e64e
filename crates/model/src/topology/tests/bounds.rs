//! Tests the bounds of a vhost, and that policies are matched without the topology's lock.

use super::*;
use crate::command::{ApplyTo, TopologyCommand};
use crate::limits::{REHEARSED_NAMES_MAX, VHOST_DEFINITION_BYTES, VHOST_OBJECT_BYTES_MIN};
use crate::policy::N_MATCHES;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// A pattern that is not known to take linear time.
const BACKTRACKS: &str = "^(a|aa)+(?=b)$";

fn tenants() -> Topology {
    let mut topology = topology();
    topology.apply_ok(Command::PutVhost(VhostSpec { name: "two".into(), ..VhostSpec::default() }));
    topology
}

fn by(user: &str, command: Command) -> TopologyCommand {
    command.by(&user.into()).into()
}

fn policy(name: &str, pattern: &str, priority: i64) -> PolicySpec {
    PolicySpec {
        vhost: "/".into(),
        name: name.into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority,
        definition: vec![("max-length".into(), 1.into())],
    }
}

fn delete_policy(name: &str) -> Command {
    Command::DeletePolicy { vhost: "/".into(), name: name.into() }
}

fn bounds(key: &str, value: i64) -> Command {
    let value = ParameterValue::Object(vec![(key.into(), value.into())]);
    Command::PutGlobalParameter { name: VHOST_BOUNDS.into(), value }
}

fn upstream(vhost: &str, name: &str, uri: &Arc<str>) -> Command {
    let value = ParameterValue::Object(vec![
        ("uri".into(), "amqp://".into()),
        ("consumer-tag".into(), ParameterValue::String(Arc::clone(uri))),
    ]);
    let component = "federation-upstream".into();
    Command::PutParameter { vhost: vhost.into(), component, name: name.into(), value }
}

fn text(bytes: u64) -> Arc<str> {
    "x".repeat(bytes as usize).into()
}

impl Topology {
    fn refusal(&mut self, command: Command) -> Option<String> {
        self.apply_command(&by("ann", command)).err().map(|error| error.explain())
    }

    /// Applies a command, and returns the number of patterns that this matched.
    fn n_matches(&mut self, command: &TopologyCommand) -> u64 {
        let before = N_MATCHES.get();
        self.apply_command(command).unwrap();
        N_MATCHES.get() - before
    }

    /// Adds policies that backtrack, and names that they do not match.
    fn add_slow_policies(&mut self) {
        for n in 0..3 {
            self.apply_ok(Command::PutPolicy(policy(&format!("slow-{n}"), BACKTRACKS, 0)));
        }
        self.apply_ok(Command::PutOperatorPolicy(policy("slow", BACKTRACKS, 0)));
        self.queues(&["a1", "a2"]);
    }
}

#[test]
fn new_policy_matches_only_its_own_pattern() {
    let mut topology = topology();
    topology.add_slow_policies();
    let n_names = topology.n_queues() + topology.n_exchanges() - 1;
    assert_eq!(topology.n_matches(&Command::PutPolicy(policy("p", "^orders", 0)).into()), n_names);
    assert_eq!(topology.n_matches(&delete_policy("p").into()), 0);
}

#[test]
fn rehearsed_command_matches_nothing_when_it_is_applied() {
    let mut topology = topology();
    topology.add_slow_policies();
    let (vhost, name) = (Arc::<str>::from("/"), Arc::<str>::from("all"));
    let value = ParameterValue::Object(vec![
        ("pattern".into(), "a".into()),
        ("priority".into(), 9.into()),
        ("definition".into(), ParameterValue::Object(vec![("max-length".into(), 1.into())])),
    ]);
    let component = Arc::<str>::from("operator_policy");
    for command in [
        Command::DeclareQueue(queue("a3")),
        Command::DeclareQueue(QueueDeclare { durable: false, ..queue("a4") }),
        Command::DeclareExchange(exchange("a5", "fanout")),
        Command::PutPolicy(policy("all", ".", 9)),
        Command::PutPolicy(policy("all", "1", 9)),
        delete_policy("all"),
        Command::PutOperatorPolicy(policy("all", ".", 9)),
        Command::DeleteOperatorPolicy { vhost: vhost.clone(), name: name.clone() },
        Command::PutParameter {
            vhost: vhost.clone(),
            component: component.clone(),
            name: name.clone(),
            value,
        },
        Command::DeleteParameter { vhost, component, name },
    ] {
        let command = by("ann", command);
        assert!(topology.deferred_clone()().n_matches(&command) > 0, "{command:?}");
        topology.rehearsal(&command).unwrap().run();
        assert_eq!(topology.n_matches(&command), 0, "{command:?}");
    }
}

#[test]
fn declare_also_rehearses_the_policy_that_is_about_to_be_applied() {
    let mut topology = topology();
    let put = Command::PutPolicy(policy("slow", BACKTRACKS, 0)).into();
    topology.rehearsal(&put).unwrap().run();
    let declare = Command::DeclareQueue(queue("a1")).into();
    topology.rehearsal(&declare).unwrap().run();
    assert_eq!((topology.n_matches(&declare), topology.n_matches(&put)), (0, 0));
}

#[test]
fn edit_that_is_never_applied_is_forgotten() {
    let topology = topology();
    topology.rehearsal(&Command::PutPolicy(policy("p", "x", 0)).into()).unwrap().run();
    let declares =
        (0..3 * REHEARSED_NAMES_MAX).map(|n| Command::DeclareQueue(queue(&format!("q{n}"))));
    let rehearsed = declares.filter_map(|it| topology.rehearsal(&it.into())).map(|it| it.run());
    assert_eq!(rehearsed.count(), 2 * REHEARSED_NAMES_MAX + 1);
}

#[test]
fn only_patterns_that_may_be_slow_need_a_rehearsal_of_declares() {
    for (pattern, is_light) in [
        (r"^orders\..*", true),
        (r"^(?!amq\.).*", true),
        (r"(?!amq\.).*x", false),
        (r"^a*(?=b)", false),
        (r"(.{0,30}a){30}", false),
        (BACKTRACKS, false),
    ] {
        let mut topology = topology();
        topology.apply_ok(Command::PutPolicy(policy("p", pattern, 0)));
        let declare = Command::DeclareQueue(queue("q")).into();
        assert_eq!(topology.rehearsal(&declare).is_none(), is_light, "{pattern}");
    }
}

#[test]
fn edits_choose_the_same_policies_as_a_search_of_all() {
    let (mut topology, mut random) = (topology(), StdRng::seed_from_u64(1));
    let mut delayed = Vec::<Rehearsal>::new();
    for step in 0..1500 {
        let name = ["a", "ab", "b", "bc", "c"][random.random_range(0..5)];
        let pattern = ["a", "b", "c", ".*", "a*(?=b)"][random.random_range(0..5)];
        let apply_to = [ApplyTo::All, ApplyTo::Queues, ApplyTo::Exchanges][step % 3];
        let spec = PolicySpec { apply_to, ..policy(name, pattern, random.random_range(0..3)) };
        let command = TopologyCommand::from(match random.random_range(0..8) {
            0 => Command::DeclareQueue(queue(name)),
            1 => Command::DeclareExchange(exchange(name, "fanout")),
            2 => Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None },
            3 | 4 => delete_policy(name),
            _ => Command::PutPolicy(spec),
        });
        // Some rehearsals are stale when they run, and some commands are never applied.
        delayed.extend(topology.rehearsal(&command));
        if random.random() {
            delayed.drain(..).for_each(|rehearsal| rehearsal.run());
        }
        if random.random_range(0..4) > 0 {
            topology.apply_command(&command).unwrap();
        }
        let vhost = topology.vhost("/").unwrap();
        let mut ranked: Vec<_> = vhost.policies().collect();
        ranked.sort_by_key(|policy| std::cmp::Reverse(policy.priority));
        for it in vhost.queues() {
            let expected = ranked.iter().find(|policy| policy.applies_to_queue(&it.name, it.kind));
            assert_eq!(it.policy.as_ref(), expected.copied(), "step {step}");
            assert_eq!(it.settings.max_length.is_some(), expected.is_some());
        }
        for it in vhost.exchanges().filter(|it| !it.is_default()) {
            let expected = ranked.iter().find(|policy| policy.applies_to_exchange(&it.name));
            assert_eq!(it.policy.as_ref(), expected.copied(), "step {step}");
        }
    }
}

#[test]
fn slow_matching_is_refused_unless_an_administrator_asks_or_allows_it() {
    let mut topology = tenants();
    topology.add_slow_policies();
    // Each match takes 150 ms.
    let stopwatch = || Duration::from_millis(150 * N_MATCHES.get());
    topology.set_capacity(Capacity { stopwatch, ..Capacity::default() });
    let run = |topology: &Topology, user, command: &Command| {
        let rehearsal = topology.deferred_clone()().rehearsal(&by(user, command.clone()));
        rehearsal.unwrap().run_bounded().map_err(|error| error.explain())
    };
    let (declare, put) =
        (Command::DeclareQueue(queue("q")), Command::PutPolicy(policy("p", "x", 0)));
    assert!(run(&topology, "ann", &declare).unwrap_err().contains("more than 200 ms"));
    assert!(run(&topology, "ann", &put).unwrap_err().contains("more than 1000 ms"));
    assert_eq!((run(&topology, "guest", &put), run(&topology, "rmq-cli", &put)), (Ok(()), Ok(())));
    topology.apply_ok(bounds("matching-ms", 5000));
    assert_eq!((run(&topology, "ann", &declare), run(&topology, "ann", &put)), (Ok(()), Ok(())));
}

#[test]
fn definitions_of_one_vhost_are_bounded() {
    let (mut topology, large) = (tenants(), text(VHOST_DEFINITION_BYTES / 2));
    assert_eq!(topology.refusal(upstream("/", "a", &large)), None);
    assert!(topology.refusal(upstream("/", "b", &large)).unwrap().contains("definition-bytes"));
    assert_eq!(topology.refusal(upstream("two", "b", &large)), None);

    topology.apply_command(&by("guest", upstream("/", "b", &large))).unwrap();
    let mut restarted = topology.deferred_clone()();
    let put = Command::PutPolicy(policy("p", "x", 0));
    assert!(restarted.refusal(put.clone()).is_some());
    assert_eq!(restarted.refusal(upstream("/", "b", &large)), None, "it does not grow");
    let (component, name) = ("federation-upstream".into(), "b".into());
    restarted.apply_ok(Command::DeleteParameter { vhost: "/".into(), component, name });
    assert_eq!(restarted.refusal(put), None);
}

#[test]
fn compiled_patterns_and_global_parameters_count_as_definitions() {
    let mut topology = tenants();
    topology.apply_ok(bounds("definition-bytes", 1 << 20));
    let put = |name| Command::PutPolicy(policy(name, ".{600}", 0));
    assert_eq!(topology.refusal(put("a")), None);
    assert!(topology.refusal(put("b")).is_some());
    topology.apply_ok(delete_policy("a"));
    assert_eq!(topology.refusal(put("b")), None);

    let value = ParameterValue::String(text(600_000));
    let put = |name: &str| Command::PutGlobalParameter { name: name.into(), value: value.clone() };
    assert_eq!((topology.refusal(put("a")), topology.refusal(put("a"))), (None, None));
    assert!(topology.refusal(put("b")).unwrap().contains("global parameters"));
    topology.apply_ok(Command::DeleteGlobalParameter { name: "a".into() });
    assert_eq!(topology.refusal(put("b")), None);
}

#[test]
fn objects_of_one_vhost_are_bounded_by_half_of_the_memory() {
    let mut topology = tenants();
    let memory_bytes = 2 * (VHOST_OBJECT_BYTES_MIN + 4096);
    topology.set_capacity(Capacity { memory_bytes, ..Capacity::default() });
    let empty = topology.vhost("/").unwrap().object_bytes;
    let filler = vec![0; (memory_bytes / 2 - empty - 3072) as usize];
    let arguments = table(&[("x", Value::LongString(filler))]);
    assert_eq!(
        topology.refusal(Command::DeclareQueue(QueueDeclare { arguments, ..queue("q") })),
        None
    );
    assert_eq!(topology.refusal(Command::DeclareExchange(exchange("x", "direct"))), None);
    let bind = |key: &str| Command::Bind(to_queue("x", "q", &key.repeat(180)));
    assert_eq!((topology.refusal(bind("a")), topology.refusal(bind("a"))), (None, None));
    for command in [
        bind("b"),
        Command::DeclareQueue(QueueDeclare { durable: false, ..queue("r") }),
        Command::DeclareExchange(exchange("y", "direct")),
    ] {
        assert!(topology.refusal(command).unwrap().contains("object-bytes"));
    }
    assert_eq!(topology.refusal(Command::DeclareExchange(exchange("x", "direct"))), None);
    let elsewhere = QueueDeclare { vhost: "two".into(), ..queue("r") };
    assert_eq!(topology.refusal(Command::DeclareQueue(elsewhere)), None);
    topology.apply_ok(Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    topology.apply_ok(Command::DeleteExchange {
        vhost: "/".into(),
        name: "x".into(),
        if_unused: false,
    });
    assert_eq!(topology.vhost("/").unwrap().object_bytes, empty);
}

#[test]
fn only_vhost_has_only_the_bounds_that_an_administrator_sets() {
    let (mut topology, large) = (topology(), text(VHOST_DEFINITION_BYTES));
    assert_eq!(topology.refusal(upstream("/", "a", &large)), None);
    topology.apply_ok(bounds("definition-bytes", 1));
    assert!(topology.refusal(upstream("/", "b", &text(1))).is_some());
    topology.apply_ok(bounds("definition-bytes", -1));
    assert_eq!(topology.refusal(upstream("/", "b", &text(1))), None);
    assert!(topology.apply_err(bounds("misspelt", 1)).contains("object-bytes"));
}
