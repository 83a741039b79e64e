//! Prepares the publish of scheduled messages, which are parked until they are due.

use crate::block::Block;
use crate::ids::Seq;
use crate::queue::lookup::Schedule;
use crate::queue::ranges::seq_range;
use crate::queue::storage::ops::QueueOp;
use crate::time::Timestamp;
use std::ops::Range;

/// Applies the queue's TTL to a new block, and lets both TTLs of a scheduled message start at its
/// due time. Returns the number of scheduled messages.
pub(in crate::queue) fn start_ttls(block: &mut Block, ttl: Option<u64>, now: Timestamp) -> u64 {
    let mut n_scheduled = 0;
    for at in 0..block.len() {
        let start = due_after(block, at, now).unwrap_or(now);
        let own = block.expires_at(at).map(|expiry| expiry.plus(start.since(now)));
        block.set_expiry(at, own.into_iter().chain(ttl.map(|ttl| start.plus(ttl))).min());
        n_scheduled += u64::from(start > now);
    }
    n_scheduled
}

/// Returns a copy of a new block in which every record has its arrival time.
pub(in crate::queue) fn stamped(block: &Block, now: Timestamp) -> Block {
    let mut stamped = Block::new();
    stamped.append_arrived(block, 0..block.len(), now);
    stamped
}

/// Parks those of `records` that are not due yet, with one op for each run of equal due times. The
/// first of them is at position `first`.
pub(in crate::queue) fn delays(
    first: Seq,
    block: &Block,
    records: Range<u32>,
    now: Timestamp,
) -> Vec<QueueOp> {
    let mut runs: Vec<(Range<u64>, Timestamp)> = Vec::new();
    for (at, record) in (first.index()..).zip(records) {
        match (runs.last_mut(), due_after(block, record, now)) {
            (_, None) => {}
            (Some((run, last)), Some(due)) if run.end == at && *last == due => run.end += 1,
            (_, Some(due)) => runs.push((at..at + 1, due)),
        }
    }
    let op = |(run, until)| QueueOp::Delay { range: seq_range(first.level(), &run), until };
    runs.into_iter().map(op).collect()
}

fn due_after(block: &Block, record: u32, now: Timestamp) -> Option<Timestamp> {
    Schedule::of(&block.record(record)).map(|it| it.due).filter(|due| *due > now)
}
