//! Consumers, their deliveries and their settlements. Hot path.

use super::Queue;
use crate::amendment::{AmendError, Amendment};
use crate::annotation::Annotation;
use crate::error::BrokerError;
use crate::ids::{ChannelKey, ConsumerId, Seq};
use crate::queue::Settle;
use crate::queue::delivery::consumers::{ConsumerSpec, HandOver};
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::delivery::failover::Resumed;
use crate::queue::delivery::stream::groups::letters::{GroupLetter, GroupLetterAnswer};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::lookup::{Lookup, LookupError, Progress};
use crate::queue::membership::GroupIncident;
use crate::queue::storage::ops::OpIndex;
use crate::session::SessionNotice;
use crate::time::Timestamp;
use crate::view::holders::REST_UNTIL_SETTLED;

/// Consumers.
impl Queue {
    /// Adds a consumer and assigns messages to it at once. The caller must send `consume-ok` before
    /// the first delivery.
    ///
    /// # Errors
    ///
    /// [`BrokerError::ExclusiveUse`] if the queue has an exclusive consumer, or if this consumer is
    /// exclusive and the queue has other consumers or uses single active consumer. Streams and
    /// quorum queues never return this error. [`BrokerError::Validation`] if it cannot join the
    /// group of a stream.
    // rabbitmq: basic.consume, exclusive
    pub fn consume(
        &mut self,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        match &mut self.delivery {
            Work(work) => work.consume(&mut self.log, spec, now, fx),
            Stream(stream) => {
                stream.resume(&mut self.log, spec, Resumed::default(), now, fx).map(drop)
            }
        }
    }

    /// Cancels a consumer. Unknown consumers are ignored.
    ///
    /// Assigned messages that it has not taken return to their positions, and are marked as
    /// redelivered only if a later message was already handed out. Messages that it has taken stay
    /// with its channel until they are settled.
    // rabbitmq: basic.cancel
    pub fn cancel(
        &mut self,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let was_last = match &mut self.delivery {
            Work(work) => work.cancel(&mut self.log, consumer, hand_over, now, fx),
            Stream(stream) => stream.cancel(&mut self.log, consumer, hand_over, now, fx),
        };
        if was_last {
            self.last_used.advance(now);
        }
    }

    /// Assigns nothing to a consumer for `ms` milliseconds, or ends its rest if `ms` is 0. If all
    /// other consumers rest, it takes their place. A sole or single active consumer never rests.
    /// Any consumer with a prefetch limit is late from such a call until one with an `ms` of 0. A
    /// single active one that stays late for too many calls makes way for the next.
    ///
    /// After a rest of `u64::MAX` milliseconds has begun, even a sole consumer gets nothing until
    /// that call, and a single active one makes way for the next. The member of a stream's
    /// group only makes way, and reads on if there is no other.
    pub fn rest_consumer(
        &mut self,
        consumer: ConsumerId,
        ms: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match &mut self.delivery {
            Work(work) => work.rest_consumer(&mut self.log, consumer, ms, now, fx),
            Stream(stream) => {
                stream.rest_member(&mut self.log, consumer, ms == REST_UNTIL_SETTLED, now, fx);
            }
        }
    }

    /// Makes all assigned but untaken messages ready again, because they must no longer be
    /// delivered.
    pub fn unassign_all(&mut self) {
        match &mut self.delivery {
            Work(work) => work.unassign_all(&mut self.log),
            Stream(stream) => stream.readmit_all(),
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Sets whether each turn of a consumer is a run of messages while the queue has many that are
    /// unacknowledged. A connection keeps one record for each run.
    pub fn assign_in_runs(&mut self, in_runs: bool) {
        if let Some(consumers) = self.delivery.consumers_mut() {
            consumers.assigns_in_runs = in_runs;
        }
    }

    /// Takes the assigned messages back from the consumers that have asked for none since the
    /// previous call, so that paging can evict them. Such a consumer is served again when it asks.
    ///
    /// Returns whether this call or the next may leave more for paging.
    pub fn review_stalled_consumers(&mut self, now: Timestamp, fx: &mut Effects) -> bool {
        let Some(consumers) = self.delivery.consumers_mut() else { return false };
        let stalled = consumers.review_paces();
        if stalled.is_empty() {
            return consumers.any_watched();
        }
        if let Work(work) = &mut self.delivery {
            work.pass_over(&mut self.log, &stalled, now, fx);
        }
        true
    }
}

/// Deliveries.
impl Queue {
    /// Takes a consumer's assigned messages within the budget, including those assigned during the
    /// call. Returns `true` if more remain, in which case the caller must call again.
    pub fn take(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        match &mut self.delivery {
            Work(work) => work.take(&mut self.log, consumer, budget, now, out, fx),
            Stream(stream) => stream.take(&mut self.log, consumer, budget, now, out, fx),
        }
    }

    /// Like [`Self::take`], but interleaves the messages assigned to other consumers on the same
    /// channel.
    pub fn take_in_order(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        match &mut self.delivery {
            Work(work) => work.take_in_order(&mut self.log, consumer, budget, now, out, fx),
            Stream(stream) => stream.take(&mut self.log, consumer, budget, now, out, fx),
        }
    }

    /// Returns the consumer whose messages [`Self::take_in_order`] would take first.
    #[doc(hidden)]
    #[must_use]
    pub fn next_in_order(&self, consumer: ConsumerId) -> ConsumerId {
        match &self.delivery {
            Work(work) => work.next_in_order(consumer),
            Stream(_) => consumer,
        }
    }

    /// Takes everything currently assigned to a consumer that is about to be cancelled. Earlier
    /// messages for other consumers on its channel are taken too.
    // rabbitmq: seen with 4.3: messages published before basic.cancel are delivered before
    // cancel-ok
    pub fn take_remaining(
        &mut self,
        consumer: ConsumerId,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        if let Work(work) = &mut self.delivery {
            work.take_remaining(&mut self.log, consumer, now, out, fx);
        }
    }

    /// Fetches the next message for `basic.get`, bypassing consumers, and returns it with the
    /// number of ready messages left. The message must be settled later. The call counts as use for
    /// `x-expires`.
    ///
    /// `None` means that the queue is empty, unless [`Self::should_retry_get`] is true. A stream
    /// always returns `None`.
    // rabbitmq: basic.get
    pub fn get(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        self.last_used.advance(now);
        match &mut self.delivery {
            Work(work) => work.get(&mut self.log, now, fx),
            Stream(_) => None,
        }
    }

    /// Like [`Self::get`], but acknowledges the message at once.
    pub fn get_no_ack(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        self.last_used.advance(now);
        match &mut self.delivery {
            Work(work) => work.get_no_ack(&mut self.log, now, fx),
            Stream(_) => None,
        }
    }

    /// Whether a `basic.get` that found nothing should be retried, because the next message is
    /// being loaded or is behind expired ones, or delivery is disabled or held.
    #[must_use]
    pub fn should_retry_get(&self) -> bool {
        matches!(&self.delivery, Work(work) if work.get_waits_for_head(&self.log))
            || !self.log.replica.is_serving()
    }

    /// Whether a `basic.get` that found nothing may find a message once the settlements among the
    /// ops up to `upto` are durable, or once the consumers of an earlier leader have resumed.
    #[must_use]
    pub fn may_free_group(&self, upto: OpIndex) -> bool {
        match &self.delivery {
            Work(work) => work.may_free_group(&self.log, upto),
            Stream(_) => false,
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Whether a `basic.get` may wait for the next step, and is to be retried after it.
    #[must_use]
    pub fn delivery_awaits_step(&self) -> bool {
        match &self.delivery {
            Work(work) => work.delivery_awaits_step(),
            Stream(_) => false,
        }
    }

    /// Does one bounded step of a lookup.
    pub fn look_up(&mut self, lookup: &Lookup, now: Timestamp, fx: &mut Effects) -> Progress {
        let step = lookup.check().and_then(|()| {
            if self.log.is_closed() {
                return Err(LookupError::QueueDeleted);
            }
            match &mut self.delivery {
                Work(work) => work.step_lookup(&mut self.log, lookup, &mut self.last_used, now, fx),
                Stream(stream) => stream.step_lookup(&mut self.log, lookup, now, fx),
            }
        });
        if let Work(work) = &mut self.delivery {
            work.prune_lookups(&self.log);
        }
        step.unwrap_or_else(|error| Progress::Answered(Err(error)))
    }
}

/// Settlements.
impl Queue {
    /// Settles delivered messages. Positions that are not outstanding are ignored.
    pub fn settle(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        match &mut self.delivery {
            Work(work) => work.settle(&mut self.log, settles, now, fx),
            Stream(stream) => stream.settle(&mut self.log, settles, now, fx),
        }
    }

    /// Settles messages that an earlier leader delivered. Those that are ready here are
    /// acknowledged or rejected as requested; a requeue needs action only if it has a delay.
    pub fn settle_from_earlier_leader(&mut self, settle: &Settle, fx: &mut Effects) {
        match &mut self.delivery {
            Work(work) => work.settle_from_earlier_leader(&mut self.log, settle, fx),
            Stream(stream) => stream.settle_adopted_reads(settle),
        }
    }

    /// Settles messages that either this leader or an earlier one may have delivered. Outstanding
    /// messages are settled whichever consumer holds them, so that none stays outstanding forever.
    pub fn settle_from_any_leader(&mut self, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        if let Work(work) = &mut self.delivery {
            work.settle_assigned(&mut self.log, &[*settle], fx);
        }
        self.settle(&[*settle], now, fx);
    }

    /// Frees the prefetch used by `n` deliveries of messages that the consumer already held,
    /// because it will settle them only once.
    pub fn discount_duplicates(
        &mut self,
        consumer: ConsumerId,
        n: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match &mut self.delivery {
            Work(work) => work.discount_duplicates(&mut self.log, consumer, n, now, fx),
            Stream(stream) => stream.discount_duplicates(&mut self.log, consumer, n, fx),
        }
    }

    /// Annotates a message. Call it directly before the message's settlement. A position that is
    /// done or already dead is ignored.
    ///
    /// The reason is dropped if the queue has no dead-letter exchange, or if its reasons would
    /// exceed [`QUEUE_REASON_BYTES_MAX`](crate::limits::QUEUE_REASON_BYTES_MAX).
    pub fn annotate(
        &mut self,
        position: Seq,
        annotation: &Annotation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Work(work) = &mut self.delivery {
            work.annotate(&mut self.log, position, annotation, now, fx);
        }
    }

    /// Like [`Self::annotate`], and also merges headers into the message's later deliveries and its
    /// dead letter.
    ///
    /// # Errors
    ///
    /// The amendment is invalid or exceeds a limit. Only its delay is applied then.
    #[doc(hidden)]
    pub fn amend(
        &mut self,
        position: Seq,
        amendment: &Amendment,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), AmendError> {
        match &mut self.delivery {
            Work(work) => work.amend(&mut self.log, position, amendment, now, fx),
            Stream(_) => Ok(()),
        }
    }
}

/// Sessions, and the groups of a stream.
#[doc(hidden)]
impl Queue {
    /// Whether the queue delivers only to the owners of sessions.
    #[inline]
    #[must_use]
    pub fn requires_session(&self) -> bool {
        match &self.delivery {
            Work(work) => work.requires_session(),
            Stream(_) => false,
        }
    }

    /// Takes the answers to consumers' claims. The caller sends them before it unlocks the queue.
    pub fn take_session_notices(&mut self) -> Vec<(ChannelKey, ConsumerId, SessionNotice)> {
        match &mut self.delivery {
            Work(work) => work.take_session_notices(),
            Stream(_) => Vec::new(),
        }
    }

    /// Takes what has gone wrong in the groups of a stream since the last call.
    #[inline]
    pub fn take_group_incidents(&mut self) -> Option<Vec<GroupIncident>> {
        match &mut self.delivery {
            Work(_) => None,
            Stream(stream) => Some(stream.take_group_incidents()),
        }
    }

    /// Takes a dead letter of a group. The caller must [answer](Self::answer_group_letter) it.
    #[inline]
    pub fn pop_group_letter(&mut self) -> Option<GroupLetter> {
        match &mut self.delivery {
            Work(_) => None,
            Stream(stream) => stream.pop_group_letter(),
        }
    }

    /// Reports the outcome of a group's dead letter to its stream.
    pub fn answer_group_letter(
        &mut self,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match &mut self.delivery {
            Work(_) => unreachable!("only a stream has group letters"),
            Stream(stream) => stream.answer_group_letter(&mut self.log, ticket, answer, now, fx),
        }
    }
}
