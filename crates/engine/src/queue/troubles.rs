//! The record of what has gone wrong in a queue: lost or held dead letters, and messages that are
//! requeued again and again. Most queues have none.

use crate::drops::DropCause;
use crate::ids::{Seq, SeqRange};
use crate::queue::storage::messages::Messages;
use crate::time::Timestamp;
use crate::view::holders::{LostLetters, RequeueLoop, Requeuer};
use leveret_model::queue::ConsumerSpec;
use std::sync::Arc;

/// The number of requeued messages that are watched at a time. A message keeps its place while it
/// keeps coming back, so a few find a loop of any size.
const WATCHED_MAX: usize = 4;

/// The time after which a message that was not requeued again is no longer watched.
const WATCH_MS: u64 = 60_000;

/// The number of requeues from which a message is in a loop.
const LOOP_REQUEUES_MIN: u64 = 5;

/// The time without a failed retry after which dead letters no longer count as held.
const HELD_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct TroubleHistory {
    watched: Vec<RequeueLoop>,
    lost_letters: Option<LostLetters>,
    /// The cause and the time of the last attempt that found no target for a dead letter.
    held_letters: Option<(DropCause, Timestamp)>,
}

impl TroubleHistory {
    /// Counts a requeue of the watched messages in `range`, or else starts to watch its first.
    pub(super) fn note_requeue(
        &mut self,
        range: SeqRange,
        by: Option<&ConsumerSpec>,
        messages: &Messages,
        now: Timestamp,
    ) {
        self.watched.retain(|it| is_current(it, messages, now));
        let is_watched = self.watched.iter().any(|it| range.contains(it.position));
        if !is_watched && self.watched.len() < WATCHED_MAX {
            let position = range.first;
            self.watched.push(RequeueLoop { position, first_at: now, ..RequeueLoop::default() });
        }
        for watched in self.watched.iter_mut().filter(|it| range.contains(it.position)) {
            (watched.n_requeues, watched.last_at) = (watched.n_requeues + 1, now);
            if watched.by.as_ref().map(|it| it.id) != by.map(|it| it.id) {
                watched.n_consumers += 1;
                watched.by = by.map(|spec| Requeuer {
                    id: spec.id,
                    tag: Arc::clone(&spec.tag),
                    user: Arc::clone(&spec.user),
                });
            }
        }
    }

    /// Returns the message that is requeued most often, if it is in a loop.
    pub(super) fn requeue_loop(&self, messages: &Messages, now: Timestamp) -> Option<RequeueLoop> {
        let current = self.watched.iter().filter(|it| is_current(it, messages, now));
        let worst = current.max_by_key(|it| it.n_requeues)?;
        (worst.n_requeues >= LOOP_REQUEUES_MIN).then(|| worst.clone())
    }

    pub(super) fn note_lost_letters(&mut self, cause: DropCause, n: u64, now: Timestamp) {
        let earlier = self.lost_letters.filter(|it| it.cause == cause).map_or(0, |it| it.n);
        self.lost_letters = Some(LostLetters { cause, n: earlier + n, last_at: now });
    }

    pub(super) fn lost_letters(&self) -> Option<LostLetters> {
        self.lost_letters
    }

    /// Returns whether no dead letters were held before.
    pub(super) fn note_held_letter(&mut self, cause: DropCause, now: Timestamp) -> bool {
        let is_first = self.held_letters(now).is_none();
        self.held_letters = Some((cause, now));
        is_first
    }

    pub(super) fn held_letters(&self, now: Timestamp) -> Option<DropCause> {
        self.held_letters.filter(|(_, at)| now.since(*at) < HELD_MS).map(|(cause, _)| cause)
    }
}

/// Whether a message is still in the queue, and was requeued recently.
fn is_current(watched: &RequeueLoop, messages: &Messages, now: Timestamp) -> bool {
    let is_live = |at: Seq| messages.level(at.level()).is_some_and(|it| it.is_live(at.index()));
    now.since(watched.last_at) < WATCH_MS && is_live(watched.position)
}
