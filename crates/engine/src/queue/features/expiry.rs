//! Message TTL. Messages expire only at the head of their priority.

use crate::block::Block;
use crate::queue::effects::Effects;
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;
use crate::queue::storage::slot::Piece;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use std::ops::Range;

/// Counts the leading records of a piece, up to `n`, whose expiry satisfies `condition`. A record
/// without expiry is treated as expiring at the maximum timestamp.
pub(in crate::queue) fn count_leading(
    piece: &Piece<'_>,
    n: u32,
    condition: impl Fn(Timestamp) -> bool,
) -> u32 {
    let records = piece.first..piece.first + n.min(piece.n);
    let met =
        |record: &u32| condition(piece.block.expires_at(*record).unwrap_or(Timestamp(u64::MAX)));
    records.take_while(met).count() as u32
}

/// How long a message may spend in transit between nodes and still count as newly arrived.
const REPLICATION_GRACE_MS: u64 = 1000;

/// Returns the earliest expiry in a block.
pub(in crate::queue) fn first_expiry(block: &Block) -> Option<Timestamp> {
    let records = 0..if block.any_expires() { block.len() } else { 0 };
    records.filter_map(|record| block.expires_at(record)).min()
}

/// Returns the expiry cutoff for the first delivery attempt of new messages, given their earliest
/// expiry. The cutoff lies just before that expiry, so that a message with a TTL of 0 gets its one
/// chance of delivery.
pub(in crate::queue) fn expired_by(first_expiry: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let earliest = now.0.saturating_sub(REPLICATION_GRACE_MS);
    first_expiry.map_or(now, |first| Timestamp(first.0.saturating_sub(1).max(earliest)).min(now))
}

/// Returns the expiry of the head of a level.
fn level_expiry(level: &Level) -> Option<Timestamp> {
    let head = level.visible_head()?;
    match level.piece(head.clone()) {
        Some(piece) => piece.block.expires_at(piece.first),
        // The head is paged out. While its chunk is loading there is no deadline.
        None => level.slot(head.start)?.paged_out_expiry(),
    }
}

/// Returns the expired range at the head of a level, limited to one block. Requests that block if
/// it is paged out and may have expired messages.
#[inline]
pub(in crate::queue) fn expired_head(
    level: &mut Level,
    now: Timestamp,
    fx: &mut Effects,
) -> Option<Range<u64>> {
    if !level.any_expires() {
        return None;
    }
    let head = level.visible_head()?;
    let Some(piece) = level.piece(head.clone()) else {
        if level.slot(head.start)?.paged_out_expiry().is_some_and(|expires| expires <= now) {
            loads::load_from(level, head.start, fx);
        }
        return None;
    };
    if !piece.block.any_expires() {
        return None;
    }
    let n = count_leading(&piece, piece.n, |expires| expires <= now);
    (n > 0).then(|| piece.start..piece.start + u64::from(n))
}

/// Returns the index of the level that holds the next message.
#[inline]
pub(in crate::queue) fn head_level(levels: &[Level]) -> Option<usize> {
    levels.iter().position(|level| level.visible_head().is_some())
}

/// Returns the time at which the next message expires at a head.
pub(in crate::queue) fn head_expiry(
    levels: &[Level],
    settings: &QueueSettings,
) -> Option<Timestamp> {
    if !levels.iter().any(Level::any_expires) {
        return None;
    }
    if settings.quorum_consumers {
        return levels.iter().filter_map(level_expiry).min();
    }
    level_expiry(levels.get(head_level(levels)?)?)
}
