//! [`LastLetters`]: the at-most-once dead letters that a deleted queue has yet to send.

use crate::ids::SeqRange;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::storage::messages::Messages;
use std::collections::VecDeque;
use std::ops::Range;

/// The positions of a closed queue's dead letters, in the order in which they leave.
#[derive(Debug)]
pub struct LastLetters {
    /// Each range with its priority.
    unsent: VecDeque<(u8, Range<u64>)>,
}

impl LastLetters {
    /// Also forgets the pending reads of these letters, which the deletion cancels.
    pub(in crate::queue) fn new(
        unsent: VecDeque<(u8, Range<u64>)>,
        messages: &mut Messages,
    ) -> Self {
        for level in messages.iter_mut() {
            level.abandon_loads();
        }
        Self { unsent }
    }

    /// Whether all letters are handed out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.unsent.is_empty()
    }

    /// Hands out up to `n_max` letters and returns their positions. Stops at a letter that is paged
    /// out, and requests its chunk. The letters of a damaged chunk stay behind.
    pub(in crate::queue) fn send(
        &mut self,
        mut n_max: u64,
        route: DeadLetterRoute<'_>,
        messages: &mut Messages,
        fx: &mut Effects,
    ) -> Vec<SeqRange> {
        let mut sent = Vec::new();
        while n_max > 0
            && !deaths::is_whole_step(&fx.dead_letters)
            && let Some((priority, range)) = self.unsent.front_mut()
        {
            let Some(level) = messages.level_mut(*priority) else {
                unreachable!("a closed queue keeps its levels");
            };
            if let Some(slot) = level.slot(range.start)
                && slot.is_paged_out()
            {
                if !slot.chunk_ref.as_ref().is_some_and(|chunk| chunk.is_damaged) {
                    level.request_chunks(range.start, 1, &mut fx.loads);
                    break;
                }
                range.start = range.end.min(slot.positions().end);
            } else if let Some(run) = route.send_leading(level, range, n_max, fx) {
                n_max -= u64::from(run.n);
                sent.push(run);
            }
            if range.is_empty() {
                self.unsent.pop_front();
            }
        }
        sent
    }
}
