//! Tests that the current rules for patterns act before Raft, and leave the rules of apply alone.

use super::*;

fn put_policy(pattern: &str) -> Command {
    Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: "p".into(),
        pattern: pattern.into(),
        apply_to: crate::command::ApplyTo::All,
        priority: 0,
        definition: vec![("max-length".into(), 1.into())],
    })
}

fn has_policy(topology: &Topology, name: &str) -> bool {
    topology.queue("/", name).unwrap().policy.is_some()
}

#[test]
fn log_entries_of_the_first_release_keep_their_outcome() {
    let mut topology = topology();
    topology.queues(&["u", "ü"]);
    assert!(topology.apply_committed(&put_policy(r"^\w{1,64}$"), NOW).is_err());
    topology.apply_committed(&put_policy(r"^\w$"), NOW).unwrap();
    assert!(has_policy(&topology, "ü"));
    assert!(has_policy(&topology.deferred_clone()(), "ü"));

    let over_budget = put_policy(&"(?=[u])".repeat(300));
    assert!(topology.apply_err(over_budget.clone()).contains("too large"));
    topology.apply_committed(&over_budget, NOW).unwrap();
    assert!(has_policy(&topology.deferred_clone()(), "u"));
}

#[test]
fn users_pattern_is_ascii_and_survives_a_snapshot() {
    let mut topology = topology();
    topology.queues(&["u", "ü"]);
    topology.apply_command(&put_policy(r"^\w{1,64}$").into()).unwrap();
    for topology in [&topology.deferred_clone()(), &topology] {
        assert!(has_policy(topology, "u") && !has_policy(topology, "ü"));
        let policy = topology.vhost("/").unwrap().policy("p").unwrap();
        assert_eq!(&**policy.pattern.source(), r"^\w{1,64}$");
    }
}
