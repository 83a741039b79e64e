//! Tests that disk use follows the live messages: sparse chunks and commit records are replaced.

use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{Effects, PublishBatch, Seq, SeqRange, Settle, Settlement};
use leveret_store::MessageStore;

use super::{Bench, NOW, drained, numbers, record};
use crate::state::PressureReading;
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
    bench.node.state().journal().set_pressure(PressureReading { is_behind: true, room: 0 });
    assert!(bench.node.reclaim_disk());
    assert!(bench.node.next_load(std::task::Waker::noop()).is_none());
    bench.node.state().journal().set_pressure(PressureReading::default());
    assert!(bench.node.reclaim_disk());
    assert!(bench.node.next_load(std::task::Waker::noop()).is_some());
}

impl Bench {
    /// Adds `n` paged-out delayed messages, which make each checkpoint cost 16 bytes more. Later
    /// publishes are delayed too.
    fn add_delayed(&self, n: u32) {
        {
            let mut queue = self.main.queue.lock();
            let mut settings = queue.settings().clone();
            settings.delays_for = Some("later".into());
            queue.set_settings(settings, NOW, &mut Effects::default());
        }
        self.publish(numbers(0..n), true);
        self.commit();
        self.page_out();
    }

    /// Returns the number of checkpoints that `work` causes.
    fn count_checkpoints(&self, work: impl FnOnce()) -> usize {
        let state = || self.main.queue.lock().checkpoint(OpIndex(0));
        let before = state();
        assert!(before.chunks.is_empty() && before.dropped.is_empty(), "a checkpoint was lost");
        work();
        (state().number - before.number - 1) as usize
    }
}

#[test]
fn rewriting_takes_one_costly_checkpoint_for_as_many_bytes_of_chunks() {
    let bench = Bench::with_backlog(true, |_| 5000);
    let delivered = bench.deliver_all();
    bench.page_out();
    bench.settle(&delivered, Settlement::Ack, |number| number % 20 != 0);
    bench.add_delayed(100_000);
    bench.node.set_write_backlog(0);
    let before = bench.disk_bytes();
    let n = bench.count_checkpoints(|| {
        (0..2).for_each(|_| bench.node.survey_disk());
        while bench.node.reclaim_disk() {
            // A slow disk delivers one chunk per step.
            if let Some(load) = bench.node.next_load(std::task::Waker::noop()) {
                let bytes = bench.store.read_chunk(&load.key).unwrap();
                assert!(bench.node.loaded(load, Some(&bytes), NOW));
            }
            bench.commit();
        }
    });
    // The chunks have 10 MB, and a checkpoint costs 1.6 MB.
    assert!(n <= 8, "{n} checkpoints");
    assert!(before - bench.disk_bytes() > 9_000_000);
}

#[test]
fn early_retirement_takes_one_costly_checkpoint_for_as_many_bytes_of_garbage() {
    let bench = Bench::new();
    bench.node.set_window(8 * WINDOW);
    bench.add_delayed(100_000);
    let n = bench.count_checkpoints(|| {
        for _ in 0..60 {
            bench.publish([vec![0; 70_000]], true);
            let mut garbage = PublishBatch::default();
            garbage.block.push(&record(&vec![0; 200_000], true));
            let mut turn = Turn::new(NOW);
            let executor = bench.node.executor();
            executor
                .with_queue(&bench.dead, &mut turn, |queue, fx| queue.publish(garbage, NOW, fx));
            bench.node.dispatcher().finish(&mut turn);
            bench.commit();
            assert!(bench.get_from(&bench.dead, Settlement::Ack).is_some());
            bench.rest_with(1, || {});
            assert!(bench.store.figures().window_bytes < 6 * WINDOW);
        }
    });
    // The garbage has 12 MB, and a checkpoint costs 1.6 MB.
    assert!((1..=10).contains(&n), "{n} checkpoints");
}
