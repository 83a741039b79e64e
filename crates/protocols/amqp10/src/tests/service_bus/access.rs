//! The status of an entity, and the keys of its rules.

use leveret_service_bus::{AuthorizationRule, Right, Status, subscription_queue};

use super::*;
use crate::limits::CLAIMS_RENEWAL_MS;

const SECRET: &str = "the secret of the rule";
const DISABLED: [&str; 2] = ["refusal", "detach com.microsoft:entity-disabled"];

fn update(world: &mut World, description: &Description) {
    change(world, |it| it.update_queue("q", description).unwrap());
}

fn change(world: &mut World, plan: impl FnOnce(Planner<'_>) -> EntityPlan) {
    let user: Arc<str> = "guest".into();
    let plan = plan(Planner { vhost: world.node.topology().vhost("/").unwrap(), user: &user });
    for command in &plan.commands {
        world.node.change_topology(command);
    }
}

fn set_rights(world: &mut World, rights: &[Right]) {
    let keys = with_keys().service_bus.unwrap();
    let owner = token(&key("guest"), "", HOUR_S);
    let owner = keys.verify(&owner, &world.node.topology(), leveret_model::Timestamp(0)).unwrap();
    let rule = |right: &Right| AuthorizationRule {
        name: "app".into(),
        rights: vec![*right],
        primary_key: SECRET.into(),
        secondary_key: None,
    };
    let sealed_rules = keys.seal(&Vec::from_iter(rights.iter().map(rule)), "q", &owner);
    update(world, &Description { sealed_rules, ..Description::default() });
}

/// Returns a world whose only token is that of a rule of `q`.
fn with_right(right: Right) -> World {
    let mut world = without_token();
    set_rights(&mut world, &[right]);
    let token = token(&SasKey::new("app", SECRET, "", ""), "q", HOUR_S);
    assert_eq!(put_token(&mut world, &token, "q"), ["202"]);
    world
}

fn ask_for(world: &mut World, operation: &str) -> Vec<String> {
    manage(world, operation, &MapBuf::default());
    answers(world)
}

#[test]
fn key_of_a_rule_has_only_its_right() {
    let mut world = with_right(Right::Send);
    world.attach(&sender(TO_QUEUE, Some("q")));
    world.put(receiver(FROM_QUEUE, "q"));
    assert_eq!(answers(&mut world), REFUSED);
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    for operation in ["peek-message", "receive-by-sequence-number", "update-disposition"] {
        assert_eq!(ask_for(&mut world, operation), [UNAUTHORIZED]);
    }

    let mut world = with_right(Right::Listen);
    world.attach(&receiver(FROM_QUEUE, "q"));
    world.put(sender(TO_QUEUE, Some("q")));
    assert_eq!(answers(&mut world), REFUSED);
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    assert_eq!(ask_for(&mut world, "schedule-message"), [UNAUTHORIZED]);
}

#[test]
fn other_addresses_of_an_entity_give_no_further_right() {
    let mut world = with_right(Right::Send);
    attach_pair(&mut world, MANAGEMENT, "q/$Transfer/$DeadLetterQueue/$management");
    assert_eq!(ask_for(&mut world, "peek-message"), [UNAUTHORIZED]);

    for (right, via, destination) in
        [(Right::Send, "q", "q/$management"), (Right::Listen, "q/$management", "q/$management")]
    {
        let mut world = with_right(right);
        let key = "com.microsoft:transfer-destination-address";
        let properties = MapBuf::new(|map| map.entry(key, destination));
        world.put(Attach { properties: properties.view(), ..sender(TO_QUEUE, Some(via)) });
        assert_eq!(answers(&mut world)[0], "refusal", "{via}");
    }
}

#[test]
fn link_is_detached_once_its_key_or_its_right_is_gone() {
    for rights in [&[][..], &[Right::Send]] {
        let mut world = with_right(Right::Listen);
        world.attach(&receiver(FROM_QUEUE, "q"));
        world.pass(CLAIMS_RENEWAL_MS);
        assert!(answers(&mut world).is_empty());
        set_rights(&mut world, rights);
        world.pass(CLAIMS_RENEWAL_MS);
        assert_eq!(answers(&mut world), ["detach amqp:unauthorized-access"]);
    }
}

#[test]
fn disabled_entity_refuses_links_and_requests() {
    let mut world = with_token();
    update(&mut world, &Description { status: Status::Disabled, ..Description::default() });
    for attach in
        [sender(TO_QUEUE, Some("q")), receiver(FROM_QUEUE, "q"), receiver(6, "q/$DeadLetterQueue")]
    {
        world.put(attach);
        assert_eq!(answers(&mut world), DISABLED);
    }
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    for operation in ["peek-message", "receive-by-sequence-number", "schedule-message"] {
        assert_eq!(ask_for(&mut world, operation), ["403 com.microsoft:entity-disabled"]);
    }
}

#[test]
fn commit_into_a_disabled_entity_fails() {
    let mut world = with_token();
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("q")));
    let id = world.begin();
    world.send_in(&id, TO_QUEUE, &message(&Head::default(), b"a"));
    update(&mut world, &Description { status: Status::SendDisabled, ..Description::default() });
    assert_eq!(world.commit(&id), ["0..=0 rejected com.microsoft:entity-disabled"]);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn commit_fails_if_its_entity_is_disabled_during_its_wait() {
    let mut world = with_token();
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("q")));
    let id = world.begin();
    world.send_in(&id, TO_QUEUE, &message(&Head::default(), b"a"));
    world.commit_remotely(&id);
    update(&mut world, &Description { status: Status::SendDisabled, ..Description::default() });
    assert_eq!(world.release_events(), ["0..=0 rejected com.microsoft:entity-disabled"]);
    assert_eq!(counts(&world), (0, 0));
}

#[test]
fn commit_skips_the_subscriptions_that_are_disabled_since_the_send() {
    let active = Description::default();
    let disabled = Description { status: Status::SendDisabled, ..Description::default() };
    let names = ["before", "during", "never"];
    let mut world = with_token();
    create(&mut world, |it| it.create_topic("t", &active).unwrap());
    for name in names {
        create(&mut world, |it| it.create_subscription("t", name, &active, &[]).unwrap());
    }
    world.attach_coordinator();
    world.attach(&sender(TO_QUEUE, Some("t")));
    let id = world.begin();
    world.send_in(&id, TO_QUEUE, &message(&Head::default(), b"a"));
    change(&mut world, |it| it.update_subscription("t", "before", &disabled).unwrap());
    world.commit_remotely(&id);
    change(&mut world, |it| it.update_subscription("t", "during", &disabled).unwrap());
    assert_eq!(world.release_events(), ["0..=0 accepted"]);
    assert_eq!(names.map(|name| world.depth(&subscription_queue("t", name)).0), [0, 0, 1]);
}
