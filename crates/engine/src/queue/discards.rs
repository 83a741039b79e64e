//! [`Discards`]: the counters of the messages that a queue has discarded, and the dropped messages
//! that the node has yet to take. They share one allocation with its [`TroubleHistory`], and a
//! queue that has neither discarded nor requeued a message has none.

use crate::block::Block;
use crate::drops::{DropCause, DropDetail, DroppedRuns};
use crate::ids::SeqRange;
use crate::queue::ranges::positions;
use crate::queue::stats::Discarded;
use crate::queue::storage::messages::Messages;
use crate::queue::troubles::TroubleHistory;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Discards(Option<Box<State>>);

#[derive(Debug, Default)]
struct State {
    counts: Discarded,
    runs: DroppedRuns,
    troubles: TroubleHistory,
}

impl Discards {
    pub(super) fn counts(&self) -> Discarded {
        self.0.as_ref().map(|state| state.counts).unwrap_or_default()
    }

    pub(super) fn counts_mut(&mut self) -> &mut Discarded {
        &mut self.0.get_or_insert_default().counts
    }

    pub(super) fn troubles(&self) -> Option<&TroubleHistory> {
        self.0.as_ref().map(|state| &state.troubles)
    }

    pub(super) fn troubles_mut(&mut self) -> &mut TroubleHistory {
        &mut self.0.get_or_insert_default().troubles
    }

    /// Collects those of the messages in `ranges` that are in memory, before they leave.
    pub(super) fn share(
        &mut self,
        detail: DropDetail,
        cause: DropCause,
        messages: &Messages,
        ranges: &[SeqRange],
    ) {
        let runs = &mut self.0.get_or_insert_default().runs;
        let pieces = ranges.iter().flat_map(|range| {
            let level = messages.level(range.first.level());
            level.into_iter().flat_map(|level| level.pieces(positions(*range)))
        });
        for piece in pieces {
            if runs.room(detail) == 0 {
                return;
            }
            runs.share(detail, cause, piece.block, piece.records());
        }
    }

    /// Collects those `records` of a publish that `is_dropped` selects.
    pub(super) fn copy(
        &mut self,
        detail: DropDetail,
        cause: DropCause,
        (block, records): (&Block, Range<u32>),
        is_dropped: impl Fn(u32) -> bool,
    ) {
        let runs = &mut self.0.get_or_insert_default().runs;
        let room = runs.room(detail) as usize;
        for at in records.filter(|at| is_dropped(*at)).take(room) {
            runs.copy(detail, cause, |copy| copy.append_from(block, at..at + 1));
        }
    }

    #[inline]
    pub(super) fn take_runs(&mut self) -> Option<DroppedRuns> {
        let state = self.0.as_mut().filter(|state| !state.runs.is_empty())?;
        Some(std::mem::take(&mut state.runs))
    }
}
