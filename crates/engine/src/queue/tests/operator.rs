//! Tests of pausing a queue, of released consumers, and of finding requeue loops.

use super::disk::Disk;
use super::support::{Bench, spec};
use crate::ids::ConsumerId;
use crate::limits::LATE_PROBES_MIN;
use crate::queue::Settlement;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::effects::DeleteCause;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::QueueSettings;
use crate::view::holders::REST_UNTIL_SETTLED;

fn rest(bench: &mut Bench, id: u64, ms: u64) {
    bench.queue.rest_consumer(ConsumerId(id), ms, bench.now, &mut bench.fx);
}

fn resume(bench: &mut Bench) {
    bench.queue.resume_deliveries(bench.now, &mut bench.fx);
}

#[test]
fn paused_queue_takes_publishes_and_acks_and_delivers_in_order_afterwards() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.consume(spec(1));
    bench.publish(0..1);
    bench.take(1);
    bench.publish(1..2);
    bench.queue.pause_deliveries();
    bench.publish(2..3);
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!((bench.take_numbers(1), bench.get()), (vec![], None));
    assert_eq!((bench.ready(), bench.queue.counts().unacked), (2, 0));
    assert!(!bench.queue.should_retry_get() && !bench.queue.has_ready_consumer());
    resume(&mut bench);
    assert_eq!(bench.take_numbers(1), [1, 2]);
}

#[test]
fn get_finds_a_paused_queue_empty_although_its_head_is_paged_out() {
    let settings = QueueSettings { durable: true, ..QueueSettings::default() };
    let mut bench = Bench::new(settings.clone());
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish(1..3);
    let mut disk = Disk::default();
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
    disk.seal();
    bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
    bench.queue.pause_deliveries();
    assert!(bench.queue.is_loading());
    assert_eq!((bench.get(), bench.queue.should_retry_get()), (None, false));

    resume(&mut bench);
    assert_eq!((bench.get(), bench.queue.should_retry_get()), (None, true));
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert!(bench.get().is_some());
}

#[test]
fn paused_queue_has_no_demand_and_stays_paused_when_it_is_rebuilt() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.consume(spec(1));
    bench.queue.pause_deliveries();
    assert!(!bench.queue.has_demand());
    bench.queue.reset(LogMode::Memory, bench.now, &mut bench.fx);
    assert!(bench.queue.log().are_deliveries_paused());
}

#[test]
fn paused_queue_neither_expires_nor_is_auto_deleted() {
    let settings = QueueSettings { auto_delete: true, expires: Some(100), ..<_>::default() };
    let mut bench = Bench::new(settings);
    bench.consume(spec(1));
    bench.queue.pause_deliveries();
    bench.cancel(1);
    bench.tick(1000);
    resume(&mut bench);
    bench.tick(0);
    bench.tick(99);
    assert_eq!(bench.fx.delete, None);
    bench.tick(1);
    assert_eq!(bench.fx.delete, Some(DeleteCause::Expired));
}

#[test]
fn released_consumer_gets_nothing_until_it_settles_and_makes_way_for_another() {
    for single_active_consumer in [false, true] {
        let mut bench = Bench::new(QueueSettings { single_active_consumer, ..<_>::default() });
        bench.consume(spec(1));
        bench.publish(1..3);
        bench.take(1);
        rest(&mut bench, 1, REST_UNTIL_SETTLED);
        bench.settle(1, 0, 2, Settlement::Requeue);
        bench.tick(1 << 40);
        assert_eq!(bench.ready(), 2);
        assert_eq!(bench.queue.troubles(bench.now).released.as_deref(), Some("c1"));

        bench.consume(spec(2));
        assert_eq!(bench.take_numbers(2), [-1, -2]);
        bench.cancel(2);
        bench.publish(3..4);
        assert_eq!(bench.ready(), 1);
        rest(&mut bench, 1, 0);
        assert_eq!(bench.take_numbers(1), [3]);
    }
}

#[test]
fn single_active_consumer_that_is_cut_off_makes_way_for_the_next() {
    let mut bench = Bench::new(QueueSettings { single_active_consumer: true, ..<_>::default() });
    bench.consume(ConsumerSpec { prefetch: 2, ..spec(1) });
    bench.consume(spec(2));
    bench.publish(1..3);
    for _ in 0..=LATE_PROBES_MIN {
        assert_eq!(bench.take_numbers(1).len(), 2);
        rest(&mut bench, 1, 1000);
        bench.settle(1, 0, 2, Settlement::RequeueFailed);
    }
    assert_eq!(bench.take_numbers(2), [-1, -2]);
    bench.cancel(2);
    bench.publish(3..4);
    assert_eq!(bench.ready(), 1);
    rest(&mut bench, 1, 0);
    assert_eq!(bench.take_numbers(1), [3]);
}

#[test]
fn only_a_message_that_keeps_coming_back_is_a_loop() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.consume(spec(1));
    bench.publish(0..20);
    let requeue = |bench: &mut Bench, index| {
        bench.take(1);
        bench.settle(1, index, 1, Settlement::Requeue);
        bench.take(1);
        bench.queue.troubles(bench.now).requeue_loop
    };
    for index in 0..19 {
        assert!(requeue(&mut bench, index).is_none());
        bench.settle(1, index, 1, Settlement::Ack);
    }
    (0..4).for_each(|_| assert!(requeue(&mut bench, 19).is_none()));
    let found = requeue(&mut bench, 19).unwrap();
    assert_eq!((found.n_requeues, &*found.by.unwrap().tag), (5, "c1"));
    assert!(bench.queue.troubles(bench.now.plus(60_000)).requeue_loop.is_none());
}
