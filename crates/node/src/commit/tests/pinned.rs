//! Tests that a queue without stored data does not pin the window.

use leveret_engine::{PublishBatch, Settlement};
use leveret_store::MessageStore;

use super::{Bench, NOW, numbers, record};
use crate::state::Turn;

#[test]
fn queue_with_only_elided_ops_does_not_pin_the_window() {
    let bench = Bench::new();
    bench.node.set_window(64 << 10);
    let mut incoming = PublishBatch::default();
    incoming.block.push(&record(b"consumed at once", true));
    bench
        .node
        .executor()
        .with_queue(&bench.dead, &mut Turn::new(NOW), |queue, fx| queue.publish(incoming, NOW, fx));
    assert!(bench.get_from(&bench.dead, Settlement::Ack).is_some());
    bench.publish(numbers(0..1), true);
    for _ in 0..200 {
        bench.publish([vec![0; 8 << 10]], true);
        bench.commit();
        bench.get(Settlement::Ack);
    }
    let window = bench.store.figures().window_bytes;
    assert!(window < 128 << 10, "{window} bytes");
}
