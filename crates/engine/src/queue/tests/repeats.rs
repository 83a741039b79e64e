//! Messages that their sender repeats, and the order of a queue that keeps it.

use super::disk::Disk;
use super::support::{self, Bench, spec};
use crate::ids::{Seq, SeqRange};
use crate::limits::{MOVE_ID_MS, SEND_ID_MS, SEND_IDS_MAX};
use crate::queue::Settlement;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::failover::Resumed;
use crate::queue::delivery::work::claims::Holder;
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, Effects, PublishBatch};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::record::sections::Sections;
use crate::record::send_id::{Moved, SendId};
use crate::record::{Body, NewRecord};
use crate::settings::{EffectiveSettings, Overflow, QueueSettings};
use crate::time::Timestamp;
use ConfirmOutcome::{Accepted, Rejected};
use leveret_model::behaviour::Behaviour;

const LOG: LogMode =
    LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };

fn id(key: u64) -> SendId {
    SendId { sender: 7, term: 1, serial: key, key, finished_below: 0, moved: None }
}

/// Returns the id of a move in a term whose epoch has the same number.
fn moved(term: u64, key: u64) -> SendId {
    SendId { term, moved: Some(Moved { epoch: term, arrived_at: Timestamp(0) }), ..id(key) }
}

fn batch(ids: &[SendId]) -> PublishBatch {
    let mut batch = PublishBatch::default();
    for id in ids {
        let mut section = Vec::new();
        id.write_section(&mut section);
        let record = NewRecord {
            address: b"\x00\x01q",
            properties: b"\0\0",
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(&id.key.to_le_bytes()),
        };
        batch.block.push_with(&record, Sections::parse(&section).unwrap());
    }
    let n = batch.block.len();
    let run = ConfirmRun { first_record: 0, n, channel: support::channel(9), first_tag: 1 };
    batch.confirms.push(run);
    batch
}

fn durable() -> Bench {
    let mut bench = Bench::new(QueueSettings { durable: true, ..QueueSettings::default() });
    bench.queue.set_log(LOG, bench.now, &mut bench.fx);
    bench
}

/// Returns the outcomes of the confirms that are sent at once, in the order of the messages.
fn send(bench: &mut Bench, ids: &[SendId]) -> Vec<ConfirmOutcome> {
    bench.queue.publish(batch(ids), bench.now, &mut bench.fx);
    let mut answers = bench.confirms();
    answers.sort_by_key(|(tag, _)| *tag);
    answers.into_iter().map(|(_, outcome)| outcome).collect()
}

#[test]
fn repeat_is_confirmed_and_dropped_also_after_its_message_has_left() {
    let mut bench = Bench::new(QueueSettings::default());
    assert_eq!(send(&mut bench, &[id(1), id(2), id(1), id(3)]), [Accepted; 4]);
    assert_eq!(bench.queue.purge(&mut bench.fx), 3);
    let other_sender = SendId { sender: 8, ..id(2) };
    assert_eq!(send(&mut bench, &[SendId { term: 2, ..id(2) }, other_sender]), [Accepted; 2]);
    assert_eq!((bench.ready(), bench.queue.discarded().duplicates), (1, 2));
}

#[test]
fn repeat_is_not_confirmed_before_its_message_is_durable() {
    let mut bench = durable();
    assert_eq!(send(&mut bench, &[id(1), id(1)]), []);
    bench.queue.mark_durable(OpIndex(1), bench.now, &mut bench.fx);
    assert_eq!(bench.confirms(), [(1, Accepted), (2, Accepted)]);
}

#[test]
fn replicated_message_is_not_delivered_before_its_clients_id_is_durable() {
    let mut bench = durable();
    bench.queue.set_replicated(true, bench.now, &mut bench.fx);
    let other = |key| SendId { sender: 8, ..moved(1, key) };
    for next in [other(1), id(2), other(3), other(4)] {
        send(&mut bench, &[next]);
    }
    bench.queue.mark_visible(OpIndex(3), bench.now, &mut bench.fx);
    assert_eq!([bench.get(), bench.get()], [Some(1), None]);
    bench.queue.mark_durable(OpIndex(1), bench.now, &mut bench.fx);
    assert_eq!(bench.get(), None);
    assert!(bench.queue.log().has_withheld_messages(OpIndex(2)));
    bench.queue.mark_durable(OpIndex(2), bench.now, &mut bench.fx);
    assert_eq!([bench.get(), bench.get(), bench.get()], [Some(2), Some(3), None]);
    assert!(!bench.queue.log().has_withheld_messages(OpIndex(4)));
}

#[test]
fn refused_message_is_new_when_it_comes_again() {
    let overflow = Overflow::RejectPublish;
    let mut bench =
        Bench::new(QueueSettings { max_length: Some(1), overflow, ..Default::default() });
    assert_eq!(send(&mut bench, &[id(1), id(2)]), [Accepted, Rejected]);
    bench.queue.purge(&mut bench.fx);
    assert_eq!(send(&mut bench, &[id(1), id(2)]), [Accepted; 2]);
    assert_eq!(bench.get(), Some(2));
}

#[test]
fn finished_ids_are_forgotten_and_their_term_is_then_refused() {
    let mut bench = Bench::new(QueueSettings::default());
    send(&mut bench, &[id(1), id(2), SendId { finished_below: 2, ..id(3) }]);
    send(&mut bench, &[id(1), id(2)]);
    assert_eq!(bench.ready(), 4, "only the first is forgotten");
    send(&mut bench, &[SendId { term: 2, serial: 1, finished_below: 1, ..id(4) }]);
    assert_eq!(send(&mut bench, &[id(2), id(5)]), [Rejected; 2]);
    assert_eq!(bench.ready(), 5);
}

#[test]
fn ids_are_bounded_in_number_and_age() {
    let mut bench = Bench::new(QueueSettings::default());
    let most = SEND_IDS_MAX as u64;
    send(&mut bench, &Vec::from_iter((1..=most + 1).map(id)));
    send(&mut bench, &[id(2), id(1)]);
    assert_eq!(bench.queue.purge(&mut bench.fx), most + 2, "only the oldest is forgotten");

    bench.tick(SEND_ID_MS - 1);
    send(&mut bench, &[id(10)]);
    bench.tick(1);
    send(&mut bench, &[id(most + 2)]);
    send(&mut bench, &[id(10), id(11)]);
    assert_eq!(bench.ready(), 2, "the repeat has kept its id");
    assert!(bench.queue.memory() < 100_000);
}

#[test]
fn ids_survive_a_crash_after_their_messages_have_left() {
    let other = |key| SendId { sender: 8, ..moved(1, key) };
    for has_checkpoint in [false, true] {
        let (mut bench, mut disk) = (durable(), Disk::default());
        send(&mut bench, &[id(1), other(1), other(2)]);
        bench.queue.purge(&mut bench.fx);
        disk.emitted(bench.queue.log_mut().take_ops());
        if has_checkpoint {
            disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        }
        disk.seal();
        bench.fx = Effects::default();
        let settings = bench.queue.settings().clone();
        bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
        assert_eq!(send(&mut bench, &[id(1), other(1), other(2), id(2)]), [Accepted; 3]);
        assert_eq!(bench.ready(), 1);
    }
}

#[test]
fn next_term_repeats_no_move_and_ends_the_earlier_one() {
    let mut bench = Bench::new(QueueSettings::default());
    send(&mut bench, &[moved(1, 1), moved(1, 2), SendId { finished_below: 2, ..moved(1, 3) }]);
    send(&mut bench, &[SendId { finished_below: 9, ..moved(2, 9) }]);
    assert_eq!(send(&mut bench, &[moved(2, 2), moved(2, 3)]), [Accepted; 2]);
    assert_eq!((bench.ready(), bench.queue.discarded().duplicates), (4, 0));
    assert_eq!(send(&mut bench, &[moved(1, 4)]), [Rejected]);
    send(&mut bench, &[moved(2, 1)]);
    assert_eq!(bench.ready(), 5, "a finished move is forgotten");
}

#[test]
fn move_is_accepted_after_its_clock_or_its_epoch_has_gone_back() {
    let mut bench = Bench::new(QueueSettings::default());
    send(&mut bench, &[moved(5, 1)]);
    assert_eq!(send(&mut bench, &[SendId { term: 4, ..moved(5, 2) }]), [Accepted]);
    assert_eq!(send(&mut bench, &[SendId { term: 6, ..moved(1, 3) }]), [Accepted]);
    assert_eq!(bench.ready(), 3);
}

#[test]
fn later_message_at_a_remembered_position_is_new() {
    let mut bench = Bench::new(QueueSettings::default());
    send(&mut bench, &[moved(1, 1), moved(1, 2)]);
    bench.tick(60_000);
    let later = SendId { moved: Some(Moved { epoch: 2, arrived_at: bench.now }), ..moved(2, 2) };
    send(&mut bench, &[later]);
    send(&mut bench, &[later]);
    assert_eq!(bench.ready(), 3);
}

#[test]
fn consecutive_moves_count_as_one_id_and_last_a_week() {
    let mut bench = Bench::new(QueueSettings::default());
    let most = SEND_IDS_MAX as u64;
    send(&mut bench, &Vec::from_iter((1..=2 * most).map(|key| moved(1, key))));
    bench.queue.purge(&mut bench.fx);
    bench.tick(MOVE_ID_MS - 1);
    send(&mut bench, &[moved(2, 3 * most), moved(2, 1), moved(2, 2 * most)]);
    assert_eq!(bench.ready(), 1);
    bench.tick(1);
    send(&mut bench, &[moved(2, 4 * most)]);
    send(&mut bench, &[moved(2, 1)]);
    assert_eq!(bench.ready(), 3);
}

#[test]
fn old_moves_make_room_for_a_clients_id() {
    let mut bench = Bench::new(QueueSettings::default());
    let apart = |n| SendId { sender: 8, ..moved(1, 2 * n) };
    send(&mut bench, &Vec::from_iter((1..=SEND_IDS_MAX as u64).map(apart)));
    bench.queue.purge(&mut bench.fx);
    bench.tick(1);
    send(&mut bench, &[id(1)]);
    send(&mut bench, &[id(1)]);
    assert_eq!(bench.ready(), 1);
}

#[test]
fn follower_knows_the_ids_when_it_takes_over() {
    let (mut leader, mut follower) = (durable(), durable());
    follower.queue.step_down(&mut follower.fx);
    send(&mut leader, &[id(1)]);
    for emitted in leader.queue.log_mut().take_ops() {
        follower.queue.apply_op(emitted.index, emitted.op);
    }
    follower.queue.become_leader(OpIndex(1), follower.now, &mut follower.fx);
    send(&mut follower, &[id(1)]);
    assert_eq!(follower.queue.discarded().duplicates, 1);
}

fn keeping_order() -> Bench {
    let settings = QueueSettings {
        quorum_consumers: true,
        single_active_consumer: true,
        ..Default::default()
    };
    let mut bench = Bench::new(settings.clone());
    let behaviours = Behaviour::KeepsOrder.into();
    let effective = EffectiveSettings { behaviours, ..settings.into() };
    bench.queue.configure(effective, bench.now, &mut bench.fx);
    bench
}

#[test]
fn successor_gets_the_messages_of_a_single_active_consumer_first_and_in_order() {
    let mut bench = keeping_order();
    bench.consume(spec(1));
    bench.consume(spec(2));
    bench.publish(0..4);
    assert_eq!(bench.take_numbers(1).len(), 4);
    bench.cancel(1);
    bench.publish(4..5);
    bench.settle(1, 2, 2, Settlement::Requeue);
    assert!(bench.take(2).is_empty());
    bench.settle(1, 0, 2, Settlement::Requeue);
    let order: Vec<_> = bench.take(2).iter().flat_map(support::numbers).collect();
    assert_eq!(order, [0, 1, 2, 3, 4]);
}

#[test]
fn successor_that_has_begun_waits_for_the_messages_that_a_returning_node_holds() {
    for is_connected in [false, true] {
        let mut bench = keeping_order();
        bench.publish(0..4);
        bench.consume(ConsumerSpec { prefetch: 1, ..spec(2) });
        assert_eq!(bench.take_numbers(2), [0]);
        let held = [SeqRange { first: Seq::new(0, 1), n: 2 }];
        if is_connected {
            let resumed = Resumed { held: &held, was_active: true, ..Resumed::default() };
            bench.queue.resume(spec(1), resumed, bench.now, &mut bench.fx).unwrap();
        } else {
            bench.queue.claim(Holder { node: 1, consumer: None }, &held, bench.now, &mut bench.fx);
        }
        bench.settle(2, 0, 1, Settlement::Ack);
        assert!(bench.take(2).is_empty());
        if is_connected {
            bench.settle(1, 1, 2, Settlement::Requeue);
        } else {
            bench.queue.end_claims(|_| true, bench.now, &mut bench.fx);
        }
        assert_eq!(bench.take_numbers(2), [-1]);
    }
}

#[test]
fn resumed_consumer_does_not_wait_for_the_claims_of_its_own_node() {
    let mut bench = keeping_order();
    bench.publish(0..3);
    let held = [SeqRange { first: Seq::new(0, 0), n: 2 }];
    bench.queue.claim(Holder { node: 0, consumer: None }, &held, bench.now, &mut bench.fx);
    let resumed = Resumed { was_active: true, ..Resumed::default() };
    bench.queue.resume(spec(1), resumed, bench.now, &mut bench.fx).unwrap();
    assert_eq!(bench.take_numbers(1), [2]);
}
