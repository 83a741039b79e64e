//! Builds dead letters, and counts deaths for the metrics.

use crate::block::Block;
use crate::dead_letter::{DeadLetter, DeathCount, DeathReason};
use crate::ids::{Seq, SeqRange};
use crate::limits::{DEAD_LETTER_STEP_BYTES, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTER_STEP_RUNS};
use crate::queue::effects::Effects;
use crate::queue::identity::Identity;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::DropReason;
use crate::settings::{DeadLetterStrategy, DeadLetterTarget, QueueKind, QueueSettings};
use std::ops::Range;
use std::sync::Arc;

/// Reports dead messages for the metrics.
pub(super) fn count(settings: &QueueSettings, n: u64, reason: DropReason, fx: &mut Effects) {
    let Some(reason) = reason.death() else { return };
    let strategy = settings.dead_letter.as_ref().map(|_| settings.dead_letter_strategy);
    fx.deaths.push(DeathCount { kind: settings.kind(), reason: Some(reason), strategy, n });
}

/// Like [`count`], for messages that are not dead-lettered.
pub(super) fn count_dropped(
    settings: &QueueSettings,
    n: u64,
    reason: DropReason,
    fx: &mut Effects,
) {
    if let reason @ Some(_) = reason.death() {
        fx.deaths.push(DeathCount { kind: settings.kind(), reason, strategy: None, n });
    }
}

/// Reports, for the metrics, an at-least-once dead letter that all targets have confirmed.
pub(super) fn count_confirmed(settings: &QueueSettings, reason: DropReason, fx: &mut Effects) {
    let strategy = settings.dead_letter_strategy;
    if reason.death().is_some() && strategy == DeadLetterStrategy::AtLeastOnce {
        let kind = settings.kind();
        let strategy = Some(strategy);
        fx.deaths.push(DeathCount { kind, reason: None, strategy, n: 1 });
    }
}

/// Returns the count of a group's dead messages, or without a reason of its confirmed letters.
pub(super) fn of_group(reason: Option<DeathReason>, has_exchange: bool, n: u64) -> DeathCount {
    let strategy = has_exchange.then_some(DeadLetterStrategy::AtLeastOnce);
    DeathCount { kind: QueueKind::Stream, reason, strategy, n }
}

/// The source and the destination of a queue's dead letters.
#[derive(Clone, Copy)]
pub(super) struct DeadLetterRoute<'a> {
    source: &'a Identity,
    target: &'a DeadLetterTarget,
}

impl<'a> DeadLetterRoute<'a> {
    pub(super) fn new(source: &'a Identity, target: &'a DeadLetterTarget) -> Self {
        Self { source, target }
    }

    /// Returns `None` if the queue has no dead-letter exchange.
    pub(super) fn of(source: &'a Identity, settings: &'a QueueSettings) -> Option<Self> {
        Some(Self { source, target: settings.dead_letter.as_ref()? })
    }

    /// Emits dead letters for messages that are about to leave.
    pub(super) fn send(
        self,
        level: &Level,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        let Some(death) = reason.death() else { return };
        let mut start = range.start;
        while start < range.end {
            let marks = level.marks.as_ref();
            let (end, failures) =
                marks.map_or((range.end, 0), |marks| marks.failures(start..range.end));
            let (end, annotated) =
                marks.map_or((end, None), |marks| marks.annotations.leading_run(start..end));
            let (end, headers) =
                marks.map_or((end, None), |marks| marks.annotations.leading_headers(start..end));
            let letters = level
                .pieces(start..end)
                .map(|piece| self.letter(piece.block.clone(), piece.records(), death, failures));
            fx.dead_letters
                .extend(letters.map(|letter| letter.with_headers(headers).with_reason(annotated)));
            start = end;
        }
    }

    /// Builds the dead letter of a record that the full queue has refused.
    pub(super) fn refused(self, block: &Block, record: u32) -> DeadLetter {
        let mut single = Block::new();
        single.append_from(block, record..record + 1);
        self.letter(Arc::new(single), 0..1, DeathReason::MaxLength, 0)
    }

    /// Builds a dead letter from the leading parked messages of a range that share a reason, a
    /// failure count and a block. Returns `None` if the first message is no longer there.
    pub(super) fn parked(self, level: &Level, range: Range<u64>) -> Option<DeadLetter> {
        let marks = level.marks.as_ref()?;
        let reason = marks.death(range.start)?;
        let (end, failures) = marks.failures(range.clone());
        let (end, annotated) = marks.annotations.leading_run(range.start..end);
        let (end, headers) = marks.annotations.leading_headers(range.start..end);
        let alike = (range.start..end).take_while(|at| marks.death(*at) == Some(reason));
        let piece = level.piece(range.start..range.start + alike.count() as u64)?;
        let letter = self.letter(piece.block.clone(), piece.records(), reason.death()?, failures);
        let held_at = Some(Seq::new(level.priority, piece.start));
        Some(DeadLetter { held_at, ..letter }.with_headers(headers).with_reason(annotated))
    }

    /// Emits one dead letter for up to `n_max` leading parked messages, takes them off `range` and
    /// returns their positions. Skips the first message instead if it is removed or paged out.
    pub(super) fn send_leading(
        self,
        level: &Level,
        range: &mut Range<u64>,
        n_max: u64,
        fx: &mut Effects,
    ) -> Option<SeqRange> {
        let Some(letter) = self.parked(level, range.start..range.end.min(range.start + n_max))
        else {
            range.start += 1;
            return None;
        };
        let sent = SeqRange { first: Seq::new(level.priority, range.start), n: letter.n };
        range.start += u64::from(letter.n);
        fx.dead_letters.push(letter);
        Some(sent)
    }

    pub(super) fn letter(
        self,
        block: Arc<Block>,
        records: Range<u32>,
        reason: DeathReason,
        failures: u16,
    ) -> DeadLetter {
        DeadLetter {
            block,
            first: records.start,
            n: records.end - records.start,
            reason,
            failures,
            vhost: self.source.vhost.clone(),
            source: self.source.id,
            queue: self.source.name.clone(),
            target: self.target.clone(),
            held_at: None,
        }
    }
}

/// Whether a call has emitted a whole step of dead letters.
///
/// The dead letters of one call enter their targets in one group commit, which all other publishers
/// wait for. A call therefore stops after a step, and the queue's deadline resumes the work. Parked
/// dead letters need no steps, because they have their own in-flight limits.
pub(super) fn is_whole_step(dead_letters: &[DeadLetter]) -> bool {
    let bytes = |run: &DeadLetter| run.block.body_bytes(run.first..run.first + run.n);
    dead_letters.len() >= DEAD_LETTER_STEP_RUNS
        || n_letters(dead_letters) >= DEAD_LETTER_STEP_MESSAGES
        || dead_letters.iter().map(bytes).sum::<u64>() >= DEAD_LETTER_STEP_BYTES
}

pub(super) fn n_letters(runs: &[DeadLetter]) -> u64 {
    runs.iter().map(|run| u64::from(run.n)).sum()
}
