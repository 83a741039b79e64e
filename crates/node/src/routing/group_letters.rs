//! Routes the dead letters of a stream's groups, each until all its targets have confirmed it.

use leveret_engine::queue::{GroupLetter, GroupLetterAnswer};
use leveret_engine::view::traffic::{Source, SourceKind};
use leveret_engine::{Block, QueueMeta, Seq};
use leveret_frontend::Screening;

use super::{DeadLetterRouter, InternalMessage, Router};
use crate::executor::QueueExecutor;
use crate::state::{Letter, LetterOutcome, LetterRoom, NodeState, RetryPolicy, Turn};

/// Routes the dead letters of groups, and reports the outcome to their stream.
pub(crate) struct GroupLetterRouter<'a> {
    pub(super) state: &'a NodeState,
    pub(super) executor: &'a QueueExecutor,
    pub(super) router: &'a Router,
    pub(super) letters: &'a DeadLetterRouter,
}

impl GroupLetterRouter<'_> {
    pub(crate) fn send(&self, letter: &GroupLetter, turn: &mut Turn<'_>) {
        let GroupLetter { ticket, dead, taken_by } = letter;
        let now = turn.now;
        let mut letter = Letter::new(dead.source, Seq(*ticket), RetryPolicy::UntilAccepted);
        letter.is_of_group = true;
        let body_bytes = dead.block.record(dead.first).body().len();
        // A node that is not current may be missing a binding.
        if !self.state.is_current(now)
            || self.state.letter_throttle().is_on()
            || !LetterRoom(self.state).admits(&dead.vhost, &dead.target.exchange, body_bytes)
        {
            return self.answer(letter, GroupLetterAnswer::Postponed, turn);
        }
        let Some(copy) = dead.republish_in(self.state.peers().queue_format(), now).next() else {
            unreachable!("a group's letter has one message");
        };
        let mut block = Block::new();
        copy.push_to(&mut block);
        let keys = copy.routing_keys();
        let source = Source::internal(SourceKind::DeadLetter, &dead.queue);
        let message = InternalMessage::new(copy.exchange(), &keys, &block, source);
        let wanted = |to: &QueueMeta| !taken_by.contains(&to.id) && !copy.is_cycle(&to.name);
        let is_resent = !taken_by.is_empty();
        let screening = Screening { is_preview: is_resent, ..Screening::default() };
        let targets = self.router.targets(&dead.vhost, &message, wanted, screening, now);
        if !is_resent && (targets.screening.ticket.is_some() || targets.cells.is_empty()) {
            return self.letters.send_to_all(targets, &message, letter, turn);
        }
        self.answer(letter, GroupLetterAnswer::Routed(targets.cells.len()), turn);
        self.letters.send_to_each(targets, &message, letter, turn);
    }

    pub(super) fn complete(&self, outcome: LetterOutcome, turn: &mut Turn<'_>) {
        let answer = match outcome.letter.target {
            _ if !outcome.is_done => GroupLetterAnswer::Refused,
            Some(target) => GroupLetterAnswer::AcceptedBy(target),
            None => GroupLetterAnswer::Accepted,
        };
        self.answer(outcome.letter, answer, turn);
    }

    /// Tells the stream, unless it has been deleted.
    fn answer(&self, letter: Letter, answer: GroupLetterAnswer, turn: &mut Turn<'_>) {
        let now = turn.now;
        if let Some(cell) = self.state.queues().get(letter.queue) {
            self.executor.with_queue(&cell, turn, |stream, fx| {
                stream.answer_group_letter(letter.position.0, answer, now, fx);
            });
        }
    }
}
