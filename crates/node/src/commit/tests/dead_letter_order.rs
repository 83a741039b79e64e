//! Tests of overlapping turns that dead-letter from one queue.

use leveret_engine::{SeqRange, Settle, Settlement};

use super::{Bench, NOW, numbers};
use crate::state::Turn;

/// Rejects the next message in a turn that has not ended yet.
fn begin_reject(bench: &Bench) -> Turn<'static> {
    let mut turn = Turn::new(NOW);
    bench.node.executor().with_queue(&bench.main, &mut turn, |queue, fx| {
        let (delivery, _) = queue.get(NOW, fx).expect("the queue has a message");
        let range = SeqRange { first: delivery.first_seq, n: 1 };
        queue.settle(&[Settle { consumer: None, range, how: Settlement::Reject }], NOW, fx);
    });
    turn
}

#[test]
fn dead_letters_keep_their_order_when_turns_end_out_of_order() {
    let bench = Bench::new();
    bench.publish(numbers(0..3), true);
    bench.commit();
    let [mut first, mut second, mut third] = [(); 3].map(|()| begin_reject(&bench));
    for turn in [&mut second, &mut third, &mut first] {
        bench.node.dispatcher().finish(turn);
    }
    assert!(bench.node.state().outboxes().is_empty());
    bench.commit();
    assert_eq!(bench.crash().ready(), (0, 3));
    let dead = std::iter::from_fn(|| bench.get_from(&bench.dead, Settlement::Ack));
    assert_eq!(dead.collect::<Vec<_>>(), numbers(0..3).collect::<Vec<_>>());
}

#[test]
fn dead_letter_of_a_dropped_turn_is_routed_by_the_next() {
    let bench = Bench::new();
    bench.publish(numbers(0..2), true);
    drop(begin_reject(&bench));
    bench.get(Settlement::Reject);
    assert_eq!(bench.ready(), (0, 2));
    assert!(bench.node.state().outboxes().is_empty());
}
