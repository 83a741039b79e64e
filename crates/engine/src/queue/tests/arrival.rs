//! The arrival time of the oldest ready message, in blocks that fill slowly.

use super::disk::{Disk, load_all};
use super::support::{Bench, batch, drafts, queue_in};
use crate::format::QueueFormat;
use crate::queue::Settlement;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::QueueSettings;
use crate::time::Timestamp;

fn settings() -> QueueSettings {
    QueueSettings { durable: true, ..QueueSettings::default() }
}

/// Returns a durable queue to which message `n` of 0 to 19 came at `(n + 1) * gap_ms`.
fn filled(format: QueueFormat, gap_ms: u64) -> Bench {
    let mut bench = Bench { queue: queue_in(format, settings()), ..Bench::new(settings()) };
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    for n in 0..20 {
        bench.now = Timestamp((n + 1) * gap_ms);
        bench.publish(n..n + 1);
    }
    bench
}

fn ack(bench: &mut Bench, numbers: std::ops::Range<u64>) {
    for n in numbers {
        assert_eq!(bench.get().map(i64::unsigned_abs), Some(n));
        bench.settle(0, n, 1, Settlement::Ack);
    }
}

#[test]
fn oldest_time_follows_the_head_of_a_slow_queue() {
    let mut bench = filled(QueueFormat::V2, 5000);
    for n in 0..20 {
        assert_eq!(bench.queue.oldest_ready(), Some(Timestamp((n + 1) * 5000)));
        ack(&mut bench, n..n + 1);
    }
}

#[test]
fn requeued_message_has_its_own_time_again() {
    let mut bench = filled(QueueFormat::V2, 5000);
    ack(&mut bench, 0..3);
    assert_eq!(bench.get(), Some(3));
    ack(&mut bench, 4..9);
    assert_eq!(bench.queue.oldest_ready(), Some(Timestamp(50_000)));
    bench.settle(0, 3, 1, Settlement::Requeue);
    assert_eq!(bench.queue.oldest_ready(), Some(Timestamp(20_000)));
}

#[test]
fn times_survive_paging_and_restarts() {
    for has_checkpoint in [false, true] {
        let (mut bench, mut disk) = (filled(QueueFormat::V2, 5000), Disk::default());
        ack(&mut bench, 0..7);
        for op in bench.queue.log_mut().take_ops() {
            disk.emitted(vec![op]);
            disk.seal();
        }
        if has_checkpoint {
            disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
            disk.seal();
        }
        bench.queue = disk.recover(settings(), Persistence::All, bench.now, &mut bench.fx);
        assert_eq!(bench.queue.oldest_ready(), Some(Timestamp(40_000)), "{has_checkpoint}");
        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        ack(&mut bench, 7..12);
        assert_eq!(bench.queue.oldest_ready(), Some(Timestamp(65_000)), "{has_checkpoint}");
    }
}

#[test]
fn blocks_that_a_checkpoint_merges_keep_their_times() {
    let mut bench = filled(QueueFormat::V2, 1);
    bench.now = Timestamp(90_000);
    // A batch of this size becomes a block of its own.
    bench.publish(20..200);
    assert_eq!(bench.queue.checkpoint(OpIndex(u64::MAX)).chunks.len(), 1);
    ack(&mut bench, 0..150);
    assert_eq!(bench.queue.oldest_ready(), Some(Timestamp(90_000)));
}

#[test]
fn busy_queues_and_the_legacy_format_store_no_times() {
    let plain = batch(&drafts(0..20)).block.byte_len();
    for (format, gap_ms) in [(QueueFormat::V2, 50), (QueueFormat::Legacy, 5000)] {
        let bench = filled(format, gap_ms);
        let blocks = bench.queue.messages()[0].slots().filter_map(|slot| slot.block.as_ref());
        assert_eq!(blocks.map(|block| block.byte_len()).sum::<usize>(), plain);
    }
}
