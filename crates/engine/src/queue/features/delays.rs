//! Computes the delays of retries, and of the messages of a delayed message exchange. Each function
//! returns the ops that park the messages.

use crate::block::Block;
use crate::exchange::delay::delay_of;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::Effects;
use crate::queue::lookup::DEFERRED;
use crate::queue::ranges::seq_range;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::QueueOp;
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::ops::Range;

/// Parks a requeued message until `until`, or until it expires. If it is paged out and may expire
/// first, its chunk is requested for [`shortened_retries`]. A deferred message stays parked.
pub(in crate::queue) fn retry(
    level: &mut Level,
    index: u64,
    until: Timestamp,
    fx: &mut Effects,
) -> QueueOp {
    let range = seq_range(level.priority, &(index..index + 1));
    if until == DEFERRED {
        return QueueOp::Delay { range, until };
    }
    let earliest = level.slot(index).and_then(|slot| slot.paged_out_expiry());
    if earliest.is_some_and(|earliest| earliest < until) {
        level.request_chunks(index, 1, &mut fx.loads);
    }
    let until = expiry_of(level, index).map_or(until, |expiry| expiry.min(until));
    QueueOp::Delay { range, until }
}

/// Ends the delayed retries in a loaded chunk no later than their messages expire.
pub(in crate::queue) fn shortened_retries(level: &Level, chunk: &Range<u64>) -> Vec<QueueOp> {
    if !level.any_expires() {
        return Vec::new();
    }
    let Some(marks) = &level.marks else { return Vec::new() };
    let shortened = marks.delayed_in(chunk).filter_map(|(index, due)| {
        let until = expiry_of(level, index).filter(|expiry| *expiry < due && due != DEFERRED)?;
        Some(QueueOp::Delay { range: seq_range(level.priority, &(index..index + 1)), until })
    });
    shortened.collect()
}

/// Parks the messages of a block at position `first` until they are due, with one op for each run
/// of equal delays.
pub(in crate::queue) fn published(first: Seq, block: &Block, now: Timestamp) -> Vec<QueueOp> {
    let mut runs: Vec<(SeqRange, u64)> = Vec::new();
    for at in 0..block.len() {
        let delay = delay_at(block, at);
        match runs.last_mut() {
            Some((range, last)) if *last == delay => range.n += 1,
            _ => runs.push((SeqRange { first: first.plus(at.into()), n: 1 }, delay)),
        }
    }
    runs.into_iter()
        .map(|(range, delay)| QueueOp::Delay { range, until: now.plus(delay) })
        .collect()
}

/// Parks the ready messages of a delayed message exchange on a new leader. A publish and its
/// delays are separate ops, and the previous leader may have replicated only the first. The
/// delays start again; a message that is paged out stays ready until it is loaded.
pub(in crate::queue) fn undelayed(
    levels: &mut [Level],
    now: Timestamp,
    fx: &mut Effects,
) -> Vec<QueueOp> {
    let mut ops = Vec::new();
    for level in levels {
        for index in Vec::from_iter(level.ready_ranges()).into_iter().flatten() {
            let Some(piece) = level.piece(index..index + 1) else {
                level.request_chunks(index, 1, &mut fx.loads);
                continue;
            };
            let range = seq_range(level.priority, &piece.positions());
            ops.push(QueueOp::Delay { range, until: now.plus(delay_at(piece.block, piece.first)) });
        }
    }
    ops
}

fn delay_at(block: &Block, record: u32) -> u64 {
    delay_of(Properties::new(block.record(record).properties()).headers()).unwrap_or(0)
}

/// Returns the expiry of a message, if it has one and is in memory.
fn expiry_of(level: &Level, index: u64) -> Option<Timestamp> {
    let piece = level.piece(index..index + 1)?;
    piece.block.expires_at(piece.first)
}
