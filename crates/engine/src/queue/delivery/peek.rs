//! Reads messages without consuming them. Nothing is assigned, marked or counted, and a peek does
//! not count as use for `x-expires`.

use super::take::{clip_piece, delivery};
use crate::ids::{ConsumerId, Seq};
use crate::queue::effects::{Budget, Delivery};
use crate::queue::{Effects, Queue};

impl Queue {
    /// Appends ready messages to `out`, one per entry and in delivery order, starting at `from` or
    /// at the head. Returns the position to continue from if the budget ran out or a message must
    /// be loaded from disk first.
    pub fn peek(
        &mut self,
        from: Option<Seq>,
        budget: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<Seq> {
        let mut next = self.ready_from(from)?;
        let mut room = budget.bytes;
        for _ in 0..budget.records {
            let (at, position) = next;
            let level = &self.levels[at];
            let priority = level.priority;
            let Some(piece) = level.piece(position..position + 1) else {
                self.load_from(at, position, fx);
                return Some(Seq::new(priority, position));
            };
            // Skip holes, which occur in streams.
            if !piece.block.is_hole(piece.first) {
                let (piece, before) =
                    clip_piece(level, piece, &Budget { records: 1, bytes: u32::MAX });
                room = room.saturating_sub(piece.amount().bytes.try_into().unwrap_or(u32::MAX));
                out.push(delivery(level, &piece, ConsumerId::GET, before));
            }
            next = self.ready_from(Some(Seq::new(priority, position + 1)))?;
            if room == 0 {
                break;
            }
        }
        Some(Seq::new(self.levels[next.0].priority, next.1))
    }

    /// Returns the level index and position of the first ready message at or after `from`.
    fn ready_from(&self, from: Option<Seq>) -> Option<(usize, u64)> {
        let levels = self.levels.iter().enumerate();
        let behind = levels.filter(|(_, level)| from.is_none_or(|at| level.priority <= at.level()));
        let mut ready = behind.filter_map(|(at, level)| {
            let from = from.filter(|from| from.level() == level.priority).map_or(0, Seq::index);
            Some((at, level.first_ready(from..level.visible())?.start))
        });
        ready.next()
    }
}
