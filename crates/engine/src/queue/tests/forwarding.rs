//! A forwarding queue keeps each message until its target has confirmed it.

use super::support::{Bench, dead_letter, number_of};
use crate::annotation::REASON_HEADER;
use crate::block::Block;
use crate::dead_letter::forward::{FORWARDS_MAX, Forwarded, HOP_LIMIT_REASON};
use crate::dead_letter::{DeadLetter, DeathReason};
use crate::format::QueueFormat;
use crate::limits::DEAD_LETTER_RETRY_MS;
use crate::queue::storage::ops::{LogMode, OpIndex};
use crate::record::{Body, NewRecord};
use crate::settings::{DeadLetterStrategy, DeadLetterTarget, EffectiveSettings, QueueSettings};
use crate::time::Timestamp;
use leveret_codec::Properties;
use leveret_model::behaviour::Behaviour;
use std::sync::Arc;

/// Returns a queue that had two messages when it began to forward.
fn forwarding() -> Bench {
    let settings = QueueSettings {
        quorum_consumers: true,
        dead_letter: dead_letter(),
        dead_letter_strategy: DeadLetterStrategy::AtLeastOnce,
        ..QueueSettings::default()
    };
    let mut bench = Bench::new(settings.clone());
    bench.publish(0..2);
    let settings = EffectiveSettings { behaviours: Behaviour::Forwards.into(), ..settings.into() };
    bench.queue.configure(settings, bench.now, &mut bench.fx);
    bench
}

fn next() -> DeadLetterTarget {
    DeadLetterTarget { exchange: "".into(), routing_key: Some("next".into()) }
}

/// Answers the letters that were handed out, and returns their numbers.
fn answer(bench: &mut Bench, is_taken: bool) -> Vec<u64> {
    let mut numbers = Vec::new();
    for dead in std::mem::take(&mut bench.fx.dead_letters) {
        for (forwarded, n) in dead.forward(&next(), QueueFormat::V4).zip(0..) {
            let Forwarded::Onward(block) = forwarded else { panic!("{forwarded:?}") };
            let headers = Properties::new(block.record(0).properties()).headers().unwrap();
            assert_eq!(
                (block.record(0).routing_key(), headers.get("x-death")),
                (&b"next"[..], None)
            );
            numbers.push(number_of(&block, 0));
            let position = dead.held_at.unwrap().plus(n);
            bench.queue.end_letter_routing(position, bench.now, &mut bench.fx);
            bench.queue.confirm_dead_letter(position, is_taken, bench.now, &mut bench.fx);
        }
    }
    numbers
}

#[test]
fn old_and_new_messages_stay_until_they_are_taken() {
    let mut bench = forwarding();
    bench.publish(2..3);
    assert_eq!(answer(&mut bench, false), [0, 1, 2]);
    assert_eq!((bench.ready(), bench.queue.n_messages()), (0, 3));
    bench.tick(DEAD_LETTER_RETRY_MS);
    let rounds = std::iter::repeat_with(|| answer(&mut bench, true));
    assert_eq!(Vec::from_iter(rounds.take_while(|it| !it.is_empty()).flatten()), [0, 1, 2]);
    assert_eq!(bench.queue.n_messages(), 0);
}

fn forwarded_to_the_limit(format: QueueFormat) -> DeadLetter {
    let mut dead = DeadLetter { n: 1, ..forwarding().fx.dead_letters.remove(0) };
    for _ in 0..FORWARDS_MAX {
        let Some(Forwarded::Onward(block)) = dead.forward(&next(), format).next() else { panic!() };
        dead = DeadLetter { block: Arc::new(block), first: 0, ..dead };
    }
    dead
}

#[test]
fn publish_with_the_header_restarts_the_count_from_level_4_on() {
    for (format, goes_on) in [(QueueFormat::V3, false), (QueueFormat::V4, true)] {
        let dead = forwarded_to_the_limit(format);
        let mut published = Block::new();
        published.push(&NewRecord {
            address: b"\0\0",
            properties: dead.block.record(0).properties(),
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b""),
        });
        let dead = DeadLetter { block: Arc::new(published), ..dead };
        let fate = dead.forward(&next(), format).next().unwrap();
        assert_eq!(matches!(fate, Forwarded::Onward(_)), goes_on);
    }
}

#[test]
fn message_at_the_limit_of_forwards_is_dead_lettered() {
    let dead = forwarded_to_the_limit(QueueFormat::V4);
    let Some(Forwarded::Exhausted(last)) = dead.forward(&next(), QueueFormat::V4).next() else {
        panic!()
    };
    let letter = last.republish(Timestamp(0)).next().unwrap();
    let headers = letter.headers().unwrap();
    assert_eq!(headers.get(REASON_HEADER).and_then(|it| it.as_str()), Some(HOP_LIMIT_REASON));
    assert!(headers.get("x-forward-count").is_some());

    assert_eq!(dead.reason, DeathReason::Rejected);
    let rejected = dead.republish(Timestamp(0)).next().unwrap();
    assert_eq!(rejected.headers().unwrap().get("x-forward-count"), None);
}

#[test]
fn replica_that_was_rebuilt_still_forwards_when_it_leads() {
    let mut bench = forwarding();
    bench.queue.reset(LogMode::Memory, bench.now, &mut bench.fx);
    bench.fx.dead_letters.clear();
    bench.queue.become_leader(OpIndex(0), bench.now, &mut bench.fx);
    bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
    bench.publish(2..3);
    assert_eq!(answer(&mut bench, true), [2]);
}

#[test]
fn letter_without_a_route_does_not_keep_the_ids_of_later_ones_alive() {
    let mut bench = forwarding();
    let mut last = None;
    for number in 2..8 {
        for dead in std::mem::take(&mut bench.fx.dead_letters) {
            for position in (0..dead.n).map(|n| dead.held_at.unwrap().plus(n.into())) {
                last = bench.queue.log_mut().letter_id(position, 1, bench.now);
                bench.queue.end_letter_routing(position, bench.now, &mut bench.fx);
                let is_taken = position.index() > 0;
                bench.queue.confirm_dead_letter(position, is_taken, bench.now, &mut bench.fx);
            }
        }
        bench.publish(number..number + 1);
    }
    let last = last.unwrap();
    assert_eq!((bench.queue.n_messages(), last.serial - last.finished_below), (2, 1));
}
