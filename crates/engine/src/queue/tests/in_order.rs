//! Delivery order and settlement for two consumers on one channel.

use super::support::{ALL, Bench, channel, signed_numbers, spec};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::effects::Delivery;
use crate::queue::{Settle, Settlement};
use crate::settings::QueueSettings;

fn two_on_a_channel(prefetch: u16) -> Bench {
    let mut bench = Bench::new(QueueSettings::default());
    for id in 1..3 {
        bench.consume(ConsumerSpec { channel: channel(1), prefetch, ..spec(id) });
    }
    bench
}

/// Takes the channel's deliveries as (consumer id, message number).
fn taken(bench: &mut Bench) -> Vec<(u64, i64)> {
    let mut out = Vec::new();
    for id in 1..3 {
        let Bench { queue, now, fx } = bench;
        assert!(!queue.take_in_order(ConsumerId(id), ALL, *now, &mut out, fx));
    }
    flatten(&out)
}

fn flatten(out: &[Delivery]) -> Vec<(u64, i64)> {
    let of = |consumer: ConsumerId| move |number| (consumer.0, number);
    out.iter().flat_map(|some| signed_numbers(some).into_iter().map(of(some.consumer))).collect()
}

#[test]
fn channel_receives_messages_in_queue_order() {
    let mut bench = two_on_a_channel(0);
    bench.publish(1..6);
    assert_eq!(taken(&mut bench), [(1, 1), (2, 2), (1, 3), (2, 4), (1, 5)]);
}

#[test]
fn batched_acks_free_prefetch_consumer_by_consumer() {
    let mut bench = two_on_a_channel(2);
    bench.publish(1..9);
    assert_eq!(taken(&mut bench), [(1, 1), (2, 2), (1, 3), (2, 4)]);
    let settles = [(1, 0), (1, 2), (2, 1), (2, 3)].map(|(by, index)| Settle {
        consumer: Some(ConsumerId(by)),
        range: SeqRange { first: Seq(index), n: 1 },
        how: Settlement::Ack,
    });
    bench.queue.settle(&settles, bench.now, &mut bench.fx);
    assert_eq!(taken(&mut bench), [(1, 5), (1, 6), (2, 7), (2, 8)]);
}

#[test]
fn take_remaining_delivers_exactly_the_assigned_messages() {
    // A prefetch of 512 is delivered in two halves.
    for prefetch in [3, 512] {
        let mut bench = Bench::new(QueueSettings::default());
        bench.consume(ConsumerSpec { prefetch, ..spec(1) });
        bench.publish(0..1000);
        let (mut out, Bench { queue, now, fx }) = (Vec::new(), &mut bench);
        queue.take_remaining(ConsumerId(1), *now, &mut out, fx);
        let all = flatten(&out).into_iter().map(|(_, number)| number);
        assert!(all.eq(0..i64::from(prefetch)));
        bench.cancel(1);
        assert_eq!(bench.ready(), 1000 - u64::from(prefetch));
    }
}

#[test]
fn take_remaining_keeps_the_channel_order() {
    let mut bench = two_on_a_channel(0);
    bench.publish(1..5);
    let (mut out, Bench { queue, now, fx }) = (Vec::new(), &mut bench);
    queue.take_remaining(ConsumerId(2), *now, &mut out, fx);
    assert_eq!(flatten(&out), [(1, 1), (2, 2), (1, 3), (2, 4)]);
}
