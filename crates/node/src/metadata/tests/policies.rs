//! Tests the checks of a policy before it is proposed.

use std::cell::RefCell;
use std::sync::Arc;

use leveret_engine::command::{ApplyTo, PolicySpec};

use super::*;
use crate::Node;
use crate::testing::amqp::table;

#[test]
fn new_policy_key_is_refused_until_the_level_rises() {
    let mut world = ready(World::at_v0(3, 1));
    let queue = world.declare(0, "q");
    let command = Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: "groups".into(),
        pattern: "q".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: vec![("message-group-header".into(), "tenant".into())],
    });
    let refused = world.node(1).unwrap().propose(command.clone(), world.time(), Box::new(|_| {}));
    let text = "message-group-header needs feature level 1, and the cluster is at level 0";
    assert_eq!(refused.unwrap().unwrap_err().explain(), text);
    world.raise_feature_level();
    world.run_for(100);
    world.commit_topology(1, command);
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    assert!(cell.queue.lock().has_groups());
}

#[test]
fn policy_is_matched_under_no_lock_before_it_is_proposed() {
    thread_local!(static NODE: RefCell<Option<Arc<Node>>> = const { RefCell::new(None) });
    let mut world = ready(World::new(3, 1));
    world.declare(0, "q");
    let node = world.node(1).unwrap();
    NODE.set(Some(Arc::clone(node)));
    node.set_blocking_runner(|work| {
        assert!(NODE.take().is_none_or(|node| !node.state().topology().is_locked()));
        work();
    });
    let command = Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: "slow".into(),
        pattern: "^(a|aa)+(?=b)$|q".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: vec![("max-length".into(), 1.into())],
    });
    world.commit_topology(1, command);
    assert!(NODE.take().is_none(), "the runner was not called");
    world.run_for(APPLIED_WITHIN_MS);
    for on in 0..3 {
        let node = world.node(on).unwrap();
        let topology = node.state().topology().read();
        assert!(topology.queue("/", "q").unwrap().policy.is_some());
    }
}

#[test]
fn ttl_of_a_letter_counts_from_when_a_slow_policy_takes_effect() {
    let mut world = ready(World::new(3, 1));
    let route = [("x-dead-letter-exchange", "".into()), ("x-dead-letter-routing-key", "t".into())];
    let source = world.declare_as(0, "source", table(&route));
    let target = world.declare_as(0, "t", table(&[("x-message-ttl", 1000.into())]));
    client(&world, 0).publish(source, &["m"]);
    world.run_for(100);
    let command = Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: "empty".into(),
        pattern: "source".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: vec![("max-length".into(), 0.into())],
    });
    world.set_raft_partitioned(1, true);
    assert!(world.node(1).unwrap().propose(command, world.time(), Box::new(|_| {})).is_none());
    world.run_for(1500);
    world.set_raft_partitioned(1, false);
    world.run_for(500);
    let cell = world.node(0).unwrap().state().queues().get(target).unwrap();
    assert_eq!(cell.queue.lock().counts().ready, 1);
}
