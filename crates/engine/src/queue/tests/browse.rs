//! Scans read the ready messages and change nothing; chosen messages leave without disturbing the
//! others.

use super::disk::Disk;
use super::support::{Bench, Draft, spec};
use crate::browse::{Era, START};
use crate::ids::Seq;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Queue, Settlement};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use bytes::Bytes;

/// Returns the position and number of each listed message. Redelivered ones are negative.
pub(super) fn scan(queue: &Queue, disk: &Disk) -> Vec<(Seq, i64)> {
    let (mut from, ends, mut all) = (START, queue.level_ends(), Vec::new());
    while let Some(mut slice) = queue.slice(from, &ends) {
        if let Some(id) = slice.chunk() {
            slice.load(&disk.chunks[&id].1).unwrap();
        }
        all.extend(slice.messages(Era::default()).map(|message| {
            let number = i64::from_le_bytes(*message.record.body().bytes().first_chunk().unwrap());
            (message.cursor.seq, if message.redelivered { -number } else { number })
        }));
        from = slice.end();
    }
    all
}

fn numbers(bench: &Bench) -> Vec<i64> {
    scan(&bench.queue, &Disk::default()).into_iter().map(|(_, number)| number).collect()
}

fn with_messages(n: u64) -> Bench {
    let mut bench = Bench::new(QueueSettings::default());
    bench.publish(1..n + 1);
    bench
}

#[test]
fn scan_of_a_paged_out_queue_loads_nothing_into_it() {
    let mut bench = Bench::new(QueueSettings { durable: true, ..QueueSettings::default() });
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    (1..=20).for_each(|id| bench.publish_drafts(&[Draft { id, len: 70_000, ..Draft::default() }]));
    let mut disk = Disk::default();
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.page_out(usize::MAX).checkpoint.unwrap());
    disk.seal_for(&mut bench.queue);
    let before = (bench.queue.paged_out(), bench.queue.memory());
    assert_eq!(before.0.0, 20);
    assert!(scan(&bench.queue, &disk).iter().map(|(_, number)| *number).eq(1..=20));
    assert_eq!((bench.queue.paged_out(), bench.queue.memory()), before);

    let mut slice = bench.queue.slice(START, &bench.queue.level_ends()).unwrap();
    assert!(slice.load(&Bytes::from_static(b"rubbish")).is_err());
    assert!(slice.load(&disk.chunks.values().last().unwrap().1).is_err());
}

#[test]
fn scan_stops_at_the_ends_that_it_was_given() {
    let mut bench = Bench::new(QueueSettings { max_priority: Some(2), ..QueueSettings::default() });
    bench.publish(1..4);
    let ends = bench.queue.level_ends();
    bench.publish_drafts(&[0, 2].map(|priority| Draft { id: 9, priority, ..Draft::default() }));
    let mut slice = bench.queue.slice(START, &ends).unwrap();
    assert_eq!((slice.skip(1), slice.messages(Era::default()).count()), (1, 2));
    assert_eq!(slice.skip(5), 2);
    assert!(bench.queue.slice(slice.end(), &ends).is_none());
}

#[test]
fn arrival_bounds_contain_every_message_of_a_block() {
    let mut bench = with_messages(1);
    bench.tick(5000);
    bench.publish(2..3);
    let slice = bench.queue.slice(START, &bench.queue.level_ends()).unwrap();
    let times: Vec<_> = slice.messages(Era::default()).map(|message| message.time()).collect();
    assert_eq!(times, [1000, 6000].map(|earliest| Timestamp(earliest)..=Timestamp(6000)));
}

#[test]
fn held_message_is_neither_delivered_nor_settled_by_clients() {
    let mut bench = with_messages(3);
    assert_eq!(bench.queue.hold(&[Seq(1), Seq(7)], bench.now, &mut bench.fx), [Seq(1)]);
    assert_eq!(bench.queue.hold(&[Seq(1)], bench.now, &mut bench.fx), []);
    bench.settle(0, 1, 1, Settlement::Requeue);
    bench.consume(spec(1));
    assert_eq!(bench.take_numbers(1), [1, 3]);
    assert_eq!(bench.queue.delete_chosen(&[Seq(0), Seq(1)], bench.now, &mut bench.fx), 0);
    bench.queue.release_held(&[Seq(0), Seq(1)], bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1), [2]);
}

#[test]
fn pause_ends_a_hold_and_a_late_release_leaves_the_new_delivery_alone() {
    let mut bench = with_messages(3);
    bench.queue.hold(&[Seq(0), Seq(1)], bench.now, &mut bench.fx);
    bench.queue.pause();
    assert_eq!(bench.queue.delete_chosen(&[Seq(2)], bench.now, &mut bench.fx), 0);
    bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
    assert_eq!(bench.get(), Some(-1));
    bench.queue.release_held(&[Seq(0)], bench.now, &mut bench.fx);
    assert_eq!(bench.queue.remove_held(&[Seq(0), Seq(1)], bench.now, &mut bench.fx), 1);
    assert_eq!((numbers(&bench), bench.queue.counts().unacked), (vec![-3], 1));
}

#[test]
fn messages_of_a_delayed_exchange_are_neither_listed_nor_chosen() {
    let delays_for = Some("later".into());
    let mut bench = Bench::new(QueueSettings { delays_for, ..QueueSettings::default() });
    bench.publish(1..3);
    assert_eq!((bench.queue.counts().delayed, bench.queue.n_delayed_retries()), (2, 0));
    assert_eq!(numbers(&bench), [0; 0]);
    assert_eq!(bench.queue.delete_chosen(&[Seq(0)], bench.now, &mut bench.fx), 0);
}
