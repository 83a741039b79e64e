//! Durable queues: checkpoints, recovery and paging.

use super::disk::{Disk, contents};
use super::support::{ALL, Bench, Draft, batch, dead_letter, drafts, queue, signed_numbers, spec};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::effects::{Budget, Effects};
use crate::queue::storage::checkpoint::{State, read_state};
use crate::queue::storage::ops::{
    DropReason, LogMode, OpIndex, Persistence, QueueOp, ReturnCounts, Visibility,
};
use crate::queue::storage::recovery::Recovery;
use crate::queue::storage::stored::{ChunkId, ChunkMeta};
use crate::queue::{Queue, Settle, Settlement};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use proptest::prelude::*;

const EVERYTHING: OpIndex = OpIndex(u64::MAX);

/// A queue with a fake store.
struct Durable {
    bench: Bench,
    disk: Disk,
    keep: Persistence,
}

impl Durable {
    fn new(set: impl FnOnce(&mut QueueSettings)) -> Self {
        Self::keeping(Persistence::All, set)
    }

    fn keeping(keep: Persistence, set: impl FnOnce(&mut QueueSettings)) -> Self {
        let mut settings = QueueSettings { durable: true, ..QueueSettings::default() };
        set(&mut settings);
        let mut bench = Bench::new(settings);
        let log = LogMode::Kept { next: OpIndex(1), keep, shown: Visibility::AtOnce };
        bench.queue.set_log(log, bench.now, &mut bench.fx);
        Self { bench, disk: Disk::default(), keep }
    }

    fn seal(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        self.disk.seal_for(&mut self.bench.queue);
    }

    fn checkpoint(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        let checkpoint = self.bench.queue.checkpoint(EVERYTHING);
        self.disk.checkpoint(checkpoint);
        self.seal();
    }

    fn page_out(&mut self, bytes: usize) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        if let Some(checkpoint) = self.bench.queue.page_out(bytes).checkpoint {
            self.disk.checkpoint(checkpoint);
        }
        self.seal();
    }

    /// Pages out everything, including the head.
    fn page_out_all(&mut self) {
        self.page_out(usize::MAX);
        let (n, _) = self.bench.queue.paged_out();
        assert_eq!(n, self.bench.queue.counts().ready + self.bench.queue.counts().unacked);
    }

    fn restart(&mut self) {
        self.seal();
        let settings = self.bench.queue.settings().clone();
        self.bench.fx = Effects::default();
        let (now, fx) = (self.bench.now, &mut self.bench.fx);
        self.bench.queue = self.disk.recover(settings, self.keep, now, fx);
    }

    fn serve_loads(&mut self) {
        let (queue, fx) = (&mut self.bench.queue, &mut self.bench.fx);
        self.disk.answer_loads(queue, self.bench.now, fx);
    }

    fn fill(&mut self, n_batches: u64, n: u64, len: usize) {
        for batch in 0..n_batches {
            let ids = batch * n + 1..(batch + 1) * n + 1;
            let drafts: Vec<_> = ids.map(|id| Draft { id, len, ..Draft::default() }).collect();
            self.bench.publish_drafts(&drafts);
        }
    }

    /// Consumes all messages, serving loads on demand. Redelivered numbers are negative.
    fn consume_all(&mut self) -> Vec<i64> {
        let mut no_ack = spec(77);
        no_ack.no_ack = true;
        self.bench.consume(no_ack);
        let mut got = Vec::new();
        loop {
            let mut out = Vec::new();
            let (now, fx) = (self.bench.now, &mut self.bench.fx);
            let more = self.bench.queue.take(ConsumerId(77), ALL, now, &mut out, fx);
            got.extend(out.iter().flat_map(signed_numbers));
            let loading = !self.bench.fx.loads.is_empty();
            self.serve_loads();
            if out.is_empty() && !more && !loading {
                self.bench.cancel(77);
                return got;
            }
        }
    }
}

fn negative(ids: std::ops::Range<i64>) -> Vec<i64> {
    ids.map(|id| -id).collect()
}

#[test]
fn restart_recovers_persistent_messages_in_order_as_redelivered() {
    let mut durable = Durable::keeping(Persistence::Persistent, |_| {});
    durable.bench.publish(1..9);
    durable.restart();
    assert_eq!(durable.bench.ready(), 4);
    assert_eq!(durable.consume_all(), [-2, -4, -6, -8]);
    durable.bench.publish(10..13);
    assert_eq!(durable.consume_all(), [10, 11, 12]);
}

#[test]
fn restart_with_a_checkpoint_needs_no_records_and_reads_no_chunk() {
    let mut durable = Durable::new(|_| {});
    durable.fill(200, 100, 200);
    durable.seal();
    assert!(durable.disk.n_records() > 0);
    durable.checkpoint();
    assert_eq!(durable.disk.n_records(), 0);
    let n_chunks = durable.disk.chunks.len();
    assert_eq!(n_chunks, 200, "each block is already a chunk");
    durable.restart();
    let counts = durable.bench.queue.counts();
    assert_eq!((counts.ready, counts.ready_bytes), (20_000, 20_000 * 200));
    assert_eq!(durable.bench.queue.paged_out(), (20_000, 20_000 * 200));
    assert!(durable.bench.fx.loads.is_empty(), "no message was requested");
    let memory = durable.bench.queue.memory();
    assert!(memory < n_chunks * 400, "{memory} bytes for {n_chunks} descriptors");
    assert_eq!(durable.consume_all(), negative(1..20_001));
    let counts = durable.bench.queue.counts();
    assert_eq!((counts.ready, counts.ready_bytes, counts.in_flight), (0, 0, 0));
    durable.checkpoint();
    assert!(durable.disk.chunks.is_empty(), "chunks without live messages are deleted");
}

#[test]
fn recovery_does_not_merge_large_messages_into_one_block() {
    let mut durable = Durable::new(|_| {});
    durable.fill(40, 1, 100_000);
    durable.restart();
    durable.checkpoint();
    assert_eq!(durable.disk.chunks.len(), 40);
    assert_eq!(durable.consume_all(), negative(1..41));
}

#[test]
fn ten_million_messages_are_recovered_from_descriptors() {
    let mut recovery = Recovery::default();
    for n in 0..30_000u64 {
        let (first, end) = (n * 334, (n + 1) * 334);
        let meta = ChunkMeta { n: 334, end, bytes: 334 * 200, ..ChunkMeta::default() };
        recovery.add_chunk(ChunkId { first: Seq(first), gcn: n }, &meta);
    }
    let mut back = queue(QueueSettings::default());
    let mut fx = Effects::default();
    back.recover(recovery, LogMode::Memory, Timestamp(0), &mut fx);
    assert_eq!((back.counts().ready, back.counts().ready_bytes), (10_020_000, 2_004_000_000));
    assert!(back.memory() < 8_000_000, "{} bytes", back.memory());
    back.consume(spec(1), Timestamp(0), &mut fx).unwrap();
    assert_eq!(fx.loads.len(), 4);
    let state = back.checkpoint(EVERYTHING);
    assert!(state.state.len() < 32 && state.chunks.is_empty() && state.dropped.is_empty());
    assert_eq!(back.purge(&mut fx), 10_020_000);
    assert_eq!(back.checkpoint(EVERYTHING).dropped.len(), 30_000);
}

#[test]
fn peek_resumes_after_chunks_are_loaded() {
    let mut durable = Durable::new(|_| {});
    durable.fill(30, 100, 1000);
    durable.page_out_all();
    let (mut seen, mut from) = (Vec::new(), None);
    while seen.len() < 1500 {
        let (queue, fx) = (&mut durable.bench.queue, &mut durable.bench.fx);
        let mut out = Vec::new();
        from = queue.peek(from, Budget { records: 100, bytes: u32::MAX }, &mut out, fx);
        seen.extend(out.iter().flat_map(signed_numbers));
        assert!(from.is_some());
        durable.serve_loads();
    }
    assert!((1..1501).eq(seen[..1500].iter().copied()));
    assert_eq!(durable.consume_all().len(), 3000, "a peek consumes nothing");
}

#[test]
fn young_messages_stay_out_of_chunks() {
    let mut durable = Durable::new(|_| {});
    durable.bench.publish(1..3);
    durable.seal();
    let old = durable.bench.queue.last_op().unwrap();
    // Large enough for a block of its own.
    durable.bench.publish_drafts(&[Draft { id: 3, len: 4090, ..Draft::default() }]);
    durable.disk.emitted(durable.bench.queue.log_mut().take_ops());
    let checkpoint = durable.bench.queue.checkpoint(old);
    assert_eq!((checkpoint.chunks.len(), checkpoint.retires), (1, old));
    durable.disk.checkpoint(checkpoint);
    durable.seal();
    assert_eq!(durable.disk.n_records(), 1);
    durable.restart();
    assert_eq!(durable.consume_all(), [-1, -2, -3]);
}

#[test]
fn checkpoint_retires_everything_when_nothing_is_left() {
    let mut durable = Durable::new(|_| {});
    durable.bench.publish(1..9);
    durable.seal();
    assert_eq!(durable.consume_all().len(), 8);
    durable.disk.emitted(durable.bench.queue.log_mut().take_ops());
    let checkpoint = durable.bench.queue.checkpoint(OpIndex(0));
    assert_eq!(Some(checkpoint.retires), durable.bench.queue.last_op());
    assert!(checkpoint.chunks.is_empty() && checkpoint.state.len() < 16);
}

#[test]
fn checkpoint_does_not_flush_transient_messages() {
    let mut durable = Durable::keeping(Persistence::Persistent, |_| {});
    durable.bench.publish(1..2);
    durable.checkpoint();
    assert!(durable.disk.chunks.is_empty() && durable.disk.n_records() == 0);
    assert_eq!(durable.consume_all(), [1]);
}

#[test]
fn small_chunk_is_merged_with_later_messages() {
    let mut durable = Durable::new(|_| {});
    for id in 1..50 {
        durable.bench.publish(id..id + 1);
        durable.checkpoint();
    }
    assert!(durable.disk.chunks.len() <= 2, "{} chunks", durable.disk.chunks.len());
    durable.restart();
    assert_eq!(durable.consume_all(), negative(1..50));
}

#[test]
fn written_positions_are_not_reused_after_a_restart() {
    let mut durable = Durable::keeping(Persistence::Persistent, |_| {});
    durable.disk.keeps_records = true;
    // A transient message follows a persistent one, and a single ack for both is written.
    durable.bench.publish(2..4);
    durable.seal();
    assert_eq!(durable.consume_all(), [2, 3]);
    durable.restart();
    durable.bench.publish(6..7);
    durable.checkpoint();
    durable.restart();
    assert_eq!(durable.consume_all(), [-6]);
}

#[test]
fn corrupt_checkpoint_loses_no_messages() {
    let mut durable = Durable::new(|_| {});
    durable.fill(10, 100, 2000);
    durable.checkpoint();
    let got = durable.bench.get();
    durable.bench.settle(0, 0, 1, Settlement::Ack);
    durable.bench.publish(5000..5001);
    durable.seal();
    assert_eq!(got, Some(1));
    let mut recovery = Recovery::default();
    assert!(recovery.add_checkpoint(&[1, 2, 3]).is_err());
    let recovery = durable.disk.recovery_without_checkpoint(recovery);
    let mut back = queue(QueueSettings::default());
    back.recover(recovery, LogMode::Memory, Timestamp(0), &mut durable.bench.fx);
    assert_eq!(back.counts().ready, 1000);
}

#[test]
fn quorum_queue_keeps_delivery_counts_over_a_restart() {
    let mut durable = Durable::new(|settings| settings.counts_deliveries = true);
    durable.bench.publish(1..3);
    for (how, restarts) in [
        (Settlement::RequeueFailed, false),
        (Settlement::Requeue, false),
        (Settlement::RequeueFailed, true),
    ] {
        assert_eq!(durable.bench.get().map(i64::abs), Some(1));
        durable.bench.settle(0, 0, 1, how);
        if restarts {
            durable.restart();
        } else {
            durable.checkpoint();
        }
    }
    let counts: Vec<_> = durable.bench.queue.delivery_counts().collect();
    assert_eq!(counts, [(Seq(0), ReturnCounts { all: 3, failed: 2 })]);
}

#[test]
fn checkpoint_of_the_first_version_counts_failed_deliveries_only() {
    // Last op 9; priority 0, covered and next 5, no entries, one count: 2 at position 3.
    let State { last, levels, .. } = read_state(&[1, 9, 1, 0, 5, 5, 0, 1, 3, 2]).unwrap();
    assert_eq!((last, levels.len()), (OpIndex(9), 1));
    assert_eq!(levels[0].counts, [(3, ReturnCounts { all: 2, failed: 2 })]);
}

#[test]
fn ttl_continues_across_a_restart() {
    let mut durable = Durable::new(|settings| {
        settings.message_ttl = Some(100);
        settings.dead_letter = dead_letter();
    });
    durable.bench.publish(1..3);
    durable.checkpoint();
    durable.restart();
    assert_eq!(durable.bench.queue.next_deadline(), Some(Timestamp(1100)));
    durable.bench.tick(99);
    assert!(durable.bench.fx.loads.is_empty() && durable.bench.ready() == 2);
    durable.bench.tick(1);
    assert_eq!(durable.bench.fx.loads.len(), 1, "dead-lettering loads the chunk");
    assert_eq!(durable.bench.queue.next_deadline(), None, "the chunk is loading");
    durable.serve_loads();
    assert_eq!(durable.bench.deaths(), [(1, "expired"), (2, "expired")]);
    assert_eq!(durable.bench.ready(), 0);
}

// ---- paging -----------------------------------------------------------------------------------

#[test]
fn tail_is_paged_out_before_the_head() {
    let mut durable = Durable::new(|_| {});
    durable.fill(20, 100, 1000);
    let before = durable.bench.queue.memory();
    durable.page_out(1_000_000);
    let after = durable.bench.queue.memory();
    assert!((900_000..1_300_000).contains(&(before - after)), "{before} to {after}");
    assert_eq!(durable.bench.get(), Some(1));
    assert!(durable.bench.fx.loads.is_empty());
    assert_eq!(durable.bench.queue.counts().ready_bytes, 1999 * 1000);
}

#[test]
fn paged_out_transient_messages_reload_but_do_not_survive_a_restart() {
    let mut durable = Durable::keeping(Persistence::Persistent, |_| {});
    let transient: Vec<i64> = (0..500).map(|n| 2 * n + 1).collect();
    for ids in transient.chunks(50) {
        let draft = |id: &i64| Draft { id: *id as u64, len: 900, ..Draft::default() };
        let drafts: Vec<_> = ids.iter().map(draft).collect();
        durable.bench.publish_drafts(&drafts);
    }
    durable.page_out_all();
    assert_eq!(durable.bench.queue.counts().ready, 500);
    let (queue, n_chunks) = (durable.disk.clone(), durable.disk.chunks.len());
    let mut fx = Effects::default();
    let mut back =
        queue.recover(QueueSettings::default(), Persistence::Persistent, Timestamp(0), &mut fx);
    assert_eq!(back.counts().ready, 0);
    assert_eq!(back.checkpoint(EVERYTHING).dropped.len(), n_chunks);
    assert_eq!(durable.consume_all(), transient);
}

#[test]
fn queue_without_a_log_pages_too() {
    let mut durable = Durable::new(|_| {});
    durable.bench.queue.set_log(LogMode::Memory, durable.bench.now, &mut durable.bench.fx);
    durable.fill(20, 100, 500);
    durable.page_out_all();
    assert!(durable.bench.queue.memory() < 20_000);
    assert_eq!(durable.consume_all(), (1..2001).collect::<Vec<i64>>());
}

#[test]
fn read_ahead_is_bounded() {
    let mut durable = Durable::new(|_| {});
    durable.fill(64, 100, 1000);
    durable.page_out_all();
    durable.bench.consume(spec(1));
    assert_eq!(durable.bench.fx.loads.len(), 4);
    assert!(durable.bench.take(1).is_empty() && durable.bench.queue.is_loading());
    assert_eq!(durable.bench.get(), None);
    assert_eq!(durable.bench.queue.stats().got_empty, 0, "the queue is not empty");
    assert_eq!(durable.bench.fx.loads.len(), 4, "no chunk is requested twice");
    // The second chunk arrives first, so nothing can be delivered yet.
    let loads = std::mem::take(&mut durable.bench.fx.loads);
    durable.load(loads[1]);
    assert!(durable.bench.woken().is_empty());
    durable.load(loads[0]);
    assert_eq!(durable.bench.woken(), [1]);
}

impl Durable {
    fn load(&mut self, id: ChunkId) {
        let data = self.disk.chunks[&id].1.clone();
        let here =
            self.bench.queue.chunk_loaded(id, Some(&data), self.bench.now, &mut self.bench.fx);
        assert!(here);
    }
}

#[test]
fn corrupt_chunk_loses_only_its_own_messages() {
    let mut durable = Durable::new(|_| {});
    durable.fill(12, 100, 1000);
    durable.page_out_all();
    let corrupt: Vec<ChunkId> = durable.disk.chunks.keys().copied().skip(2).take(2).collect();
    let n: u64 = corrupt.iter().map(|id| u64::from(durable.disk.chunks[id].0.n)).sum();
    durable.bench.consume(spec(1));
    let mut got = Vec::new();
    while !durable.bench.fx.loads.is_empty() {
        for id in std::mem::take(&mut durable.bench.fx.loads) {
            if corrupt[0] == id {
                let (now, fx) = (durable.bench.now, &mut durable.bench.fx);
                assert!(!durable.bench.queue.chunk_loaded(id, None, now, fx));
            } else if corrupt[1] == id {
                let mut data = durable.disk.chunks[&id].1.to_vec();
                data.truncate(data.len() - 1);
                let (now, fx) = (durable.bench.now, &mut durable.bench.fx);
                assert!(!durable.bench.queue.chunk_loaded(id, Some(&data.into()), now, fx));
            } else {
                durable.load(id);
            }
        }
        got.extend(durable.bench.take_numbers(1));
    }
    assert_eq!((got.len() as u64 + n, durable.bench.queue.discarded().lost), (1200, n));
    assert!(got.is_sorted());
    for id in got {
        durable.bench.settle(1, id as u64 - 1, 1, Settlement::Ack);
    }
    let counts = durable.bench.queue.counts();
    assert_eq!((counts.ready, counts.unacked, counts.unacked_bytes), (0, 0, 0));
}

#[test]
fn rejected_paged_out_message_is_dead_lettered_after_loading() {
    let mut durable = Durable::new(|settings| settings.dead_letter = dead_letter());
    durable.fill(1, 40, 2000);
    durable.bench.consume(spec(1));
    assert_eq!(durable.bench.take_numbers(1).len(), 40);
    durable.bench.cancel(1);
    durable.page_out_all();
    durable.bench.settle(1, 3, 2, Settlement::Reject);
    assert!(durable.bench.deaths().is_empty());
    assert_eq!(durable.bench.queue.counts().unacked, 40);
    durable.bench.settle(1, 10, 1, Settlement::Ack);
    durable.serve_loads();
    assert_eq!(durable.bench.deaths(), [(4, "rejected"), (5, "rejected")]);
    let counts = durable.bench.queue.counts();
    assert_eq!((counts.unacked, counts.unacked_bytes), (37, 37 * 2000));
}

#[test]
fn length_limit_drops_paged_out_messages() {
    for dead_letters in [false, true] {
        let mut durable = Durable::new(|settings| {
            settings.dead_letter = dead_letter().filter(|_| dead_letters);
        });
        durable.fill(10, 100, 700);
        durable.page_out_all();
        let mut settings = durable.bench.queue.settings().clone();
        settings.max_length = Some(30);
        durable.bench.queue.set_settings(settings, durable.bench.now, &mut durable.bench.fx);
        assert_eq!(durable.bench.fx.loads.is_empty(), !dead_letters);
        durable.serve_loads();
        assert_eq!((durable.bench.ready(), durable.bench.queue.discarded().dropped), (30, 970));
        assert_eq!(durable.bench.deaths().len(), if dead_letters { 970 } else { 0 });
        assert_eq!(durable.bench.queue.counts().ready_bytes, 30 * 700);
    }
}

#[test]
fn purging_paged_out_messages_leaves_no_bytes_and_no_chunks() {
    let mut durable = Durable::new(|_| {});
    let drafts: Vec<_> =
        (1..2000).map(|id| Draft { id, len: 8 + id as usize % 777, ..Draft::default() }).collect();
    drafts.chunks(90).for_each(|drafts| durable.bench.publish_drafts(drafts));
    durable.page_out_all();
    assert_eq!(durable.bench.queue.purge(&mut durable.bench.fx), 1999);
    assert_eq!(durable.bench.queue.counts().ready_bytes, 0);
    durable.checkpoint();
    assert!(durable.disk.chunks.is_empty());
    durable.restart();
    assert_eq!(durable.bench.ready(), 0);
}

#[test]
fn late_loads_of_obsolete_chunks_are_ignored() {
    let mut durable = Durable::new(|_| {});
    durable.fill(4, 100, 1000);
    durable.page_out_all();
    durable.bench.consume(spec(1));
    let loads = std::mem::take(&mut durable.bench.fx.loads);
    durable.bench.queue.purge(&mut durable.bench.fx);
    for id in loads {
        let (now, fx) = (durable.bench.now, &mut durable.bench.fx);
        assert!(durable.bench.queue.chunk_loaded(id, None, now, fx));
    }
    let discarded = durable.bench.queue.discarded();
    assert_eq!((discarded.purged, discarded.lost), (400, 0));
}

#[test]
fn byte_counts_are_exact_again_after_loading() {
    let mut durable = Durable::new(|_| {});
    let drafts: Vec<_> =
        (1..200).map(|id| Draft { id, len: 8 * id as usize, ..Draft::default() }).collect();
    drafts.chunks(20).for_each(|drafts| durable.bench.publish_drafts(drafts));
    let all = durable.bench.queue.counts().ready_bytes;
    for _ in 0..30 {
        assert!(durable.bench.get().is_some());
    }
    let unacked = durable.bench.queue.counts().unacked_bytes;
    durable.page_out_all();
    let settles: Vec<_> = (0..10)
        .map(|at| Settle {
            consumer: None,
            range: SeqRange { first: Seq(2 * at), n: 1 },
            how: Settlement::Requeue,
        })
        .collect();
    durable.bench.queue.settle(&settles, durable.bench.now, &mut durable.bench.fx);
    let back: u64 = (0..10).map(|at| 8 * (2 * at + 1)).sum();
    super::disk::load_all(
        &mut durable.bench.queue,
        &durable.disk,
        durable.bench.now,
        &mut durable.bench.fx,
    );
    let counts = durable.bench.queue.counts();
    assert_eq!((counts.unacked_bytes, counts.ready_bytes), (unacked - back, all - unacked + back));
    assert_eq!(contents(&durable.bench.queue).len(), 199);
}

proptest! {
    #[test]
    fn decoding_arbitrary_checkpoint_bytes_does_not_panic(
        version in 1u8..3,
        bytes in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let mut versioned = vec![version];
        versioned.extend_from_slice(&bytes);
        let _ = (read_state(&bytes), read_state(&versioned));
    }

    #[test]
    fn recovery_from_arbitrary_input_does_not_panic(
        version in 1u8..3,
        state in prop::collection::vec(0u8..6, 0..40),
        chunks in prop::collection::vec((0u64..40, 0u64..60, any::<u8>(), 0u64..3), 0..8),
        acks in prop::collection::vec((0u64..80, 1u32..20), 0..8),
    ) {
        let mut versioned = vec![version];
        versioned.extend_from_slice(&state);
        let mut recovery = Recovery::default();
        let _ = recovery.add_checkpoint(&versioned);
        for (first, end, n, gcn) in chunks {
            let meta = ChunkMeta { n: u32::from(n), end, bytes: 100, ..ChunkMeta::default() };
            recovery.add_chunk(ChunkId { first: Seq(first), gcn }, &meta);
        }
        for ((first, n), index) in acks.into_iter().zip(1..) {
            let range = SeqRange { first: Seq(first), n };
            recovery.replay_op(OpIndex(index), QueueOp::Drop { range, reason: DropReason::Lost });
            let block = std::sync::Arc::new(batch(&drafts(1..4)).block);
            let op = QueueOp::Publish { first: Seq(first), at: Timestamp(1), block };
            recovery.replay_op(OpIndex(index), op);
        }
        let mut queue: Queue = queue(QueueSettings::default());
        let mut fx = Effects::default();
        queue.recover(recovery, LogMode::Memory, Timestamp(1), &mut fx);
        let n = queue.counts().ready;
        prop_assert_eq!(queue.purge(&mut fx), n);
        prop_assert_eq!((queue.counts().ready, queue.counts().ready_bytes), (0, 0));
    }
}

#[test]
fn clean_restart_marks_only_delivered_messages_as_redelivered() {
    let mut durable = Durable::new(|_| ());
    durable.bench.publish(1..5);
    for had in 1..3 {
        for _ in 0..had {
            durable.bench.get();
        }
        durable.bench.settle(0, 0, had, Settlement::Requeue);
        durable.seal();
        let delivered = durable.bench.queue.delivered_ranges().unwrap();
        assert_eq!(delivered, [SeqRange { first: Seq(0), n: had }]);
        let mut recovery = durable.disk.recovery();
        recovery.set_delivered(delivered);
        let log = LogMode::Kept {
            next: recovery.next_op(),
            keep: Persistence::All,
            shown: Visibility::AtOnce,
        };
        let (now, fx) = (durable.bench.now, &mut durable.bench.fx);
        durable.bench.queue = queue(QueueSettings { durable: true, ..QueueSettings::default() });
        durable.bench.queue.recover(recovery, log, now, fx);
    }
    assert_eq!(durable.consume_all(), [-1, -2, 3, 4]);
}

#[test]
fn read_ahead_is_bounded_in_bytes() {
    for (len, n_loads) in [(100_000, 4), (3 << 20, 2), (4 << 20, 1)] {
        let mut durable = Durable::new(|_| {});
        durable.fill(5, 1, len);
        durable.page_out_all();
        assert_eq!(durable.bench.get(), None);
        assert_eq!(durable.bench.fx.loads.len(), n_loads, "{len} bytes");
        assert_eq!(durable.consume_all(), [1, 2, 3, 4, 5]);
    }
}
