//! Requests paged-out blocks, together with those that follow them.

use crate::queue::effects::Effects;
use crate::queue::storage::level::Level;

/// The number of chunks after the head that are loaded before they are needed.
pub(in crate::queue) const READ_AHEAD: usize = 3;

/// The body bytes at the head beyond which nothing is read ahead, so that a queue of very large
/// messages loads one at a time.
const READ_AHEAD_BYTES: u64 = 4 << 20;

/// Requests the block at `position` and the read-ahead after it.
pub(in crate::queue) fn load_from(level: &mut Level, position: u64, fx: &mut Effects) {
    let mut bytes = 0;
    let ahead = level.slots_from(position).take(READ_AHEAD).take_while(|slot| {
        bytes += slot.amount(&slot.positions()).bytes;
        bytes < READ_AHEAD_BYTES
    });
    let n = 1 + ahead.count();
    level.request_chunks(position, n, &mut fx.loads);
}

/// Whether the head of a level is being loaded, for which a step may wait.
pub(in crate::queue) fn is_head_loading(level: &Level) -> bool {
    let slot = level.ready_head().and_then(|head| level.slot(head.start));
    slot.and_then(|slot| slot.chunk_ref.as_ref()).is_some_and(|chunk| chunk.loading)
}
