//! Tests of the creation of an entity by one command.

use super::*;
use leveret_model::command::{Outcome, VhostLimit};
use leveret_model::{BrokerError, TopologyCommand};

impl Bus {
    fn creation(&self, change: Change<'_>) -> TopologyCommand {
        self.plan(change).unwrap().creation.unwrap()
    }
}

#[test]
fn one_command_has_the_effect_and_the_events_of_the_steps() {
    let (default, rules) = (Description::default(), [sql_rule("a", "a=1"), sql_rule("b", "b=1")]);
    let changes: [(Change<'_>, usize); 3] = [
        (&|planner| planner.create_queue("new", &default), 2),
        (&|planner| planner.create_topic("new", &default), 1),
        (&|planner| planner.create_subscription("t", "new", &default, &rules), 4),
    ];
    for (change, n_events) in changes {
        let (mut in_steps, mut at_once) = (Bus::with_entities(), Bus::with_entities());
        in_steps.run(change);
        let command = at_once.creation(change);
        let applied = at_once.0.apply_command(&command).unwrap();
        assert_eq!(applied.outcome, Outcome::Put { created: true });
        assert_eq!(at_once.0.snapshot(), in_steps.0.snapshot());
        assert_eq!(command.events(&applied, &at_once.0, "node").len(), n_events);
    }
}

#[test]
fn second_of_two_racing_creations_of_a_name_has_no_effect() {
    let (mut bus, default) = (Bus::new(), Description::default());
    let queue = bus.creation(&|planner| planner.create_queue("Orders", &default));
    let others = [
        queue.clone(),
        bus.creation(&|planner| planner.create_queue("orders", &default)),
        bus.creation(&|planner| planner.create_topic("ORDERS", &default)),
    ];
    bus.0.execute_command(&queue).unwrap();
    let before = bus.0.snapshot();
    for other in others {
        assert_eq!(bus.0.execute_command(&other).unwrap().outcome, Outcome::Put { created: false });
        assert_eq!(bus.0.snapshot(), before);
    }
}

#[test]
fn subscription_of_a_topic_that_is_deleted_meanwhile_leaves_no_queue() {
    let (mut bus, default) = (Bus::with_entities(), Description::default());
    let command = bus.creation(&|planner| planner.create_subscription("t", "new", &default, &[]));
    bus.run(&|planner| planner.delete_topic("t"));
    assert!(matches!(bus.0.execute_command(&command), Err(BrokerError::NotFound(_))));
    assert_eq!(bus.vhost().n_queues(), 2);
}

#[test]
fn limit_counts_both_queues_and_a_refusal_reserves_nothing() {
    let mut bus = Bus::new();
    for (name, n_max, n_queues) in [("refused", 1, 0), ("q", 2, 2)] {
        let (vhost, limit) = ("/".into(), VhostLimit::Queues);
        bus.0
            .apply_command(&Command::SetVhostLimit { vhost, limit, value: Some(n_max) }.into())
            .unwrap();
        let command = bus.creation(&|planner| planner.create_queue(name, &Description::default()));
        assert_eq!(bus.0.apply_command(&command).is_ok(), n_queues > 0);
        assert_eq!(bus.vhost().n_queues(), n_queues);
    }
}

#[test]
fn interrupted_creation_is_completed_in_steps() {
    let (mut bus, default) = (Bus::with_entities(), Description::default());
    let change: Change<'_> = &|planner| planner.create_subscription("t", "new", &default, &[]);
    bus.run_first(2, change);
    assert_eq!(bus.plan(change).unwrap().creation, None);
}
