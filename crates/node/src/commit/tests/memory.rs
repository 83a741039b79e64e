//! Tests of the limits on memory: backpressure and paging.

use super::{Bench, drained};

/// Returns numbered bodies of `len` bytes.
fn bodies(numbers: std::ops::Range<u32>, len: usize) -> impl Iterator<Item = Vec<u8>> {
    numbers.map(move |number| {
        let mut body = vec![0; len];
        body[..4].copy_from_slice(&number.to_be_bytes());
        body
    })
}

impl Bench {
    /// Publishes `n` batches of one message of `len` bytes.
    fn fill(&self, n: u32, len: usize, persistent: bool) {
        bodies(0..n, len).for_each(|body| self.publish([body], persistent));
    }

    fn is_congested(&self) -> bool {
        self.node.state().journal().is_congested()
    }
}

#[test]
fn write_backlog_limit_throttles_publishers_and_bounds_a_paging_step() {
    let bench = Bench::new();
    bench.fill(64, 64 << 10, true);
    assert!(!bench.is_congested());
    bench.node.set_write_backlog(1 << 20);
    assert!(bench.is_congested());
    bench.commit();
    assert!(!bench.is_congested());
    bench.node.limit_memory(0);
    bench.write(bench.seal().expect("paging was requested"));
    assert_eq!(bench.main.queue.lock().paged_out().0, 32);
    assert_eq!(drained(&bench), (0..64).collect::<Vec<_>>());
}

#[test]
fn publishers_are_throttled_while_paging_waits_for_the_writer() {
    let bench = Bench::new();
    bench.fill(64, 64 << 10, false);
    bench.node.limit_memory(1 << 20);
    bench.node.limit_memory(1 << 20);
    assert!(bench.is_congested());
    bench.commit();
    bench.node.limit_memory(1 << 20);
    assert!(!bench.is_congested());
}

#[test]
fn paging_request_that_cannot_be_served_costs_one_group() {
    let bench = Bench::new();
    bench.node.state().journal().request_paging(1 << 30);
    assert!(bench.seal().is_some());
    assert!(bench.seal().is_none());
}

#[test]
fn short_queue_pages_out_and_loses_nothing() {
    for persistent in [true, false] {
        let bench = Bench::new();
        for round in 0..5 {
            bodies(round * 20..round * 20 + 20, 1000)
                .for_each(|it| bench.publish([it], persistent));
            bench.commit();
            bench.node.limit_memory(10_000);
            bench.commit();
            assert!(bench.main.queue.lock().block_memory() <= 10_000);
        }
        let all: Vec<_> = (0..100).collect();
        assert_eq!(drained(&bench.crash()), if persistent { &all[..] } else { &[] });
        assert_eq!(drained(&bench), all);
    }
}

#[test]
fn short_queues_keep_half_of_the_limit_and_tiny_ones_stay() {
    for (n, limit) in [(20, 100_000), (2, 0)] {
        let bench = Bench::new();
        bench.fill(n, 1000, true);
        bench.node.limit_memory(limit);
        // As if another queue, which cannot page out, exceeded the limit.
        bench.node.state().journal().request_paging(1 << 20);
        bench.commit();
        assert_eq!(bench.main.queue.lock().paged_out().0, 0);
    }
}
