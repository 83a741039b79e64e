//! Routes dead letters and delayed messages to their target queues, at the end of a turn.
//!
//! A message that is parked in its source queue is published with a confirm, and the source queue
//! removes or retries it according to the outcome.

use std::sync::Arc;

use leveret_engine::drops::DropCause;
use leveret_engine::exchange::delay::DueMessage;
use leveret_engine::settings::DeadLetterStrategy;
use leveret_engine::{Block, DeadLetter, PublishBatch, QueueId, QueueMeta};
use smallvec::SmallVec;

use super::{InternalMessage, Router, Targets};
use crate::executor::QueueExecutor;
use crate::proxy::OriginProxy;
use crate::state::{Letter, LetterOutcome, NodeState, RetryPolicy, Turn};

/// Routes dead letters and delayed messages, and reports the outcome to their source queue.
pub(crate) struct DeadLetterRouter {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    origin: Arc<OriginProxy>,
    router: Arc<Router>,
}

impl DeadLetterRouter {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        origin: &Arc<OriginProxy>,
        router: &Arc<Router>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            origin: Arc::clone(origin),
            router: Arc::clone(router),
        })
    }

    pub(crate) fn dead_letter(&self, dead: &DeadLetter, turn: &mut Turn<'_>) {
        let held_at = |n: u64| {
            let (queue, position) = (dead.source, dead.held_at?.plus(n));
            Some(Letter { queue, position, retry_policy: self.retry_policy(queue) })
        };
        for (letter, n) in dead.republish(turn.now).zip(0..) {
            let mut block = Block::new();
            letter.push_to(&mut block);
            let keys = letter.routing_keys();
            let message =
                InternalMessage { exchange: letter.exchange(), keys: &keys, block: &block };
            let wanted = |queue: &QueueMeta| !letter.is_cycle(&queue.name);
            match held_at(n) {
                None => {
                    if let Some(cause) = self.router.send(&dead.vhost, &message, wanted, turn) {
                        turn.record_drop(&dead.vhost, &dead.queue, cause, 1);
                    }
                }
                Some(held) => self.send_tracked(&dead.vhost, &message, wanted, held, turn),
            }
        }
    }

    /// Returns the retry policy for the parked dead letters of a queue.
    fn retry_policy(&self, queue: QueueId) -> RetryPolicy {
        match self.state.queue_meta(queue).map(|meta| meta.settings.dead_letter_strategy) {
            Some(DeadLetterStrategy::AtMostOnce) => RetryPolicy::Once,
            _ => RetryPolicy::UntilAccepted,
        }
    }

    /// Routes a delayed message that is due. It is dropped if it is unroutable.
    pub(crate) fn release_delayed(&self, due: &DueMessage, turn: &mut Turn<'_>) {
        let (block, keys) = (due.released(turn.now), due.routing_keys());
        let message = InternalMessage { exchange: &due.exchange, keys: &keys, block: &block };
        let (queue, position) = (due.source, due.position);
        let letter = Letter { queue, position, retry_policy: RetryPolicy::WhileRejected };
        self.send_tracked(&due.vhost, &message, |_| true, letter, turn);
    }

    /// Publishes a message that stays parked in its source queue until every target has confirmed
    /// it.
    fn send_tracked(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        if !self.state.is_current(turn.now) {
            // This node may be missing a binding. The queue sends the message again later.
            return turn.letter_outcomes.push(LetterOutcome {
                letter,
                is_done: false,
                dropped: None,
            });
        }
        let Targets { cells, if_none, screening } =
            self.router.targets(vhost, message, wanted, turn.now);
        // A duplicate of a pending message waits for the outcome of that message.
        let waits = screening.is_duplicate && screening.ticket.is_some();
        if cells.is_empty() && !waits {
            self.router.tracked_confirm(screening, 0, None, turn);
            let is_done =
                letter.retry_policy != RetryPolicy::UntilAccepted || screening.is_duplicate;
            let cause = match (if_none, letter.retry_policy) {
                (DropCause::DeadLetterUnroutable, RetryPolicy::WhileRejected) => {
                    DropCause::DelayedUnroutable
                }
                (cause, _) => cause,
            };
            return turn.letter_outcomes.push(LetterOutcome {
                letter,
                is_done,
                dropped: is_done.then_some(cause),
            });
        }
        let confirm = self.state.letters().send(letter, screening.n_answers(cells.len()));
        let confirm = self.router.tracked_confirm(screening, cells.len(), Some(confirm), turn);
        for cell in cells {
            let confirms = SmallVec::from_iter(confirm);
            let incoming = PublishBatch { block: message.block.clone(), confirms };
            self.origin.publish(&cell, None, incoming, turn);
        }
    }

    pub(crate) fn complete_letter(&self, outcome: LetterOutcome, turn: &mut Turn<'_>) {
        let LetterOutcome { letter, is_done, dropped } = outcome;
        let Some(cell) = self.state.queues().get(letter.queue) else { return };
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
            // After a failover, the next leader resends the letter and reports any drop.
            if let Some(cause) = dropped.filter(|_| queue.is_leader()) {
                queue.report_drop(cause, 1, fx);
            }
            queue.confirm_dead_letter(letter.position, is_done, now, fx);
        });
    }
}
