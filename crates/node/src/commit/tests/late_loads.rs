//! Tests of chunk reads that complete after their messages have left the queue.

use leveret_engine::Seq;
use leveret_frontend::memory::MemoryLimits;

use super::*;
use crate::testing::{Client, bodies};

/// Returns a restarted node whose main queue has only paged-out messages, and their number.
fn paged_out() -> (Bench, u32) {
    let (bench, n) = (Bench::new(), 40);
    bench.node.set_window(1024);
    for _ in 0..n {
        bench.publish([vec![b'm'; 64 << 10]], true);
        bench.commit();
    }
    (bench.crash(), n)
}

#[test]
fn consumer_is_served_when_the_head_that_it_waits_for_is_settled() {
    let (bench, n) = paged_out();
    let mut client = Client::new(&bench.node, NOW);
    let spec = client.spec(0);
    client.consume(bench.main.id, spec);
    assert!(client.take().is_empty(), "the head is being loaded");

    // A client acks what it got before the restart, which covers all the chunks being read.
    let (range, how) = (SeqRange { first: Seq::new(0, 0), n: n / 2 }, Settlement::Ack);
    bench.node.executor().with_queue(&bench.main, &mut Turn::new(NOW), |queue, fx| {
        queue.settle_from_earlier_leader(&Settle { consumer: None, range, how }, fx);
    });
    bench.read_all();
    assert!(!bodies(&client.take()).is_empty());
}

#[test]
fn missing_chunk_of_a_deleted_queue_is_no_loss() {
    let (bench, _) = paged_out();
    assert_eq!(bench.get(Settlement::Ack), None);
    let load = bench.node.next_load(Waker::noop()).unwrap();
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    bench.node.propose(delete, NOW, Box::new(|_| {})).unwrap().unwrap();
    bench.commit();
    assert!(bench.store.read_chunk(&load.key).is_err());
    assert!(bench.node.loaded(load, None, NOW));
}

#[test]
fn huge_chunk_waits_for_its_turn_however_small_the_budget_is() {
    let (bench, _) = paged_out();
    let memory = bench.node.memory();
    memory.set_limits(MemoryLimits { huge: 32 << 10, ..MemoryLimits::NONE });
    assert_eq!(bench.get(Settlement::Ack), None);
    assert!(bench.node.next_load(Waker::noop()).is_none());
    memory.give_turn();
    assert!(bench.node.next_load(Waker::noop()).is_some());
}
