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
