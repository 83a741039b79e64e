//! [`Queue`], which joins a [`Log`] with one kind of delivery, and passes each call to them.
//!
//! This file has its construction, settings, timers and deletion. Each submodule has the calls of
//! one job. A call that concerns only the stored messages is a method of the log.

mod change;
mod consume;
mod credit;
mod failover;
mod inspect;
mod publish;
mod remove;
mod storage;

use crate::ids::QueueId;
use crate::queue::delivery::deliverer::Deliverer;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::delivery::failover::ConsumerWait;
use crate::queue::delivery::work::WorkDelivery;
use crate::queue::effects::Effects;
use crate::queue::features::last_use::LastUse;
use crate::queue::identity::Identity;
use crate::queue::log::Log;
use crate::settings::{EffectiveSettings, QueueSettings};
use crate::time::Timestamp;
use std::sync::Arc;

/// A classic queue, quorum queue or stream.
#[derive(Debug)]
pub struct Queue {
    log: Log,
    delivery: Deliverer,
    /// The last use of the queue, as defined by `x-expires`.
    last_used: LastUse,
}

impl Queue {
    /// Returns the queue's id.
    #[must_use]
    pub fn id(&self) -> QueueId {
        self.log.identity.id
    }

    /// Returns the name of the queue's vhost.
    #[must_use]
    pub fn vhost(&self) -> &Arc<str> {
        &self.log.identity.vhost
    }

    /// Returns the queue's name.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.log.identity.name
    }

    /// Returns the effective settings.
    #[must_use]
    pub fn settings(&self) -> &QueueSettings {
        &self.log.settings
    }

    /// Whether the queue is a stream.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        matches!(self.delivery, Stream(_))
    }

    /// Passes their settings to deduplication and the groups.
    pub(crate) fn configure_parts(
        &mut self,
        settings: &EffectiveSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.log.configure(settings);
        if let Work(work) = &mut self.delivery {
            work.configure(&mut self.log, settings, now, fx);
        }
    }

    /// Replaces the stored settings, and enforces their limits.
    pub(crate) fn replace_stored_settings(
        &mut self,
        settings: Arc<QueueSettings>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let before = std::mem::replace(&mut self.log.settings, settings);
        match &mut self.delivery {
            Work(work) => work.follow_settings(&mut self.log, &before, now, fx),
            Stream(stream) => stream.follow_settings(&mut self.log, &before, now, fx),
        }
    }

    /// Runs the timers that are due: stream retention and handovers, parked messages, resting
    /// consumers, the next step of a length limit, message TTL, freed message groups, a held-back
    /// auto-delete and `x-expires`.
    pub fn tick(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.log.replica.is_leader() {
            return;
        }
        self.last_used.finalize(now);
        if let Stream(stream) = &mut self.delivery {
            stream.tick(&mut self.log, now, fx);
        }
        self.delivery.with_work(|work| work.tick(&mut self.log, self.last_used, now, fx));
    }

    /// Returns the next time at which [`Self::tick`] has work, given the current state.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if !self.log.replica.is_leader() {
            return None;
        }
        let deadline = match &self.delivery {
            Work(work) => work.next_deadline(&self.log, self.last_used),
            Stream(stream) => stream.next_deadline(&self.log, self.last_used),
        };
        if self.last_used.is_provisional() {
            return deadline.into_iter().chain([self.last_used.time()]).min();
        }
        deadline
    }

    /// Restarts the `x-expires` timer after a passive declare, which does not count as use of a
    /// quorum queue.
    // rabbitmq: seen with 4.3 and 3.10
    pub fn touch(&mut self, now: Timestamp) {
        if !self.log.settings.quorum_consumers {
            self.last_used.advance(now);
        }
    }

    /// Restarts the `x-expires` timer after an active declare. Clients rely on this to keep a delay
    /// queue alive until its last message has expired.
    ///
    /// Also cancels an auto-delete that is held back. Had the queue been deleted at once, the
    /// declare would have created a new one, which waits for its first consumer.
    pub fn renew(&mut self, now: Timestamp) {
        self.last_used.advance(now);
        if self.log.replica.consumer_wait() == ConsumerWait::None {
            self.delivery.with_work(WorkDelivery::cancel_auto_delete);
        }
    }

    /// Records that a consumer was cancelled on a node that could not notify the leader.
    pub fn note_consumer_left(&mut self, fx: &mut Effects) {
        self.delivery.with_work(|work| work.note_consumer_left(&mut self.log, fx));
    }

    /// Closes a deleted queue and returns the number of ready messages. Consumers are cancelled,
    /// pending publishes are confirmed, and nothing is dead-lettered.
    // rabbitmq: queue.delete
    pub fn close(&mut self, _now: Timestamp, fx: &mut Effects) -> u64 {
        if let Some(consumers) = self.delivery.consumers() {
            for (consumer, _) in consumers.iter() {
                let channel = consumer.spec.channel;
                fx.cancelled.push((channel.connection, channel, consumer.spec.id));
            }
        }
        self.delivery.forget_consumers(&self.log);
        self.log.close(fx);
        self.log.messages.ready().n
    }
}

#[doc(hidden)]
impl Queue {
    /// Creates an empty queue that is its own leader, has delivery enabled and emits no ops.
    #[must_use]
    pub fn create(
        id: QueueId,
        vhost: Arc<str>,
        name: Arc<str>,
        settings: impl Into<EffectiveSettings>,
        now: Timestamp,
    ) -> Self {
        let settings: EffectiveSettings = settings.into();
        Self {
            delivery: Deliverer::new(&settings, now),
            log: Log::new(Identity { id, vhost, name }, settings),
            last_used: LastUse::at(now),
        }
    }

    /// Returns the stored messages.
    #[inline]
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Like [`Self::log`]. No public method of the log changes the state of a message.
    #[inline]
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Replaces the settings. Length limits and message groups apply at once, also to the messages
    /// that the queue already holds. A message TTL applies only to later publishes, unless the
    /// queue [follows a change](Self::follow_change) of it.
    pub fn configure(&mut self, settings: EffectiveSettings, now: Timestamp, fx: &mut Effects) {
        self.configure_parts(&settings, now, fx);
        self.replace_stored_settings(settings.stored, now, fx);
    }

    /// Restarts the `x-expires` timer at the next [`Self::tick`], which becomes due. A committed
    /// command needs this, because its `now` is the time of its proposal.
    pub fn restart_expiry(&mut self, now: Timestamp) {
        self.last_used.advance(now);
        if self.log.settings.expires.is_some() {
            self.last_used.mark_provisional();
        }
    }

    /// Postpones an overdue expiry. The node may have been paused or without a lease, so that
    /// requests which renew the queue are waiting. Call it before [`Self::tick`].
    pub fn postpone_overdue_expiry(&mut self, now: Timestamp) {
        if let Some(expires) = self.log.settings.expires
            && let Work(work) = &self.delivery
            && work.unused_until(&self.log, self.last_used).is_some()
        {
            self.last_used.postpone_if_overdue(expires, now);
        }
    }

    /// Returns the queue's last use, for which a publish does not count. `None` while it may have
    /// consumers, is paused, or has messages that are scheduled, delivered or on their way out.
    #[must_use]
    pub fn unused_since(&self) -> Option<Timestamp> {
        let counts = self.counts();
        let is_settled = self.log.replica.is_serving() && self.log.replica.knows_consumers();
        let is_used = counts.consumers > 0 || counts.unacked > 0 || self.log.replica.is_paused();
        let has_work = self.log.n_scheduled() > 0
            || matches!(&self.delivery, Work(work) if work.owes_dead_letters(&self.log));
        (is_settled && !is_used && !has_work).then_some(self.last_used.time())
    }

    /// Stops deliveries to consumers and to `basic.get`, in any role of the replica. Publishes,
    /// settlements, TTLs and length limits go on, but the queue neither expires nor is
    /// auto-deleted.
    pub fn pause_deliveries(&mut self) {
        self.log.replica.set_paused(true);
        self.delivery.with_work(WorkDelivery::cancel_auto_delete);
        self.unassign_all();
    }

    /// Ends a pause, and restarts the `x-expires` timer.
    pub fn resume_deliveries(&mut self, now: Timestamp, fx: &mut Effects) {
        self.log.replica.set_paused(false);
        self.restart_expiry(now);
        self.delivery.serve(&mut self.log, now, fx);
    }
}
