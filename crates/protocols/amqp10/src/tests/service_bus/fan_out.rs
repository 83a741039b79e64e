//! The memory of messages to a topic with many subscriptions.

use leveret_service_bus::{Rule, Sql};

use super::*;

const N_SUBSCRIPTIONS: usize = 200;

/// Returns a client that sends to a topic, each of whose subscriptions has a rule with this action.
fn with_topic(action: Option<&str>) -> World {
    let action = action.map(|text| Sql { expression: text.to_owned(), ..Sql::default() });
    let rules = [Rule { action, ..Rule::default_rule() }];
    let description = Description::default();
    let mut world = with_token();
    create(&mut world, |it| it.create_topic("t", &description).unwrap());
    for n in 0..N_SUBSCRIPTIONS {
        let name = format!("s{n}");
        create(&mut world, |it| it.create_subscription("t", &name, &description, &rules).unwrap());
    }
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("t")));
    world
}

/// Sends a batch of `n` messages, and returns how many bodies each subscription shares.
fn n_shared_in_batch(action: Option<&str>, n: usize) -> usize {
    let mut world = with_topic(action);
    let mut batch = Vec::new();
    for _ in 0..n {
        put_data(&mut batch, &message(&Head::default(), &[7; 4000]));
    }
    let message_format = Some(BATCH_FORMAT);
    world.transfer(Transfer { message_format, ..transfer(TO_QUEUE, 0) }, &batch);
    assert_eq!(answers(&mut world), ["0..=0 accepted"]);
    let n_stored: u64 = world.node.contents().iter().map(|(_, n_ready, _)| n_ready).sum();
    assert_eq!(n_stored, (n * N_SUBSCRIPTIONS) as u64);
    world.node.n_shared_bodies() / N_SUBSCRIPTIONS
}

#[test]
fn batch_shares_its_small_bodies_beyond_the_budget_of_the_turn() {
    assert_eq!(n_shared_in_batch(None, 4), 0);
    assert!(n_shared_in_batch(None, 24) >= 12);
}

#[test]
fn copies_of_rules_spend_the_budget_of_the_turn() {
    assert!(n_shared_in_batch(Some("SET a = 1"), 24) >= 12);
}

#[test]
fn transaction_fails_if_the_copies_of_rules_exceed_the_memory() {
    for (n, result) in [(5, "0..=0 accepted"), (120, "0..=0 rejected")] {
        let mut world = with_topic(Some("SET a = 1"));
        world.node.objects.set_memory(4 << 20);
        let id = world.begin();
        for _ in 0..n {
            world.send_in(&id, TO_QUEUE, &message(&Head::default(), &[7; 200]));
        }
        let responses = world.commit(&id);
        assert!(responses.concat().starts_with(result), "{responses:?}");
    }
}
