//! Splits mass dead-lettering by a length limit or expiry into steps.
//!
//! The dead letters of one call enter their targets in one group commit, which all other publishers
//! wait for. A call therefore stops after a step, and the queue's deadline resumes the work. Parked
//! dead letters need no steps, because they have their own in-flight limits.

use crate::dead_letter::DeadLetter;
use crate::limits::{DEAD_LETTER_STEP_BYTES, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTER_STEP_RUNS};
use crate::queue::storage::level::Level;

/// Whether a call has emitted a whole step of dead letters.
pub(in crate::queue) fn is_full(dead_letters: &[DeadLetter]) -> bool {
    let bytes = |run: &DeadLetter| run.block.body_bytes(run.first..run.first + run.n);
    dead_letters.len() >= DEAD_LETTER_STEP_RUNS
        || n_letters(dead_letters) >= DEAD_LETTER_STEP_MESSAGES
        || dead_letters.iter().map(bytes).sum::<u64>() >= DEAD_LETTER_STEP_BYTES
}

pub(in crate::queue) fn n_letters(runs: &[DeadLetter]) -> u64 {
    runs.iter().map(|run| u64::from(run.n)).sum()
}

/// Whether the head of a level is being loaded, for which a step may wait.
pub(in crate::queue) fn is_head_loading(level: &Level) -> bool {
    let slot = level.ready_head().and_then(|head| level.slot(head.start));
    slot.and_then(|slot| slot.chunk_ref.as_ref()).is_some_and(|chunk| chunk.loading)
}
