//! Reads messages without consuming them. Nothing is assigned, marked or counted, and a peek does
//! not count as use for `x-expires`.

use super::take;
use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;

/// Does the work of [`Queue::peek`].
pub(in crate::queue) fn read(
    levels: &mut [Level],
    forwards: bool,
    from: Option<Seq>,
    budget: Budget,
    out: &mut Vec<Delivery>,
    fx: &mut Effects,
) -> Option<Seq> {
    let mut next = ready_from(levels, forwards, from)?;
    let mut room = budget.bytes;
    for _ in 0..budget.records {
        let (at, position) = next;
        let level = &levels[at];
        let priority = level.priority;
        let Some(piece) = level.piece(position..position + 1) else {
            loads::load_from(&mut levels[at], position, fx);
            return Some(Seq::new(priority, position));
        };
        // Skip holes, which occur in streams.
        if !piece.block.is_hole(piece.first) {
            let (delivery, amount) = take::single(level, piece, true);
            room = room.saturating_sub(amount.bytes.try_into().unwrap_or(u32::MAX));
            out.push(delivery);
        }
        next = ready_from(levels, forwards, Some(Seq::new(priority, position + 1)))?;
        if room == 0 {
            break;
        }
    }
    Some(Seq::new(levels[next.0].priority, next.1))
}

/// Returns the level index and position of the first ready message at or after `from`.
fn ready_from(levels: &[Level], forwards: bool, from: Option<Seq>) -> Option<(usize, u64)> {
    let levels = levels.iter().enumerate();
    let behind = levels.filter(|(_, level)| from.is_none_or(|at| level.priority <= at.level()));
    let mut ready = behind.filter_map(|(at, level)| {
        let from = from.filter(|from| from.level() == level.priority).map_or(0, Seq::index);
        Some((at, level.first_waiting(from..level.visible(), forwards)?.start))
    });
    ready.next()
}
