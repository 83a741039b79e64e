//! Tests of the limits on memory: backpressure and paging.

use std::task::Waker;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::limits::Limits;
use leveret_cluster::{EntryTimes, LogCommand, StateMachine};
use leveret_engine::queue::storage::ops::LogMode;
use leveret_engine::settings::QueueSettings;
use leveret_engine::{Body, Effects, NewRecord, PublishBatch, Queue, Settlement, Table};
use leveret_frontend::memory::{Admission, MemoryLimits, MemoryUse};
use leveret_store::MessageStore;

use super::{Bench, NOW, declaration, drained, record};
use crate::state::Turn;
use crate::testing::Client;

/// Returns numbered bodies of `len` bytes.
fn bodies(numbers: std::ops::Range<u32>, len: usize) -> impl Iterator<Item = Vec<u8>> {
    numbers.map(move |number| {
        let mut body = vec![0; len];
        body[..4].copy_from_slice(&number.to_be_bytes());
        body
    })
}

impl Bench {
    /// Returns a node with `n` further queues.
    fn with_queues(n: usize) -> Self {
        let bench = Self::new();
        for number in 0..n {
            let declare = declaration(&format!("q{number}"), Table::default());
            let times = EntryTimes { proposed_at: NOW, now: NOW };
            bench.node.apply_command(&LogCommand::Topology(declare.into()), NodeId(1), times);
        }
        bench
    }

    fn publish_to_all(&self, body: &[u8]) {
        let mut turn = Turn::new(NOW);
        for cell in &self.node.state().queues().all() {
            let mut incoming = PublishBatch::default();
            incoming.block.push(&record(body, true));
            let executor = self.node.executor();
            executor.with_queue(cell, &mut turn, |queue, fx| queue.publish(incoming, NOW, fx));
        }
        self.node.dispatcher().finish(&mut turn);
    }

    /// Publishes `n` batches of one message of `len` bytes.
    fn fill(&self, n: u32, len: usize, persistent: bool) {
        bodies(0..n, len).for_each(|body| self.publish([body], persistent));
    }

    /// Puts a length limit of 1 on `main`.
    fn limit_length(&self) {
        let mut turn = Turn::new(NOW);
        self.node.executor().with_queue(&self.main, &mut turn, |queue, fx| {
            let settings = QueueSettings { max_length: Some(1), ..queue.settings().clone() };
            queue.set_settings(settings, NOW, fx);
        });
        self.node.dispatcher().finish(&mut turn);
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
fn consumers_get_runs_only_while_their_unacknowledged_messages_are_too_many() {
    for (limit, is_interleaved) in [(1 << 20, true), (100_000, false)] {
        let bench = Bench::new();
        let mut clients = [(); 2].map(|()| Client::new(&bench.node, NOW));
        for client in &mut clients {
            let spec = client.spec(0);
            client.consume(bench.main.id, spec);
        }
        let mut n_runs = 0;
        for _ in 0..3 {
            bench.publish(bodies(0..1000, 4), false);
            n_runs = clients.iter_mut().map(|client| client.take().len()).sum();
            bench.node.limit_memory(limit);
        }
        assert_eq!(n_runs > 100, is_interleaved, "{n_runs}");
    }
}

#[test]
fn checkpoints_behind_a_wide_backlog_are_written_in_steps() {
    const BACKLOG_BYTES: usize = 1 << 19;
    let bench = Bench::with_queues(3000);
    bench.node.set_window(1 << 20);
    bench.node.set_write_backlog(BACKLOG_BYTES);
    bodies(0..6, 1000).for_each(|body| bench.publish_to_all(&body));
    let mut largest = 0;
    while let Some(group) = bench.seal() {
        largest = largest.max(group.checkpoint_bytes());
        bench.write(group);
    }
    // A group may release one step and copy another.
    assert!((1..5 * BACKLOG_BYTES).contains(&largest), "{largest}");
    assert!(bench.node.commit().checkpoints().record_sizes().iter().sum::<u64>() <= 1 << 20);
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
fn replayed_body_counts_once_until_it_is_paged_out() {
    const BODY_BYTES: usize = 1 << 20;
    let bench = Bench::new();
    bench.publish_to_both(&vec![7; BODY_BYTES].into());
    bench.commit();
    let after = bench.crash();
    assert_eq!(after.node.memory().used(), BODY_BYTES);
    after.node.limit_memory(0);
    after.commit();
    after.node.limit_memory(0);
    assert_eq!(after.node.memory().used(), 0);
}

#[test]
fn body_that_several_records_hold_is_replayed_into_one_copy() {
    const BODY_BYTES: usize = 1 << 20;
    let bench = Bench::new();
    let published = [0, 1, 0, 0, 1].map(|last| [vec![7; BODY_BYTES - 1], vec![last]].concat());
    for body in &published {
        bench.publish_to_both(&body.clone().into());
        bench.commit();
    }
    let after = bench.crash();
    assert_eq!(after.node.memory().used(), 2 * BODY_BYTES);
    for cell in [&after.main, &after.dead] {
        let received = std::iter::from_fn(|| after.get_from(cell, Settlement::Ack));
        assert!(received.eq(published.clone()));
    }
}

#[test]
fn paging_step_covers_all_queues_of_a_shared_body_unless_it_must_write_too_much() {
    const BODY_BYTES: usize = 128 << 10;
    // Persistent messages are in their commit records already.
    for (persistent, expected) in [(true, [8, 8]), (false, [0, 8])] {
        let bench = Bench::new();
        for n in 0..32 {
            bench.share(&vec![n; BODY_BYTES].into(), persistent);
            bench.commit();
        }
        bench.node.set_write_backlog(4 * BODY_BYTES);
        bench.node.limit_memory(0);
        bench.write(bench.seal().expect("paging was requested"));
        let mut paged_out = [&bench.main, &bench.dead].map(|it| it.queue.lock().paged_out().0);
        paged_out.sort_unstable();
        assert_eq!(paged_out, expected);
    }
}

#[test]
fn delivered_block_that_is_stored_is_evicted_before_a_shared_body_is_written() {
    const BODY_BYTES: usize = 1 << 20;
    let bench = Bench::new();
    bench.fill(1, BODY_BYTES, true);
    bench.node.limit_memory(0);
    bench.commit();
    let take = || {
        let mut turn = Turn::new(NOW);
        let get = |queue: &mut Queue, fx: &mut Effects| queue.get(NOW, fx).is_some();
        let is_taken = bench.node.executor().with_queue(&bench.main, &mut turn, get);
        bench.node.dispatcher().finish(&mut turn);
        is_taken
    };
    assert!(!take());
    bench.read_all();
    assert!(take());
    // More blocks than a queue keeps at its head, so that the newest would be written.
    (0..6).for_each(|n| bench.publish_to_both(&vec![n; BODY_BYTES / 2].into()));
    bench.commit();
    bench.node.limit_memory(BODY_BYTES * 15 / 4);
    bench.commit();
    assert_eq!(bench.store.figures().chunks, 1);
    assert_eq!(bench.main.queue.lock().block_memory() / BODY_BYTES, 3);
}

#[test]
fn small_messages_in_queues_count_and_make_room_for_uploads() {
    let bench = Bench::new();
    let memory = bench.node.memory();
    memory.set_limits(MemoryLimits::new(2_000_000, 2_000_000));
    bench.fill(1000, 1000, false);
    bench.node.limit_memory(1_500_000);
    assert!(memory.used() >= 1_000_000, "{memory:?}");

    let mut uploads = [(); 2].map(|()| memory.reservation(MemoryUse::Uploads, None));
    assert_eq!(uploads[0].grow_to(1_200_000, Waker::noop()), Admission::Granted);
    assert_eq!(uploads[1].grow_to(200_000, Waker::noop()), Admission::Waiting);
    bench.node.limit_memory(1_500_000);
    bench.commit();
    bench.node.limit_memory(1_500_000);
    assert_eq!(uploads[1].grow_to(200_000, Waker::noop()), Admission::Granted);
    drop(uploads);
    bench.node.limit_memory(1_500_000);
    assert_eq!(drained(&bench), Vec::from_iter(0..1000));
}

/// Returns a node with one dead letter of `len` bytes, which was read from a chunk of 300 kB more.
fn dead_letter_from_a_large_chunk(len: usize) -> Bench {
    let bench = Bench::new();
    let mut batch = PublishBatch::default();
    for body in [len, 300_000].map(|len| Bytes::from(vec![0; len])) {
        batch.block.push(&NewRecord { body: Body::Shared(&body), ..record(b"", true) });
    }
    bench.publish_batch(batch);
    bench.node.limit_memory(0);
    bench.commit();
    assert_eq!(bench.get(Settlement::Reject), None);
    let load = bench.node.next_load(Waker::noop()).unwrap();
    bench.node.chunk_loader().finish_load(&load, bench.store.read_chunk(&load.key), NOW);
    drop(load);
    assert!(bench.get(Settlement::Reject).is_some() && bench.get(Settlement::Ack).is_some());
    bench.commit();
    bench
}

#[test]
fn small_body_does_not_keep_its_chunk_in_memory() {
    let bench = dead_letter_from_a_large_chunk(30_000);
    assert_eq!(bench.ready(), (0, 1));
    assert_eq!(bench.node.memory().used_for(MemoryUse::Reads), 0);
}

#[test]
fn dead_letter_that_keeps_its_chunk_in_memory_is_paged_out_for_a_waiter() {
    let bench = dead_letter_from_a_large_chunk(40_000);
    let memory = bench.node.memory();
    assert!(memory.used() > 340_000, "{memory:?}");

    memory.set_limits(MemoryLimits::new(300_000, 300_000));
    let mut read = memory.reservation(MemoryUse::Reads, None);
    assert_eq!(read.grow_to(200_000, Waker::noop()), Admission::Waiting);
    bench.node.limit_memory(100_000);
    bench.commit();
    assert_eq!(read.grow_to(200_000, Waker::noop()), Admission::Granted);
}

#[test]
fn small_message_is_read_without_the_large_one_behind_it() {
    let bench = Bench::new();
    for body in [5_000, 400_000].map(|len| Bytes::from(vec![0; len])) {
        let mut batch = PublishBatch::default();
        batch.block.push(&NewRecord { body: Body::Shared(&body), ..record(b"", true) });
        bench.publish_batch(batch);
        bench.commit();
    }
    bench.node.limit_memory(0);
    bench.commit();
    assert!(bench.main.queue.lock().log().block_memory() < 10_000);
    assert_eq!(bench.get(Settlement::Ack).map(|body| body.len()), Some(5_000));
}

#[test]
fn sweep_copies_no_persistent_message_of_a_queue_without_a_log() {
    let bench = Bench::new();
    bench.main.queue.lock().set_log(LogMode::Memory, NOW, &mut Effects::default());
    bench.fill(4, 1 << 20, true);
    bench.node.limit_memory(1);
    bench.commit();
    assert!(bench.store.figures().chunks > 0);
    assert_eq!(drained(&bench), [0, 1, 2, 3]);
    bench.fill(1, 1 << 20, true);
    bench.node.state().journal().request_sweep();
    bench.commit();
    assert_eq!(bench.store.figures().chunks, 0);
    assert_eq!(drained(&bench), [0]);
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

#[test]
fn tiny_queues_are_paged_out_before_they_fill_the_budget() {
    const BUDGET_BYTES: usize = 1_000_000;
    let bench = Bench::with_queues(1000);
    let memory = bench.node.memory();
    memory.set_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
    for body in bodies(0..20, 150) {
        bench.publish_to_all(&body);
        for _ in 0..3 {
            bench.commit();
            bench.node.limit_memory(BUDGET_BYTES / 3);
        }
        assert!(memory.used() <= BUDGET_BYTES / 2, "{memory:?}");
    }
    assert_eq!(drained(&bench.crash()), Vec::from_iter(0..20));
}

#[test]
fn dead_lettering_a_paged_out_backlog_waits_for_the_disk() {
    let bench = Bench::new();
    bench.node.set_write_backlog(1 << 20);
    bench.fill(128, 64 << 10, true);
    bench.node.limit_memory(0);
    bench.commit();
    bench.limit_length();
    let mut moved = 0;
    while moved < 127 {
        bench.read_all();
        let (main, dead) = bench.ready();
        // The write backlog, and the read-ahead.
        assert!((1..=16 + 4).contains(&(dead - moved)), "{} messages in one group", dead - moved);
        assert_eq!(bench.crash().ready().1, moved);
        moved = dead;
        bench.commit();
        assert_eq!(bench.crash().ready(), (main, dead));
    }
    assert_eq!(drained(&bench), [127]);
}

#[test]
fn allowance_of_reads_counts_whole_chunks_and_not_only_their_bodies() {
    const ALLOWANCE: usize = 200_000;
    let bench = Bench::new();
    for batch in 0..50 {
        bench.publish(bodies(batch * 1000..(batch + 1) * 1000, 4), true);
    }
    bench.node.limit_memory(0);
    bench.commit();
    bench.node.state().journal().loads().set_allowance(ALLOWANCE);
    bench.limit_length();
    let mut read = 0;
    while let Some(load) = bench.node.next_load(Waker::noop()) {
        assert!(read < ALLOWANCE, "{read} bytes were read");
        let chunk = bench.store.read_chunk(&load.key).unwrap();
        read += chunk.len();
        bench.node.chunk_loader().finish_load(&load, Ok(chunk), NOW);
    }
    assert!(read >= ALLOWANCE, "{read} bytes were read");
}

#[test]
fn reads_for_dead_letters_resume_without_a_group_commit_when_memory_pressure_ends() {
    let bench = Bench::new();
    bench.fill(64, 64 << 10, false);
    for _ in 0..2 {
        bench.node.limit_memory(0);
        bench.commit();
    }
    assert!(bench.is_congested());
    bench.limit_length();
    bench.read_all();
    assert!(bench.node.state().journal().has_throttled_loads());
    let (_, moved) = bench.ready();
    bench.node.limit_memory(usize::MAX);
    bench.read_all();
    assert!(bench.ready().1 > moved);
}

#[test]
fn dead_lettering_a_resident_backlog_pauses_while_the_disk_is_behind() {
    let bench = Bench::new();
    bench.node.set_write_backlog(1 << 20);
    bench.fill(160, 64 << 10, true);
    bench.commit();
    bench.limit_length();
    assert_eq!(bench.ready(), (96, 64));
    bench.node.tick(NOW);
    assert_eq!(bench.ready(), (32, 128));
    let next = bench.node.next_deadline(Waker::noop()).expect("a step is left");
    assert!(next > NOW);
    bench.commit();
    bench.node.tick(next);
    bench.commit();
    assert_eq!((bench.ready(), bench.crash().ready()), ((1, 159), (1, 159)));
}

const HUGE_BYTES: usize = Limits::DEFAULT.huge_record_bytes as usize;

#[test]
fn huge_record_is_written_alone_and_a_crash_in_between_loses_nothing() {
    // With paging, the new slot also gets a checkpoint that covers the record.
    for pages_out in [false, true] {
        let bench = Bench::new();
        bench.fill(1, HUGE_BYTES, true);
        if pages_out {
            bench.node.limit_memory(0);
        }
        let mut group = bench.seal().expect("a message was published");
        bench.store.write(group.split_new_slots().expect("the queue has a new slot")).unwrap();
        bench.store.sync().unwrap();
        assert_eq!(bench.crash().ready(), (0, 0));
        let checkpoints = bench.node.split_checkpoints(&mut group);
        assert!(group.batch.is_record_only());
        bench.write(group);
        assert_eq!(drained(&bench.crash()), [0]);
        assert_eq!(checkpoints.is_some(), pages_out);
        checkpoints.into_iter().for_each(|checkpoints| bench.write(checkpoints));
        assert_eq!(drained(&bench.crash()), [0]);
    }
}

#[test]
fn huge_record_is_split_from_small_checkpoints() {
    let bench = Bench::new();
    bench.node.set_window(1);
    bench.fill(1, 100, true);
    bench.commit();
    bench.publish(bodies(1..2, HUGE_BYTES), true);
    let mut group = bench.seal().expect("a message was published");
    assert!(group.split_new_slots().is_none());
    let checkpoints = bench.node.split_checkpoints(&mut group).expect("the window is full");
    for part in [group, checkpoints] {
        bench.write(part);
        assert_eq!(drained(&bench.crash()), [0, 1]);
    }
}

#[test]
fn smaller_record_is_written_alone_on_a_node_with_little_memory() {
    for (backlog_bytes, is_alone) in [(8 << 20, false), (1 << 20, true)] {
        let bench = Bench::new();
        bench.node.set_write_backlog(backlog_bytes);
        bench.fill(3000, 1000, true);
        let mut group = bench.seal().expect("messages were published");
        assert_eq!(group.split_new_slots().is_some(), is_alone);
    }
}

#[test]
fn publishes_after_paging_has_freed_nothing_get_their_room_once() {
    let bench = Bench::new();
    bench.node.memory().set_limits(MemoryLimits::new(1 << 20, 1 << 20));
    let is_overrun_after_check = || {
        bench.node.limit_memory(0);
        bench.node.state().journal().pressure().is_overrun()
    };
    // The index of this message stays above the limit.
    bench.fill(1, 10_000, false);
    for _ in 0..3 {
        assert!(!is_overrun_after_check());
        bench.commit();
    }
    bench.fill(60, 10_000, false);
    assert!(is_overrun_after_check());
}
