//! Consumers on other nodes across link resets and leader changes.
//!
//! Neither event is a cancel or a failed delivery. A consumer whose node is unreachable is
//! suspended: it gets no messages, but keeps its unacknowledged ones and still counts for
//! auto-delete, `x-expires`, exclusive use and the single active consumer. When its node reports
//! back, it resumes with the messages that its client really holds.

use super::consumers::ConsumerSpec;
use crate::block::Block;
use crate::error::BrokerError;
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::effects::DeleteCause;
use crate::queue::{Effects, Queue, Settle, Settlement, positions, seq_range};
use crate::time::Timestamp;

/// Whether other nodes may have consumers that the queue does not know yet. A greater value
/// restricts the queue more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerWait {
    /// All consumers are known.
    #[default]
    None,
    /// Some may be missing, so the queue is not deleted for being unused.
    KeepQueue,
    /// As `KeepQueue`, and no message is assigned, expired or dropped: a missing consumer may hold
    /// it, or may be the single active consumer.
    HoldDeliveries,
}

/// The state of a consumer that existed before a link reset or a leader change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resumed<'a> {
    /// Messages that its client holds unacknowledged.
    pub held: &'a [SeqRange],
    /// Messages that this queue sent to it and that its client does not hold.
    pub lost: &'a [SeqRange],
    /// Whether it has been served, which makes it the single active consumer again.
    pub was_active: bool,
}

impl Queue {
    /// Sets whether consumers may be missing. A deletion that had to wait is requested now.
    pub fn set_consumer_wait(&mut self, wait: ConsumerWait, now: Timestamp, fx: &mut Effects) {
        if std::mem::replace(&mut self.consumer_wait, wait) != wait {
            // Clients that the outage kept away get the whole of `x-expires` to come back.
            self.last_used = now;
            self.delete_if_abandoned(fx);
            self.assign(now, fx);
            self.enforce_suspended_limits(now, fx);
        }
    }

    /// Whether consumers that have yet to resume may hold ready messages. None expires or is
    /// dropped meanwhile, because those limits do not apply to unacknowledged messages.
    pub(in crate::queue) fn awaits_holders(&self) -> bool {
        self.replica.is_taking_over || self.consumer_wait == ConsumerWait::HoldDeliveries
    }

    /// Enforces the TTL and length limits, which [`Self::awaits_holders`] may have suspended.
    fn enforce_suspended_limits(&mut self, now: Timestamp, fx: &mut Effects) {
        self.expire(now, fx);
        self.drop_excess(fx);
    }

    /// Returns whether a block should be published only once deliveries are no longer held: the
    /// queue would refuse it, perhaps only because messages that consumers hold count as ready.
    #[doc(hidden)]
    pub fn should_postpone(&mut self, block: &Block) -> bool {
        self.consumer_wait == ConsumerWait::HoldDeliveries && self.n_accepted(block, 0).is_some()
    }

    /// Returns whether consumers may be missing.
    #[must_use]
    pub fn consumer_wait(&self) -> ConsumerWait {
        self.consumer_wait
    }

    /// Returns the consumer that the next leader is to make the single active one. While deliveries
    /// are held, the first consumer to resume only stands in for one that may be missing.
    #[must_use]
    pub fn established_active_consumer(&self) -> Option<ConsumerId> {
        let (consumer, _) = self.consumers.as_ref()?.iter().find(|(_, is_active)| *is_active)?;
        let is_established =
            consumer.was_served || self.consumer_wait != ConsumerWait::HoldDeliveries;
        is_established.then_some(consumer.spec.id)
    }

    /// Records that a consumer was cancelled on a node that could not notify the leader.
    pub fn note_consumer_left(&mut self, fx: &mut Effects) {
        self.consumer_left = self.settings.auto_delete;
        self.delete_if_abandoned(fx);
    }

    /// Requests the deletion of an auto-delete queue whose last consumer has left.
    pub(in crate::queue) fn delete_if_abandoned(&mut self, fx: &mut Effects) {
        if !self.is_auto_delete_due() {
            return;
        }
        self.consumer_left = false;
        if self.consumers.as_ref().is_none_or(|consumers| consumers.len() == 0) {
            fx.delete = Some(DeleteCause::Unused);
        }
    }

    /// Whether a last consumer has left, and nothing holds back [`Self::delete_if_abandoned`].
    pub(in crate::queue) fn is_auto_delete_due(&self) -> bool {
        self.consumer_left && self.consumer_wait == ConsumerWait::None && !self.owes_dead_letters()
    }

    /// Stops serving a consumer until [`Self::resume`]. Unknown consumers are ignored.
    pub fn suspend(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        let Some(mut consumers) = self.consumers.take() else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.set_suspended(key, true);
            self.unassign(&mut consumers, &[key]);
        }
        self.restore_consumers(consumers);
        self.review_rests(now, fx);
        self.assign(now, fx);
    }

    /// Adds a consumer that existed before, or resumes a suspended one. Returns the part of
    /// [`Resumed::held`] that was ready and now belongs to the consumer, so that it is not
    /// delivered twice.
    ///
    /// # Errors
    ///
    /// As [`Self::consume`].
    pub fn resume(
        &mut self,
        spec: ConsumerSpec,
        resumed: Resumed<'_>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Vec<SeqRange>, BrokerError> {
        let wait = std::mem::replace(&mut self.consumer_wait, ConsumerWait::HoldDeliveries);
        let id = spec.id;
        self.release_taken(Some(id), resumed.lost, now, fx);
        let adopted = self.rejoin(spec, now, fx).map(|()| self.adopt(id, resumed));
        self.consumer_wait = wait;
        self.assign(now, fx);
        self.enforce_suspended_limits(now, fx);
        adopted
    }

    fn rejoin(
        &mut self,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        if let Some(mut consumers) = self.consumers.take() {
            let key = consumers.key(spec.id);
            let live = key.filter(|key| consumers.get(*key).is_some_and(|it| !it.is_cancelled()));
            match (live, key) {
                (Some(key), _) => {
                    self.unassign(&mut consumers, &[key]);
                    // The report that it has caught up may have been lost.
                    consumers.get_mut(key).into_iter().for_each(|it| it.lost_probes = None);
                    consumers.set_suspended(key, false);
                }
                // Cancelled here, but its node missed the response: it is added again.
                (None, Some(key)) => consumers.note_settled(key, u32::MAX),
                (None, None) => {}
            }
            self.restore_consumers(consumers);
            if live.is_some() {
                if let Some(credit) = spec.channel_credit {
                    self.share_credit(spec.id, credit);
                }
                return Ok(());
            }
        }
        self.consume(spec, now, fx)
    }

    /// Takes the ready part of `held` out of the queue as if the consumer had just taken it.
    fn adopt(&mut self, consumer: ConsumerId, resumed: Resumed<'_>) -> Vec<SeqRange> {
        let mut adopted = Vec::new();
        let may_adopt = self.replica.is_leader && !self.is_stream();
        for range in resumed.held.iter().filter(|_| may_adopt) {
            let Some(at) = self.level_index(range.first.level()) else { continue };
            self.unreserve(*range);
            if self.has_groups() {
                self.unpark_held(at, *range);
            }
            while let Some(part) = self.levels[at].first_ready(positions(*range)) {
                let level = &mut self.levels[at];
                let (amount, taken) =
                    (level.amount(part.clone()), seq_range(level.priority, &part));
                adopted.push(taken);
                level.assign(part);
                self.withhold_in_groups(taken);
                self.count_assigned(amount, false);
            }
        }
        let consumers = self.consumers.as_deref_mut();
        let found = consumers.and_then(|all| Some((all.key(consumer)?, all)));
        let Some((key, consumers)) = found else { unreachable!("the consumer has just rejoined") };
        consumers.adopt(key, adopted.iter().map(|range| range.n).sum());
        if resumed.was_active {
            consumers.reactivate(key);
        }
        adopted
    }

    /// Requeues messages that were sent towards a client and were lost on the way, or whose
    /// client is unreachable. They are marked as redelivered, but no delivery count changes.
    pub fn release_taken(
        &mut self,
        consumer: Option<ConsumerId>,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if ranges.is_empty() || !self.replica.is_leader {
            return;
        }
        if self.is_stream() {
            let how = Settlement::Requeue;
            let settles: Vec<_> =
                ranges.iter().map(|&range| Settle { consumer, range, how }).collect();
            return self.settle(&settles, now, fx);
        }
        for range in ranges {
            let Some(at) = self.level_index(range.first.level()) else { continue };
            self.latency.on_left(*range);
            for part in self.levels[at].unacked_parts(positions(*range)) {
                self.requeue(at, part);
            }
        }
        let n = ranges.iter().map(|range| range.n).sum();
        match consumer {
            Some(consumer) => self.discount_duplicates(consumer, n, now, fx),
            None => self.unsettled_gets = self.unsettled_gets.saturating_sub(n),
        }
        self.expire(now, fx);
        self.assign(now, fx);
        self.drop_excess(fx);
    }
}
