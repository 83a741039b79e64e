//! Matching from end to end, and the topic tree, against a reference matcher.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::limits::SESSION_SUBSCRIPTIONS_MAX;
use crate::topic::tree::TopicTree;

/// Levels that mean something in a routing key, or that sort around the separator.
const LEVELS: &[&str] =
    &["a", "a", "b", "", "*", "a.b", "a.*", "*.b", ".", "a*", "$", "$a", "a-", "a0", "é", "＃"];

// spec: 4.7
fn reference(filter: &str, topic: &str) -> bool {
    fn levels_match(filter: &[&str], topic: &[&str]) -> bool {
        match (filter, topic) {
            (["#"], _) | ([], []) => true,
            ([wanted, filter @ ..], [level, topic @ ..]) => {
                (*wanted == "+" || wanted == level) && levels_match(filter, topic)
            }
            _ => false,
        }
    }
    let is_hidden = topic.starts_with('$') && filter.starts_with(['+', '#']);
    let filter: Vec<_> = filter.split('/').collect();
    let topic: Vec<_> = topic.split('/').collect();
    !is_hidden && levels_match(&filter, &topic)
}

fn levels() -> impl Strategy<Value = String> {
    prop_oneof![
        10 => select(&LEVELS[..7]).prop_map(str::to_owned),
        10 => select(LEVELS).prop_map(str::to_owned),
        // Two of them exceed a routing key.
        1 => Just("l".repeat(130)),
    ]
}

fn topics() -> impl Strategy<Value = String> {
    vec(levels(), 1..4).prop_map(|levels| join(&levels))
}

fn filters() -> impl Strategy<Value = String> {
    let level = prop_oneof![2 => levels(), 1 => Just("+".to_owned())];
    (vec(level, 0..4), prop::bool::weighted(0.3)).prop_map(|(mut levels, has_rest)| {
        levels.extend(has_rest.then(|| "#".to_owned()));
        join(&levels)
    })
}

/// Neither a topic nor a filter is empty.
fn join(levels: &[String]) -> String {
    let name = levels.join("/");
    if name.is_empty() { "/".to_owned() } else { name }
}

#[test]
fn star_in_a_filter_does_not_admit_a_level_with_a_dot() {
    let mut world = world();
    let client = world.clean("a");
    world.subscribe(client, "a.*", 0);
    world.subscribe(client, "$share/g/a.*", 0);
    assert_eq!(world.ask(client, &publish(0x30, "a/a.b", 0, "m")), NOTHING);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn client_gets_exactly_the_live_and_retained_messages_that_its_filters_match(
        filters in btree_set(filters(), 1..=SESSION_SUBSCRIPTIONS_MAX),
        topics in btree_set(topics(), 0..80),
    ) {
        let mut world = world();
        let (sender, reader, member) = (world.clean("s"), world.clean("r"), world.clean("m"));
        let messages = |first: u8, is_wanted: &dyn Fn(&str) -> bool| -> Vec<Vec<u8>> {
            let wanted = topics.iter().filter(|topic| is_wanted(topic));
            wanted.map(|topic| publish(first, topic, 0, "m")).collect()
        };
        world.send(sender, &messages(0x31, &|_| true).concat());
        for filter in &filters {
            let expected = messages(0x31, &|topic| reference(filter, topic));
            prop_assert_eq!(world.subscribe(reader, filter, 0), (0, expected), "{}", filter);
        }
        let shared = filters.iter().rfind(|filter| filter.len() < 200);
        if let Some(filter) = shared {
            world.subscribe(member, &format!("$share/g/{filter}"), 0);
        }
        world.send(sender, &messages(0x30, &|_| true).concat());
        let is_matched = |topic: &str| filters.iter().any(|filter| reference(filter, topic));
        prop_assert_eq!(world.packets(reader), messages(0x30, &is_matched));
        let is_shared = |topic: &str| shared.is_some_and(|filter| reference(filter, topic));
        prop_assert_eq!(world.packets(member), messages(0x30, &is_shared));
    }

    #[test]
    fn tree_finds_the_topics_of_a_filter_in_steps_of_any_size(
        filter in filters(),
        topics in btree_set(topics(), 0..200),
        step in 1..20_usize,
    ) {
        let tree: BTreeMap<Arc<str>, ()> = topics.iter().map(|name| (name[..].into(), ())).collect();
        let (mut found, mut next) = (Vec::new(), Some(Arc::<str>::default()));
        while let Some(from) = next {
            next = tree.visit_topics(&filter, &from, &mut { step }, |topic, ()| {
                found.push(topic.to_string());
                ControlFlow::Continue(())
            });
        }
        let expected = topics.into_iter().filter(|topic| reference(&filter, topic));
        prop_assert_eq!(found, expected.collect::<Vec<_>>());
    }

    #[test]
    fn tree_finds_each_filter_of_a_topic_once(
        filters in btree_set(filters(), 0..200),
        topic in topics().prop_filter("the tree does not hide it", |topic| !topic.starts_with('$')),
    ) {
        let tree: Vec<(Arc<str>, _)> = filters.iter().map(|name| (name[..].into(), name)).collect();
        let mut found = BTreeSet::new();
        tree.visit_filters(topic.as_bytes(), |filter| assert!(found.insert(*filter)));
        let expected = filters.iter().filter(|filter| reference(filter, &topic));
        prop_assert_eq!(found, expected.collect::<BTreeSet<_>>());
    }
}
