//! Routes dead letters and delayed messages to their target queues, at the end of a turn.
//!
//! A message that is parked in its source queue is published with a confirm, and the source queue
//! removes or retries it according to the outcome. It does so for each target separately, unless
//! the message passes a deduplication exchange, which needs one outcome for all targets.

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::rare::Rare;
use leveret_engine::dead_letter::forward::Forwarded;
use leveret_engine::drops::DropCause;
use leveret_engine::exchange::delay::DueMessage;
use leveret_engine::queue::features::parked::{LetterAnswer, LetterTarget};
use leveret_engine::settings::{DeadLetterStrategy, DeadLetterTarget};
use leveret_engine::view::traffic::{Source, SourceKind};
use leveret_engine::{
    Block, DeadLetter, DeathReason, QueueId, QueueMeta, Resource, Seq, Timestamp,
};
use leveret_frontend::Screening;
use smallvec::SmallVec;
use tracing::warn;

use super::grants::{LetterGrants, size_of_copy};
use super::group_letters::GroupLetterRouter;
use super::{InternalMessage, Router, Targets};
use crate::executor::QueueExecutor;
use crate::proxy::OriginProxy;
use crate::state::{Letter, LetterOutcome, LetterRoom, NodeState, QueueCell, RetryPolicy, Turn};

/// The pause of a queue whose letters find no [`LetterRoom`], in milliseconds.
const ROOM_PAUSE_MS: u64 = 20;

/// Routes dead letters and delayed messages, and reports the outcome to their source queue.
pub(crate) struct DeadLetterRouter {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    origin: Arc<OriginProxy>,
    router: Arc<Router>,
    grants: LetterGrants,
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
            grants: LetterGrants::new(state, executor),
        })
    }

    pub(crate) fn grants(&self) -> &LetterGrants {
        &self.grants
    }

    pub(crate) fn of_groups(&self) -> GroupLetterRouter<'_> {
        GroupLetterRouter {
            state: &self.state,
            executor: &self.executor,
            router: &self.router,
            letters: self,
        }
    }

    pub(crate) fn dead_letter(&self, dead: &DeadLetter, turn: &mut Turn<'_>) {
        // A scheduled message that expires before its release must do so in its subscriptions.
        let topic = Resource::Queue(&dead.queue).owning_exchange();
        if let (Some(first), Some(topic)) = (dead.held_at, topic) {
            return self.release_scheduled(dead, first, topic, turn);
        }
        if dead.reason == DeathReason::Rejected
            && let Some(first) = dead.held_at
            && let Some(source) = self.state.queue_meta(dead.source)
            && let Some(target) = source.forward_target()
        {
            return self.forward(dead, first, &target, turn);
        }
        self.republish(dead, turn);
    }

    /// Routes the due messages of a topic's schedule queue, from the position `first`. No other
    /// backing queue has dead letters.
    fn release_scheduled(&self, due: &DeadLetter, first: Seq, topic: &str, turn: &mut Turn<'_>) {
        let source = Source::internal(SourceKind::Delayed, topic);
        for (block, n) in due.unscheduled().zip(0..) {
            let letter = Letter::new(due.source, first.plus(n), RetryPolicy::WhileRejected);
            let keys = block.record(0).routing_keys();
            let message = InternalMessage::new(topic, &keys, &block, source);
            self.send_tracked(&due.vhost, &message, |_| true, letter, turn);
        }
    }

    /// Passes on the parked messages of a forwarding queue, from the position `first`.
    fn forward(&self, dead: &DeadLetter, first: Seq, to: &DeadLetterTarget, turn: &mut Turn<'_>) {
        let source = Source::internal(SourceKind::DeadLetter, &dead.queue);
        for (forwarded, n) in dead.forward(to, self.state.peers().queue_format()).zip(0..) {
            let block = match forwarded {
                Forwarded::Onward(block) => block,
                Forwarded::Exhausted(dead) => {
                    self.republish(&dead, turn);
                    continue;
                }
            };
            // A topic accepts a message that no subscription wants. Any other target is waited for.
            let is_topic = (self.state.topology().read().exchange(&dead.vhost, &to.exchange))
                .is_some_and(|exchange| exchange.has_rules());
            let retry_policy =
                if is_topic { RetryPolicy::WhileRejected } else { RetryPolicy::UntilAccepted };
            let letter = Letter::new(dead.source, first.plus(n), retry_policy);
            let keys = &[block.record(0).routing_key()];
            let message = InternalMessage::new(&to.exchange, keys, &block, source);
            self.send_tracked(&dead.vhost, &message, |_| true, letter, turn);
        }
    }

    fn republish(&self, dead: &DeadLetter, turn: &mut Turn<'_>) {
        let held_at = |n: u64| {
            Some(Letter::new(dead.source, dead.held_at?.plus(n), self.retry_policy(dead.source)))
        };
        let source = Source::internal(SourceKind::DeadLetter, &dead.queue);
        let format = self.state.peers().queue_format();
        for (letter, n) in dead.republish_in(format, turn.now).zip(0..) {
            let mut block = Block::new();
            letter.push_to(&mut block);
            let keys = letter.routing_keys();
            let message = InternalMessage::new(letter.exchange(), &keys, &block, source);
            let wanted = |queue: &QueueMeta| !letter.is_cycle(&queue.name);
            match held_at(n) {
                None => {
                    if let Some(cause) = self.router.send(&dead.vhost, &message, wanted, turn) {
                        turn.record_drop(&dead.vhost, &dead.queue, cause, 1);
                        let at = dead.first + n as u32;
                        let runs = turn.drop_samples().of_queue(&dead.vhost, &dead.queue);
                        runs.share(self.executor.drop_detail(), cause, &dead.block, at..at + 1);
                    }
                }
                Some(held) => self.send_tracked(&dead.vhost, &message, wanted, held, turn),
            }
        }
    }

    /// Returns the retry policy for the parked dead letters of a queue.
    fn retry_policy(&self, queue: QueueId) -> RetryPolicy {
        let of_deleted = || {
            let source = self.state.queues().closing(queue)?;
            Some(source.queue.lock().settings().dead_letter_strategy)
        };
        let strategy = self.state.queue_meta(queue).map(|meta| meta.settings.dead_letter_strategy);
        match strategy.or_else(of_deleted) {
            Some(DeadLetterStrategy::AtMostOnce) => RetryPolicy::Once,
            _ => RetryPolicy::UntilAccepted,
        }
    }

    /// Routes a delayed message that is due. It is dropped if it is unroutable.
    pub(crate) fn release_delayed(&self, due: &DueMessage, turn: &mut Turn<'_>) {
        let block = due.released(turn.now);
        let keys = due.routing_keys();
        let source = Source::internal(SourceKind::Delayed, &due.exchange);
        let message = InternalMessage::new(&due.exchange, &keys, &block, source);
        let letter = Letter::new(due.source, due.position, RetryPolicy::WhileRejected);
        if Regression::DelayedMessageRepeats.is_planted() {
            self.router.send(&due.vhost, &message, |_| true, turn);
        }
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
        let position = letter.position;
        let now = turn.now;
        let Some(source) = self.state.queues().get(letter.queue) else {
            return self.send_last(vhost, message, wanted, letter, turn);
        };
        // A grant does not know to how many targets its letters go.
        let throttle = Some(self.state.letter_throttle()).filter(|it| it.is_on());
        let lacks_room = throttle.is_some_and(|it| it.ledger().room() == 0);
        if lacks_room || !self.state.is_current(now) {
            Rare::LetterPostponed.reached();
            // Or this node may be missing a binding. The queue sends the message again later.
            return self.executor.with_queue(&source, turn, |queue, _| {
                queue.log_mut().postpone_letter(position, now)
            });
        }
        let letter = Letter { epoch: self.state.peers().own_epoch(source.id), ..letter };
        let body_bytes = message.block.record(0).body().len();
        let has_room = LetterRoom(&self.state).admits(vhost, message.exchange, body_bytes);
        let mut queue = source.queue.lock();
        if !has_room || queue.log().has_postponed_letter() {
            drop(queue);
            return self.executor.with_queue(&source, turn, |queue, _| {
                queue.log_mut().postpone_letter_for(position, ROOM_PAUSE_MS, now);
            });
        }
        let has_id = self.state.peers().identifies_move(message.block.is_persistent(0))
            && !Regression::MovesHaveNoIds.is_planted();
        let is_resent = queue.log().is_letter_resent(position);
        let id =
            if has_id { queue.log_mut().letter_id(position, letter.epoch.0, now) } else { None };
        drop(queue);
        if has_id && id.is_none() {
            // The queue has stepped down, and its next leader sends the letter.
            return self.executor.with_queue(&source, turn, |queue, fx| {
                queue.end_letter_routing(position, now, fx)
            });
        }
        let message = &InternalMessage { id, ..*message };
        let screening = Screening { is_preview: is_resent, ..Screening::default() };
        let targets = self.router.targets(vhost, message, wanted, screening, now);
        if targets.is_closed && letter.retry_policy != RetryPolicy::Once {
            return self.executor.with_queue(&source, turn, |queue, _| {
                queue.log_mut().postpone_letter(position, now)
            });
        }
        let has_no_target = targets.cells.is_empty() && !targets.screening.is_duplicate;
        if has_no_target && letter.retry_policy == RetryPolicy::UntilAccepted {
            report_held(&source, message.exchange, targets.if_none, now);
        }
        if let Some(throttle) = throttle {
            let bytes = size_of_copy(message.block.record(0));
            let mut ledger = throttle.ledger();
            targets.cells.iter().for_each(|cell| ledger.note_sent(source.id, cell.id, bytes));
        }
        let is_per_target =
            is_resent || (targets.screening.ticket.is_none() && !targets.cells.is_empty());
        let n_answers = if is_per_target { targets.cells.len() } else { 1 };
        if targets.n_publishes() > n_answers {
            source.queue.lock().log_mut().keep_letter_id(position);
        }
        if is_per_target {
            self.send_to_admitted(&source, targets, message, letter, turn);
        } else if targets.cells.iter().any(|cell| self.is_held_for(cell)) {
            self.router.tracked_confirm(targets.screening, 0, None, turn);
            turn.letter_outcomes.push(LetterOutcome { letter, is_done: false, dropped: None });
        } else {
            self.send_to_all(targets, message, letter, turn);
        }
        self.executor
            .with_queue(&source, turn, |queue, fx| queue.end_letter_routing(position, now, fx));
    }

    fn is_held_for(&self, target: &QueueCell) -> bool {
        let backlog = || self.origin.publishes().own_backlog(target.id);
        LetterRoom(&self.state).holds_back(target.id, backlog)
    }

    /// Publishes a parked letter of a deleted queue to the targets that lack it. It needs an id,
    /// because an earlier leader may have sent it. The queue has counted it as sent, so its outcome
    /// only decides whether it is recorded as dropped.
    fn send_last(
        &self,
        vhost: &str,
        message: &InternalMessage<'_>,
        wanted: impl Fn(&QueueMeta) -> bool,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        let mut id = None;
        let mut lacking = SmallVec::new();
        if let Some(source) = self.state.queues().closing(letter.queue) {
            let mut queue = source.queue.lock();
            lacking = queue.log_mut().take_last_targets(letter.position);
            if self.state.peers().identifies_move(message.block.is_persistent(0)) {
                id = queue.log().last_letter_id(letter.position, turn.now);
            }
        }
        let message = &InternalMessage { id, ..*message };
        let is_resent = !lacking.is_empty();
        let screening = Screening { is_preview: is_resent, ..Screening::default() };
        let wanted = |to: &QueueMeta| if is_resent { lacking.contains(&to.id) } else { wanted(to) };
        let mut targets = self.router.targets(vhost, message, wanted, screening, turn.now);
        if is_resent && targets.if_none == DropCause::DeadLetterCycle {
            // The route leads to other queues than those that lack the letter, which have left it.
            targets.if_none = DropCause::DeadLetterUnroutable;
        }
        if targets.cells.is_empty() || (!is_resent && targets.screening.ticket.is_some()) {
            return self.send_to_all(targets, message, letter, turn);
        }
        self.send_to_each(targets, message, letter, turn);
    }

    /// Publishes a letter to the targets that its source queue admits.
    fn send_to_admitted(
        &self,
        source: &QueueCell,
        mut routed: Targets,
        message: &InternalMessage<'_>,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        let target = |cell: &Arc<QueueCell>| LetterTarget {
            queue: cell.id,
            is_proxied: self.origin.publishes().uses_proxy(cell, None),
        };
        let targets: SmallVec<[_; 2]> = routed.cells.iter().map(target).collect();
        let admitted = source.queue.lock().log_mut().admit_letter(letter.position, &targets);
        let n_outcomes = turn.letter_outcomes.len();
        // The admitted queues are in the order of `cells`.
        let mut admitted = admitted.into_iter().peekable();
        routed.cells.retain(|cell| admitted.next_if_eq(&cell.id).is_some());
        routed.cells.retain(|cell| {
            let is_dropped = Regression::FullTargetDropsLetters.is_planted()
                && self.router.is_backlog_full(cell);
            let is_held = self.is_held_for(cell);
            if is_dropped || is_held {
                let letter = Letter { target: Some(cell.id), ..letter };
                let is_done = is_dropped && letter.retry_policy == RetryPolicy::Once;
                turn.letter_outcomes.push(LetterOutcome { letter, is_done, dropped: None });
            }
            !is_dropped && !is_held
        });
        self.send_to_each(routed, message, letter, turn);
        // Report refusals now, or the next letter could overtake this one.
        let from = n_outcomes.min(turn.letter_outcomes.len());
        let is_refusal = |it: &mut LetterOutcome| !it.is_done && it.letter.target.is_some();
        let refusals: Vec<_> = turn.letter_outcomes.extract_if(from.., is_refusal).collect();
        refusals.into_iter().for_each(|outcome| self.complete_letter(outcome, turn));
    }

    /// Publishes a letter with an outcome for each of its targets.
    pub(super) fn send_to_each(
        &self,
        targets: Targets,
        message: &InternalMessage<'_>,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        let confirm_for = |target, n_publishes| {
            Some(self.state.letters().send(Letter { target: Some(target), ..letter }, n_publishes))
        };
        let attempt = letter.retry_policy.attempt();
        self.router.copier.publish_to(targets, message, attempt, confirm_for, turn);
    }

    /// Publishes a letter with one outcome for all its targets, of which there may be none.
    pub(super) fn send_to_all(
        &self,
        targets: Targets,
        message: &InternalMessage<'_>,
        letter: Letter,
        turn: &mut Turn<'_>,
    ) {
        let Targets { if_none, screening, .. } = targets;
        // A duplicate of a pending message waits for the outcome of that message.
        let waits = screening.is_duplicate && screening.ticket.is_some();
        if targets.cells.is_empty() && !waits {
            self.router.tracked_confirm(screening, 0, None, turn);
            let is_done =
                letter.retry_policy != RetryPolicy::UntilAccepted || screening.is_duplicate;
            let cause = match (if_none, letter.retry_policy) {
                (DropCause::DeadLetterUnroutable, RetryPolicy::WhileRejected) => {
                    match message.source.kind {
                        SourceKind::Delayed => DropCause::DelayedUnroutable,
                        _ => DropCause::Unroutable,
                    }
                }
                (cause, _) => cause,
            };
            return turn.letter_outcomes.push(LetterOutcome {
                letter,
                is_done,
                dropped: is_done.then_some(cause),
            });
        }
        let n = targets.n_publishes();
        let attempt = letter.retry_policy.attempt();
        let confirm = self.state.letters().send(letter, screening.n_answers(n));
        let confirm = self.router.tracked_confirm(screening, n, Some(confirm), turn);
        self.router.copier.publish_to(targets, message, attempt, |_, _| confirm, turn);
    }

    /// Returns whether a letter's queue has outlived the epoch in which the letter was sent. A
    /// paused queue is between two epochs.
    fn has_epoch_ended(&self, letter: Letter) -> bool {
        let peers = self.state.peers();
        if peers.leads(letter.queue) {
            letter.epoch < peers.own_epoch(letter.queue)
        } else {
            self.state.queues().get(letter.queue).is_some()
        }
    }

    pub(crate) fn complete_letter(&self, outcome: LetterOutcome, turn: &mut Turn<'_>) {
        if outcome.letter.is_of_group {
            return self.of_groups().complete(outcome, turn);
        }
        let LetterOutcome { letter, mut is_done, mut dropped } = outcome;
        // A target refuses the letters of an earlier epoch, which this node may have led too.
        if dropped == Some(DropCause::DeadLetterRefused) && self.has_epoch_ended(letter) {
            is_done = false;
            dropped = None;
        }
        // A letter that its target has refused and dead-lettered lives on.
        let is_passed_on = || {
            let target = letter.target.and_then(|id| self.state.queue_meta(id));
            target.is_some_and(|meta| meta.settings.dead_letters_refused())
        };
        let dropped = dropped.filter(|it| *it != DropCause::DeadLetterRefused || !is_passed_on());
        let Some(cell) = self.state.queues().get(letter.queue) else {
            if let Some(source) = self.state.letters().deleted_source(letter.queue)
                && let Some(cause) = if is_done { dropped } else { Some(source.cause) }
            {
                turn.record_drop(&source.vhost, &source.name, cause, 1);
            }
            return;
        };
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
            if let Some(target) = letter.target {
                let answer = match dropped {
                    Some(cause) => LetterAnswer::Dropped(cause),
                    None if is_done => LetterAnswer::Accepted,
                    None => LetterAnswer::Refused,
                };
                return queue.answer_letter(letter.position, target, answer, now, fx);
            }
            // After a failover, the next leader resends the letter and reports any drop.
            if queue.is_leader()
                && let Some(cause) = dropped
            {
                queue.log_mut().report_dropped_letter(letter.position, cause, fx);
            }
            queue.confirm_dead_letter(letter.position, is_done, now, fx);
        });
    }
}

/// Notes that a letter stays in its queue because it has no target, and logs the first of a series.
fn report_held(source: &QueueCell, exchange: &str, cause: DropCause, now: Timestamp) {
    let mut queue = source.queue.lock();
    if !queue.log_mut().note_held_letter(cause, now) {
        return;
    }
    let vhost = Arc::clone(queue.vhost());
    let name = Arc::clone(queue.name());
    drop(queue);
    let why = match cause {
        DropCause::DeadLetterCycle => "their route is a cycle",
        _ => "they have no route",
    };
    warn!(
        vhost = &*vhost,
        queue = &*name,
        exchange,
        "dead letters or forwards stay in their queue: {why}"
    );
}
