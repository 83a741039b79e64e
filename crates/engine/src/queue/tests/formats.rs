//! Reasons and stream segments in each format, and their conversion when the format rises.

use super::disk::Disk;
use super::support::{Bench, batch, dead_letter, drafts, queue_in};
use crate::annotation::{Annotation, Reason};
use crate::format::QueueFormat;
use crate::ids::Seq;
use crate::queue::storage::checkpoint::{check_state, read_state};
use crate::queue::storage::ops::encode::{read_ops, write_op};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, QueueOp, Visibility};
use crate::queue::{Queue, Settlement};
use crate::settings::{QueueSettings, StreamSettings};
use crate::time::Timestamp;

const FORMATS: [QueueFormat; 2] = [QueueFormat::Legacy, QueueFormat::V2];

fn logged(format: QueueFormat, settings: QueueSettings) -> Bench {
    let settings = QueueSettings { durable: true, ..settings };
    let mut bench = Bench { queue: queue_in(format, settings.clone()), ..Bench::new(settings) };
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench
}

fn reason() -> Reason {
    Reason::new("ungültig".as_bytes(), b"the body is not JSON")
}

fn with_reason(format: QueueFormat) -> Bench {
    let mut bench =
        logged(format, QueueSettings { dead_letter: dead_letter(), ..QueueSettings::default() });
    bench.publish(0..2);
    let annotation = Annotation { reason: Some(reason()), delay_ms: None };
    bench.queue.annotate(Seq(1), &annotation, bench.now, &mut bench.fx);
    bench
}

/// Returns a stream with one segment for each of the times 1,500, 3,000 and 4,500.
fn with_segments(format: QueueFormat) -> Bench {
    let stream = StreamSettings { max_bytes: None, max_age: Some(60_000), segment_bytes: 1 };
    let settings = QueueSettings { stream: Some(Box::new(stream)), ..QueueSettings::default() };
    let mut bench = logged(format, settings);
    for n in 0..3 {
        bench.now = Timestamp((n + 1) * 1500);
        bench.publish(n..n + 1);
    }
    bench
}

/// Returns the state of a checkpoint, and a queue in the newest format that is recovered from it.
fn restarted(mut bench: Bench) -> (Vec<u8>, Queue) {
    let (mut disk, checkpoint) = (Disk::default(), bench.queue.checkpoint(OpIndex(u64::MAX)));
    let (state, settings) = (checkpoint.state.clone(), bench.queue.settings().clone());
    disk.checkpoint(checkpoint);
    disk.seal();
    (state, disk.recover(settings, Persistence::All, bench.now, &mut bench.fx))
}

#[test]
fn reason_op_has_its_own_kind_from_format_2_on() {
    for (format, kind) in FORMATS.into_iter().zip([9, 13]) {
        let mut bytes = Vec::new();
        write_op(with_reason(format).queue.log_mut().take_ops().last().unwrap(), &mut bytes);
        assert_eq!(bytes[1], kind);
        let (_, op) = read_ops(&bytes).next().unwrap().unwrap();
        assert!(matches!(op, QueueOp::Reason { at: Seq(1), reason: it } if *it == reason()));
    }
}

#[test]
fn reasons_of_either_format_are_stored_as_a_part_after_a_restart() {
    for (format, version) in FORMATS.into_iter().zip([4, 5]) {
        let (state, mut queue) = restarted(with_reason(format));
        assert_eq!(state[0], version);
        let again = queue.checkpoint(OpIndex(u64::MAX)).state;
        let state = read_state(&again).unwrap();
        assert_eq!((again[0], state.seen), (5, vec![]));
        assert_eq!(state.parts.reasons, [(Seq(1), reason())]);
    }
}

#[test]
fn segments_of_either_format_are_stored_as_a_part_after_a_restart() {
    // The legacy format rounds times up to seconds.
    for (format, times) in FORMATS.into_iter().zip([[2000, 3000, 5000], [1500, 3000, 4500]]) {
        let (_, mut queue) = restarted(with_segments(format));
        assert_eq!(queue.next_deadline(), Some(Timestamp(times[0] + 60_000)));
        let state = read_state(&queue.checkpoint(OpIndex(u64::MAX)).state).unwrap();
        assert_eq!(state.levels[0].counts, []);
        let segments = state.parts.segments.unwrap().segments;
        let found: Vec<_> = segments.iter().map(|it| (it.end, it.last_at.0)).collect();
        assert_eq!(found, Vec::from_iter((1..).zip(times)));
    }
}

#[test]
fn failures_in_other_queues_do_not_count_towards_the_limit_after_a_restart() {
    for format in FORMATS {
        let settings = QueueSettings {
            counts_deliveries: true,
            delivery_limit: Some(2),
            ..Default::default()
        };
        let (mut bench, mut letter) = (logged(format, settings.clone()), batch(&drafts(0..1)));
        letter.block.mark_redelivered(0, 21);
        bench.queue.publish(letter, bench.now, &mut bench.fx);
        // Only the newer format tells these requeues from failures.
        for _ in 0..if format == QueueFormat::V2 { 5 } else { 0 } {
            bench.get().unwrap();
            bench.settle(0, 0, 1, Settlement::Requeue);
        }
        let (_, queue) = restarted(bench);
        let counts: Vec<_> = queue.delivery_counts().map(|(_, counts)| counts.failed).collect();
        assert_eq!(counts, [21]);
        let marks = queue.messages()[0].marks.as_ref().unwrap();
        assert_eq!(marks.own_failures(0), 0);
    }
}

#[test]
fn truncated_or_unknown_part_makes_a_checkpoint_unreadable() {
    for bench in [with_reason(QueueFormat::V2), with_segments(QueueFormat::V2)] {
        let (state, _) = restarted(bench);
        assert!((0..state.len()).all(|len| check_state(&state[..len]).is_err()));
    }
    let (mut state, _) = restarted(logged(QueueFormat::V2, QueueSettings::default()));
    assert_eq!(state.pop(), Some(0), "the number of parts");
    state.extend([1, 99, 0]);
    assert_eq!(check_state(&state).unwrap_err().what, "unknown kind of checkpoint part");
}
