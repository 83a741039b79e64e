//! Tests the policy keys that feature level 1 introduces.

use leveret_engine::command::{ApplyTo, PolicySpec};

use super::*;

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
