//! Two consumers on one channel: what it gets, and what becomes of what they settle together.

use super::support::{ALL, Bench, channel, signed_numbers, spec};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::settle::{Settle, Settlement};
use crate::queue::effects::Delivery;
use crate::settings::QueueSettings;

fn two_on_a_channel(prefetch: u16) -> Bench {
    let mut bench = Bench::new(QueueSettings::default());
    for id in 1..3 {
        bench.consume(ConsumerSpec { channel: channel(1), prefetch, ..spec(id) });
    }
    bench
}

/// What the channel gets: for whom, and the number of the message.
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
fn a_channel_gets_the_messages_in_their_order() {
    let mut bench = two_on_a_channel(0);
    bench.publish(1..6);
    assert_eq!(taken(&mut bench), [(1, 1), (2, 2), (1, 3), (2, 4), (1, 5)]);
}

#[test]
fn what_is_settled_together_makes_room_for_one_consumer_after_the_other() {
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
fn a_consumer_that_is_about_to_be_cancelled_gets_what_it_was_assigned_and_no_more() {
    // One of 512 takes half of that at once.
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
fn the_last_messages_of_a_consumer_come_in_order_with_those_of_others_on_its_channel() {
    let mut bench = two_on_a_channel(0);
    bench.publish(1..5);
    let (mut out, Bench { queue, now, fx }) = (Vec::new(), &mut bench);
    queue.take_remaining(ConsumerId(2), *now, &mut out, fx);
    assert_eq!(flatten(&out), [(1, 1), (2, 2), (1, 3), (2, 4)]);
}
