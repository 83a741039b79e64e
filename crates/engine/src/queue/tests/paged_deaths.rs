//! Dead-lettering of paged-out messages: its order, and which messages a byte limit selects.

use super::disk::Disk;
use super::support::{Bench, Draft, dead_letter, spec};
use crate::ConsumerSpec;
use crate::drops::DropCause;
use crate::limits::LETTERS_READ_BYTES_MAX;
use crate::queue::Settlement;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::QueueSettings;

fn durable() -> Bench {
    let settings =
        QueueSettings { durable: true, dead_letter: dead_letter(), ..Default::default() };
    let mut bench = Bench::new(settings);
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench
}

fn page_out_all(bench: &mut Bench) -> Disk {
    let mut disk = Disk::default();
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
    disk.seal_for(&mut bench.queue);
    bench.queue.page_out(usize::MAX);
    assert_eq!(bench.queue.block_memory(), 0);
    disk
}

/// Rejects message 0, which is paged out, and then message 1, which is in memory.
fn rejected_behind_a_read() -> (Bench, Disk) {
    let mut bench = durable();
    bench.consume(spec(1));
    bench.publish(0..1);
    bench.take(1);
    let disk = page_out_all(&mut bench);
    bench.publish(1..2);
    bench.take(1);
    (0..2).for_each(|index| bench.settle(1, index, 1, Settlement::Reject));
    (bench, disk)
}

#[test]
fn reject_does_not_overtake_one_that_waits_for_its_chunk() {
    let (mut bench, disk) = rejected_behind_a_read();
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert_eq!(bench.deaths(), [(0, "rejected"), (1, "rejected")]);
    assert_eq!(bench.queue.n_messages(), 0);
}

#[test]
fn unreadable_chunk_does_not_block_later_rejects() {
    let (mut bench, _) = rejected_behind_a_read();
    let id = bench.fx.loads.pop().unwrap();
    assert!(!bench.queue.chunk_loaded(id, None, bench.now, &mut bench.fx));
    assert_eq!(bench.deaths(), [(1, "rejected")]);
    assert_eq!(bench.queue.n_messages(), 0);
}

#[test]
fn deletion_forwards_the_waiting_rejects_that_are_in_memory_once() {
    let (mut bench, disk) = rejected_behind_a_read();
    assert_eq!(bench.queue.flush_dead_letters(&mut bench.fx), 1);
    bench.queue.close(bench.now, &mut bench.fx);
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert_eq!(bench.deaths(), [(1, "rejected")]);
}

#[test]
fn byte_limit_does_not_park_messages_that_fit() {
    let mut bench = durable();
    bench.queue.always_park_dead_letters();
    bench.publish_drafts(&[3000, 10, 10].map(|len| Draft { len, ..Draft::default() }));
    let disk = page_out_all(&mut bench);
    let settings = QueueSettings { max_length_bytes: Some(100), ..bench.queue.settings().clone() };
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    assert_eq!((bench.queue.counts().dead, bench.ready()), (1, 2));
}

#[test]
fn sparse_chunks_of_dead_letters_are_read_once_for_their_rewrite() {
    const N: u64 = 2 * LETTERS_READ_BYTES_MAX as u64 / 4000;
    let mut bench = durable();
    bench.queue.always_park_dead_letters();
    bench.consume(spec(1));
    (0..N).for_each(|id| bench.publish_drafts(&[Draft { id, len: 4000, ..Draft::default() }]));
    while !bench.take(1).is_empty() {}
    let mut disk = page_out_all(&mut bench);
    for index in 0..N {
        let how = if index % 8 == 0 { Settlement::Reject } else { Settlement::Ack };
        bench.settle(1, index, 1, how);
    }
    let Bench { queue, now, fx } = &mut bench;
    disk.answer_loads(queue, *now, fx);
    queue.page_out(usize::MAX);
    (0..2).for_each(|_| _ = queue.survey_disk());
    assert!(queue.load_sparse_chunks(&mut { u64::MAX }, &mut fx.loads));
    disk.answer_loads(queue, *now, fx);
    disk.emitted(queue.log_mut().take_ops());
    disk.checkpoint(queue.rewrite_sparse_chunks(&mut { u64::MAX }).unwrap());
    disk.seal_for(queue);
    assert!(!queue.load_sparse_chunks(&mut { u64::MAX }, &mut fx.loads));
    assert_eq!((queue.block_memory(), queue.counts().dead), (0, N.div_ceil(8)));
}

#[test]
fn closed_queue_sends_paged_out_rejects_in_order_and_drops_the_rest() {
    let (mut bench, disk) = rejected_behind_a_read();
    bench.cancel(1);
    bench.consume(ConsumerSpec { no_ack: true, ..spec(2) });
    bench.publish(2..5);
    let Bench { queue, fx, now, .. } = &mut bench;
    fx.loads.clear();
    let mut letters = queue.close_with_letters(DropCause::QueueDeleted, *now, fx).unwrap();
    assert_eq!(queue.n_messages(), 2);
    assert_eq!(queue.log_mut().send_last_letters(&mut letters, 9, fx), []);
    disk.answer_loads(queue, *now, fx);
    let sent = queue.log_mut().send_last_letters(&mut letters, 9, fx);
    queue.forget_letters(sent, fx);
    assert!(letters.is_empty() && queue.n_messages() == 0);
    assert_eq!(bench.deaths(), [(0, "rejected"), (1, "rejected")]);
}

#[test]
fn closed_queue_sends_the_letters_behind_a_damaged_chunk() {
    let (mut bench, _) = rejected_behind_a_read();
    let Bench { queue, fx, now, .. } = &mut bench;
    let mut letters = queue.close_with_letters(DropCause::QueueDeleted, *now, fx).unwrap();
    queue.log_mut().mark_damaged(fx.loads.pop().unwrap());
    let sent = queue.log_mut().send_last_letters(&mut letters, 9, fx);
    queue.forget_letters(sent, fx);
    assert!(letters.is_empty());
    assert_eq!(queue.n_messages(), 1);
    assert_eq!(bench.deaths(), [(1, "rejected")]);
}

#[test]
fn deletion_counts_the_rejects_that_wait_for_a_chunk_once() {
    for sends_in_steps in [false, true] {
        let (mut bench, _) = rejected_behind_a_read();
        let Bench { queue, fx, now, .. } = &mut bench;
        if sends_in_steps {
            queue.close_with_letters(DropCause::QueueDeleted, *now, fx).unwrap();
        }
        queue.flush_dead_letters(fx);
        assert_eq!(fx.deaths.iter().map(|it| it.n).sum::<u64>(), 2);
    }
}
