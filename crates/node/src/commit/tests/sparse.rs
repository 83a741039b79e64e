//! Tests that disk use follows the live messages: sparse chunks and commit records are replaced.

use leveret_engine::{Seq, SeqRange, Settle, Settlement};
use leveret_store::MessageStore;

use super::{Bench, NOW, drained};
use crate::state::Turn;

const N: u32 = 2000;

/// The limit of the window. One step, the garbage that is tolerated, is 64 KiB.
const WINDOW: u64 = 1 << 20;

impl Bench {
    /// Publishes `N` numbered messages in batches of 40, with the sizes that `len` gives.
    fn with_backlog(persistent: bool, len: impl Fn(u32) -> usize) -> Self {
        let bench = Self::new();
        bench.node.set_window(WINDOW);
        for first in (0..N).step_by(40) {
            let body =
                |number: u32| [&number.to_be_bytes()[..], &vec![0; len(number) - 4]].concat();
            bench.publish((first..first + 40).map(body), persistent);
            bench.commit();
        }
        bench
    }

    /// Delivers all messages, and returns their positions.
    fn deliver_all(&self) -> Vec<Seq> {
        let get = || {
            let mut turn = Turn::new(NOW);
            let executor = self.node.executor();
            let got = executor.with_queue(&self.main, &mut turn, |queue, fx| queue.get(NOW, fx));
            self.node.dispatcher().finish(&mut turn);
            got.map(|(delivery, _)| delivery.first_seq)
        };
        let loading = || {
            get().or_else(|| {
                self.read_all();
                get()
            })
        };
        std::iter::from_fn(loading).collect()
    }

    /// Settles the delivered messages whose numbers match `filter`.
    fn settle(&self, delivered: &[Seq], how: Settlement, filter: impl Fn(u32) -> bool) {
        let chosen = (0..).zip(delivered).filter(|(number, _)| filter(*number));
        let one =
            |first: &Seq| Settle { consumer: None, range: SeqRange { first: *first, n: 1 }, how };
        let settles: Vec<_> = chosen.map(|(_, first)| one(first)).collect();
        let mut turn = Turn::new(NOW);
        let executor = self.node.executor();
        executor.with_queue(&self.main, &mut turn, |queue, fx| queue.settle(&settles, NOW, fx));
        self.node.dispatcher().finish(&mut turn);
        self.commit();
    }

    fn page_out(&self) {
        self.node.limit_memory(0);
        self.commit();
        self.node.limit_memory(usize::MAX);
    }

    /// Surveys the disk `n` times and takes all steps, calling `after_step` after each.
    fn rest_with(&self, n: usize, mut after_step: impl FnMut()) {
        for _ in 0..n {
            self.node.survey_disk();
            while self.node.reclaim_disk() {
                self.read_all();
                self.commit();
                after_step();
            }
            self.commit();
        }
    }

    fn rest(&self) {
        self.rest_with(5, || {});
    }

    /// Returns the bytes of all chunks and commit records.
    fn disk_bytes(&self) -> u64 {
        let mut keys = Vec::new();
        let slot = self.main.journal.slot().unwrap();
        self.store.chunk_indexes(slot, &mut |key, _| keys.push(key)).unwrap();
        let chunks = keys.iter().map(|key| self.store.read_chunk(key).unwrap().len() as u64);
        chunks.sum::<u64>() + self.store.figures().window_bytes
    }
}

fn every(step: usize) -> Vec<u32> {
    (0..N).step_by(step).collect()
}

#[test]
fn held_messages_do_not_pin_disk_or_memory_and_survive_a_crash_at_every_step() {
    for pages_out in [false, true] {
        let bench = Bench::with_backlog(true, |_| 1000);
        let delivered = bench.deliver_all();
        if pages_out {
            bench.page_out();
        }
        bench.settle(&delivered, Settlement::Ack, |number| number % 20 != 0);
        assert!(bench.disk_bytes() > 1_500_000);
        bench.node.set_write_backlog(0);
        let (mut before, mut steps) = (bench.store.figures().chunk_read_bytes, 0);
        bench.rest_with(5, || {
            let read = bench.store.figures().chunk_read_bytes - before;
            assert!(read < 700_000, "one step read {read} bytes");
            assert_eq!(drained(&bench.crash()), every(20));
            (before, steps) = (bench.store.figures().chunk_read_bytes, steps + 1);
        });
        assert!(steps > 2, "{steps} steps");
        assert!(bench.disk_bytes() < 250_000, "{} bytes", bench.disk_bytes());
        let memory = bench.main.queue.lock().block_memory();
        assert!(memory < 400_000, "{memory} bytes");
        assert_eq!(bench.main.queue.lock().paged_out().0, if pages_out { 100 } else { 0 });
        bench.settle(&delivered, Settlement::Requeue, |number| number % 20 == 0);
        assert_eq!(drained(&bench), every(20));
    }
}

#[test]
fn sparse_chunks_are_found_after_a_restart() {
    let bench = Bench::with_backlog(true, |_| 1000);
    let delivered = bench.deliver_all();
    bench.page_out();
    bench.settle(&delivered, Settlement::Ack, |number| number % 20 != 0);
    let bench = bench.crash();
    bench.node.set_window(WINDOW);
    bench.rest();
    assert!(bench.disk_bytes() < 250_000, "{} bytes", bench.disk_bytes());
    assert_eq!(drained(&bench.crash()), every(20));
    assert_eq!(drained(&bench), every(20));
}

#[test]
fn rewritten_transient_messages_stay_transient() {
    let bench = Bench::with_backlog(false, |_| 1000);
    let delivered = bench.deliver_all();
    bench.page_out();
    bench.settle(&delivered, Settlement::Ack, |number| number % 20 != 0);
    bench.rest();
    assert!(bench.disk_bytes() < 250_000, "{} bytes", bench.disk_bytes());
    assert_eq!(bench.crash().ready(), (0, 0));
    bench.settle(&delivered, Settlement::Requeue, |number| number % 20 == 0);
    assert_eq!(drained(&bench), every(20));
}

#[test]
fn sparseness_is_judged_by_bytes_even_while_paged_out() {
    let is_large = |number: u32| number.is_multiple_of(10);
    for acks_large in [true, false] {
        let bench = Bench::with_backlog(true, |number| if is_large(number) { 10_000 } else { 8 });
        let delivered = bench.deliver_all();
        bench.page_out();
        bench.settle(&delivered, Settlement::Ack, |number| is_large(number) == acks_large);
        let before = bench.store.figures().written_bytes;
        bench.rest();
        let after = bench.store.figures();
        if acks_large {
            assert!(bench.disk_bytes() < 250_000, "{} bytes", bench.disk_bytes());
        } else {
            assert!(after.written_bytes - before < 100_000, "dense chunks were rewritten");
        }
        assert_eq!(bench.main.queue.lock().block_memory(), 0);
        let before = bench.store.figures();
        bench.rest();
        let after = bench.store.figures();
        assert_eq!((after.chunk_reads, after.writes), (before.chunk_reads, before.writes));
    }
}

#[test]
fn draining_queue_is_not_rewritten() {
    let bench = Bench::with_backlog(true, |_| 1000);
    bench.page_out();
    let before = bench.store.figures().written_bytes;
    for number in 0..N {
        let got = bench.get(Settlement::Ack).or_else(|| {
            bench.read_all();
            bench.get(Settlement::Ack)
        });
        assert!(got.is_some());
        if number % 70 == 0 {
            bench.rest();
        }
    }
    bench.rest();
    let written = bench.store.figures().written_bytes - before;
    assert!(written < 20_000, "{written} bytes");
    assert_eq!(bench.store.figures().chunks, 0);
}

#[test]
fn window_is_retired_early_only_if_it_is_mostly_garbage() {
    let bench = Bench::with_backlog(true, |_| 300);
    let before = bench.store.figures();
    bench.rest();
    assert_eq!(bench.store.figures().writes, before.writes);
    let delivered = bench.deliver_all();
    bench.settle(&delivered, Settlement::Ack, |number| number % 100 != 0);
    bench.rest();
    assert!(bench.disk_bytes() < before.window_bytes / 5, "{} bytes", bench.disk_bytes());
    assert_eq!(drained(&bench.crash()), every(100));
}

#[test]
fn nothing_is_rewritten_while_publishers_are_throttled() {
    let bench = Bench::with_backlog(true, |_| 1000);
    let delivered = bench.deliver_all();
    bench.page_out();
    bench.settle(&delivered, Settlement::Ack, |number| number % 20 != 0);
    (0..2).for_each(|_| bench.node.survey_disk());
    bench.node.state().journal().set_memory_pressure(true);
    assert!(bench.node.reclaim_disk());
    assert!(bench.node.next_load(std::task::Waker::noop()).is_none());
    bench.node.state().journal().set_memory_pressure(false);
    assert!(bench.node.reclaim_disk());
    assert!(bench.node.next_load(std::task::Waker::noop()).is_some());
}
