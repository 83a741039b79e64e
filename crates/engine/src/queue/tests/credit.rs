//! Consumers in credit mode: their limit, drain and echo, and their count of failures.

use super::disk::Disk;
use super::support::{Bench, credit_spec, dead_letter, spec};
use crate::ids::ConsumerId;
use crate::queue::Settlement;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::{QueueSettings, StreamSettings};
use crate::view::ConsumerState;
use crate::{ConsumerNotice, ConsumerSpec, Flow, Probe, Report, StreamOffset};

fn flow(bench: &mut Bench, id: u64, credit: u64, probe: Probe) {
    let flow = Flow { number: 1, credit, probe };
    bench.queue.set_flow(ConsumerId(id), flow, None, bench.now, &mut bench.fx);
}

fn notices(bench: &mut Bench) -> Vec<(u64, ConsumerNotice)> {
    let mut all = Vec::new();
    bench.queue.take_notices(|_, consumer, notice| all.push((consumer.0, notice)));
    all
}

fn drained(id: u64, available: u64) -> (u64, ConsumerNotice) {
    (id, ConsumerNotice::Report(Report { number: 1, available, is_drained: true }))
}

/// Returns a queue with the messages 1 to `n` and consumer 1.
fn filled(n: u64, settings: QueueSettings) -> Bench {
    let mut bench = Bench::new(settings);
    bench.publish(1..n + 1);
    bench.consume(credit_spec(1));
    bench
}

#[test]
fn credit_limits_any_consumer_and_settling_returns_none() {
    for no_ack in [false, true] {
        let mut bench = Bench::new(QueueSettings::default());
        bench.publish(1..6);
        bench.consume(ConsumerSpec { no_ack, ..credit_spec(1) });
        assert_eq!(bench.ready(), 5);
        flow(&mut bench, 1, 2, Probe::None);
        assert_eq!(bench.take_numbers(1), [1, 2]);
        if !no_ack {
            bench.settle(1, 0, 2, Settlement::Ack);
        }
        assert_eq!((bench.take(1).len(), bench.queue.n_messages()), (0, 3));
    }
}

#[test]
fn messages_in_flight_have_used_a_repeated_flow() {
    let mut bench = filled(9, QueueSettings::default());
    let mut repeat = |credit| {
        let flow = Flow { number: 1, credit, probe: Probe::None };
        bench.queue.set_flow(ConsumerId(1), flow, Some(0), bench.now, &mut bench.fx);
        bench.take_numbers(1)
    };
    assert_eq!([repeat(2), repeat(2), repeat(3)], [vec![1, 2], vec![], vec![3]]);
}

#[test]
fn lowered_credit_frees_assigned_messages_and_consumers_take_turns() {
    let mut bench = filled(4, QueueSettings::default());
    flow(&mut bench, 1, 9, Probe::None);
    flow(&mut bench, 1, 0, Probe::None);
    assert_eq!((bench.take(1).len(), bench.ready()), (0, 4));
    bench.consume(spec(2));
    assert_eq!(bench.take_numbers(2), [1, 2, 3, 4]);
    flow(&mut bench, 1, 2, Probe::None);
    bench.publish(5..11);
    assert_eq!((bench.take_numbers(1), bench.take_numbers(2).len()), (vec![6, 8], 4));
}

#[test]
fn echo_and_drain_follow_their_deliveries() {
    let mut bench = filled(3, QueueSettings::default());
    flow(&mut bench, 1, 1, Probe::Echo);
    assert_eq!(notices(&mut bench), []);
    bench.take(1);
    let echo = Report { number: 1, available: 2, is_drained: false };
    assert_eq!(notices(&mut bench), [(1, ConsumerNotice::Report(echo))]);
    flow(&mut bench, 1, 5, Probe::Drain);
    assert_eq!(notices(&mut bench), []);
    assert_eq!(bench.take_numbers(1), [2, 3]);
    assert_eq!(notices(&mut bench), [drained(1, 0)]);
    bench.publish(4..5);
    assert_eq!(bench.ready(), 1);
}

#[test]
fn drain_waits_for_paged_out_messages() {
    let (mut bench, mut disk) =
        (Bench::new(QueueSettings { durable: true, ..QueueSettings::default() }), Disk::default());
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish(1..3);
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
    disk.seal();
    let settings = bench.queue.settings().clone();
    bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
    bench.consume(credit_spec(1));
    flow(&mut bench, 1, 5, Probe::Drain);
    assert_eq!((bench.queue.is_loading(), notices(&mut bench)), (true, vec![]));
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1).len(), 2);
    assert_eq!(notices(&mut bench), [drained(1, 0)]);
}

#[test]
fn drain_ends_in_a_paused_queue_and_waits_for_a_leader_that_may_not_deliver() {
    let mut bench = filled(2, QueueSettings::default());
    bench.queue.set_delivery_enabled(false, bench.now, &mut bench.fx);
    flow(&mut bench, 1, 5, Probe::Drain);
    assert_eq!(notices(&mut bench), []);
    bench.queue.pause_deliveries();
    assert_eq!(notices(&mut bench), [drained(1, 2)]);
}

#[test]
fn inactive_consumer_is_drained_and_hears_when_it_becomes_active() {
    let mut bench = filled(2, QueueSettings { single_active_consumer: true, ..Default::default() });
    bench.consume(credit_spec(2));
    flow(&mut bench, 1, 0, Probe::None);
    flow(&mut bench, 2, 5, Probe::Drain);
    let active = |id, is_active| (id, ConsumerNotice::Active(is_active));
    assert_eq!(notices(&mut bench), [active(1, true), active(2, false), drained(2, 2)]);
    bench.cancel(1);
    assert_eq!((notices(&mut bench), bench.ready()), (vec![active(2, true)], 2));
}

#[test]
fn stream_is_read_by_credit_without_acks() {
    let stream = StreamSettings { max_bytes: None, max_age: None, segment_bytes: 1 << 20 };
    let mut bench = Bench::new(QueueSettings { stream: Some(stream.into()), ..Default::default() });
    bench.publish(1..4);
    let mut spec = ConsumerSpec { no_ack: true, ..credit_spec(1) };
    spec.read.from = StreamOffset::First;
    bench.consume(spec);
    for (credit, expected, available) in [(2, vec![1, 2], 1), (9, vec![3], 0)] {
        flow(&mut bench, 1, credit, Probe::Drain);
        assert_eq!((bench.woken(), notices(&mut bench)), (vec![1], vec![]));
        assert_eq!(bench.take_numbers(1), expected);
        assert_eq!(notices(&mut bench), [drained(1, available)]);
    }
    assert_eq!(bench.queue.consumer(ConsumerId(1)).unwrap().unacked, 0);
}

#[test]
fn classic_queue_counts_failures_for_credit_consumers_only() {
    use Settlement::{RejectFailed, Requeue, RequeueFailed};
    let mut bench = filled(1, QueueSettings { dead_letter: dead_letter(), ..Default::default() });
    for (n_failed, how) in [(0, Requeue), (0, RequeueFailed), (1, RejectFailed)] {
        let (got, _) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
        assert_eq!(got.returns, Default::default());
        bench.settle(0, 0, 1, Requeue);
        flow(&mut bench, 1, 1, Probe::None);
        assert_eq!(bench.take(1)[0].returns.failed, n_failed);
        bench.settle(1, 0, 1, how);
    }
    assert_eq!(bench.fx.dead_letters[0].failures, 2);
}

#[test]
fn consumer_that_has_used_its_credit_is_reported_as_such() {
    let mut bench = filled(5, QueueSettings::default());
    let state = |bench: &Bench| bench.queue.flow().consumers[0].state;
    assert_eq!(state(&bench), ConsumerState::NO_CREDIT);
    flow(&mut bench, 1, 2, Probe::None);
    assert_eq!(state(&bench), ConsumerState::Open);
    assert_eq!(bench.take_numbers(1), [1, 2]);
    assert_eq!(state(&bench), ConsumerState::NO_CREDIT);
}
