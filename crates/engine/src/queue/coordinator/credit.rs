//! Shared prefetch limits, the flows of consumers in credit mode, and the notices that answer them.

use super::Queue;
use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::delivery::grant::{ConsumerNotice, Flow, Grant, Probe};
use crate::queue::effects::Effects;
use crate::time::Timestamp;
use std::sync::Arc;

/// Shared prefetch limits.
impl Queue {
    /// Notifies the queue that the prefetch limit a consumer shares with its channel may have room
    /// again. See [`ChannelCredit`].
    pub fn credit_changed(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        if let Some(consumers) = self.delivery.consumers_mut()
            && let Some(key) = consumers.key(consumer)
        {
            consumers.add_to_ring(key);
            self.delivery.serve(&mut self.log, now, fx);
        }
    }

    /// Subjects a consumer to its channel's shared prefetch limit, unless it already is. Its
    /// unacknowledged messages count against the limit even if they exceed it.
    pub fn share_credit(&mut self, consumer: ConsumerId, credit: Arc<ChannelCredit>) {
        if let Some(consumer) = self.delivery.consumers_mut().and_then(|all| all.find_mut(consumer))
        {
            consumer.share(credit);
        }
    }

    /// Returns this queue's credit for a remote channel, with its limit set to `limit`; 0 means
    /// unlimited.
    ///
    /// The queue leader cannot ask the remote channel for credit per message, so it keeps a local
    /// limit of the same size for that channel's consumers. If other queues have used up the real
    /// limit, deliveries wait on the origin node, and are [returned](Self::return_undelivered) when
    /// another consumer could take them.
    #[must_use]
    pub fn remote_credit(&self, channel: ChannelKey, limit: u32) -> Arc<ChannelCredit> {
        let mut on_it = self
            .delivery
            .consumers()
            .into_iter()
            .flat_map(|consumers| consumers.on_channel(channel));
        let known = on_it.find_map(|consumer| consumer.spec.channel_credit.clone());
        let credit = known.unwrap_or_default();
        credit.set_limit(limit);
        credit
    }

    /// Updates the limit of a remote consumer's channel, and serves the consumer if there is room.
    pub fn remote_credit_changed(
        &mut self,
        consumer: ConsumerId,
        limit: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(view) = self.consumer(consumer) else { return };
        self.share_credit(consumer, self.remote_credit(view.spec.channel, limit));
        self.credit_changed(consumer, now, fx);
    }
}

/// Credit mode.
#[doc(hidden)]
impl Queue {
    /// Sets the credit of a consumer in credit mode; other consumers are ignored. Messages that are
    /// assigned beyond it become ready again.
    ///
    /// The credit starts after the first `n_seen` messages that the consumer has taken since it
    /// started or resumed, so later ones, which are in flight, have used it. `None` means all.
    pub fn set_flow(
        &mut self,
        id: ConsumerId,
        flow: Flow,
        n_seen: Option<u64>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(consumers) = self.delivery.consumers_mut() else { return };
        let Some(key) = consumers.key(id) else { return };
        let Some(consumer) = consumers.get_mut(key) else { return };
        let n_assigned = u64::from(consumer.assigned());
        let Some((was_probing, has_excess)) = consumer.change_grant(|grant| {
            let was_probing = grant.flow().probe != Probe::None;
            grant.set(flow, n_seen);
            (was_probing, n_assigned > grant.flow().credit)
        }) else {
            return;
        };
        consumers.watch.get_or_insert_default().pending.insert(id);
        if has_excess && let Work(work) = &mut self.delivery {
            work.unassign(&mut self.log, &[key]);
        }
        if let Some(consumers) = self.delivery.consumers_mut() {
            consumers.add_to_ring(key);
        }
        match &mut self.delivery {
            Work(work) => {
                work.assign(&mut self.log, now, fx);
                if has_excess {
                    work.enforce_limits(&mut self.log, now, fx);
                }
            }
            Stream(stream) => stream.wake(&mut self.log, id, fx),
        }
        // A probe that is repeated with each flow must not wait for ever newer messages.
        let last_op = self.log.last_op().unwrap_or_default();
        let consumer = self.delivery.consumers_mut().and_then(|all| all.get_mut(key));
        if !was_probing && let Some(consumer) = consumer {
            let n_assigned = u64::from(consumer.assigned());
            consumer.change_grant(|grant| {
                (grant.echo_at, grant.asked_at) = (grant.n_taken() + n_assigned, last_op);
            });
        }
    }

    /// Returns the outstanding flow of each consumer in credit mode, with which it can resume on
    /// another leader.
    #[must_use]
    pub fn flows(&self) -> Vec<(ConsumerId, Flow)> {
        let all = self.delivery.consumers().into_iter().flat_map(|consumers| consumers.all());
        all.filter_map(|consumer| Some((consumer.spec.id, consumer.grant()?.flow()))).collect()
    }

    /// Passes the notices that are due to `send`. Call it after every change of the queue, once the
    /// deliveries that were taken are on their way, and before the queue is unlocked.
    #[inline]
    pub fn take_notices(&mut self, mut send: impl FnMut(ChannelKey, ConsumerId, ConsumerNotice)) {
        if self.delivery.consumers().is_some_and(|consumers| consumers.watch.is_some()) {
            self.review_grants(&mut send);
        }
        if let Stream(stream) = &mut self.delivery {
            for (channel, member, notice) in stream.take_member_notices() {
                send(channel, member, ConsumerNotice::Member(notice));
            }
        }
    }

    fn review_grants(&mut self, send: &mut dyn FnMut(ChannelKey, ConsumerId, ConsumerNotice)) {
        let Some(consumers) = self.delivery.consumers_mut() else { return };
        let Some(mut watch) = consumers.watch.take() else { return };
        let active = consumers.active();
        if watch.active != active {
            watch.pending.extend(watch.active.into_iter().chain(active));
            watch.active = active;
        }
        watch.pending.retain(|id| self.notify(*id, send));
        if let Some(consumers) = self.delivery.consumers_mut() {
            consumers.watch = Some(watch);
        }
    }

    /// Sends a consumer's notices that are due, and returns whether it waits for another.
    fn notify(
        &mut self,
        id: ConsumerId,
        send: &mut dyn FnMut(ChannelKey, ConsumerId, ConsumerNotice),
    ) -> bool {
        let consumer = self.delivery.consumers().and_then(|all| all.find(id));
        let Some(consumer) = consumer.filter(|it| !it.is_cancelled() && !it.is_suspended()) else {
            return false;
        };
        // Only a flow shows that the consumer's node understands notices.
        let Some(grant) = consumer.grant().filter(|grant| grant.flow().number > 0) else {
            return false;
        };
        let channel = consumer.spec.channel;
        let was_active = grant.was_active;
        let available = self.is_report_due(consumer, grant).then(|| match &self.delivery {
            Work(work) => work.n_available(&self.log, id),
            Stream(_) => consumer.reader.n_ahead(&self.log.messages),
        });
        let is_probing = available.is_none() && grant.flow().probe != Probe::None;
        // While deliveries are held, the first consumer to resume only stands in for another.
        let is_single = self.log.settings.single_active_consumer;
        let is_decided = self.log.replica.is_serving();
        let active = self.delivery.consumers().and_then(Consumers::active);
        let is_active = (is_single && is_decided).then_some(active == Some(id));
        let consumer = self.delivery.consumers_mut().and_then(|all| all.find_mut(id));
        let Some(consumer) = consumer else { unreachable!("the consumer was just found") };
        consumer.change_grant(|grant| {
            if let Some(is_active) = is_active.filter(|is| Some(*is) != was_active) {
                grant.was_active = Some(is_active);
                send(channel, id, ConsumerNotice::Active(is_active));
            }
            if let Some(available) = available {
                send(channel, id, ConsumerNotice::Report(grant.answer(available)));
            }
        });
        is_probing || is_single && !is_decided
    }

    fn is_report_due(&self, consumer: &Consumer, grant: &Grant) -> bool {
        let Flow { credit, probe, .. } = grant.flow();
        match probe {
            Probe::None => false,
            Probe::Echo => !consumer.has_assigned() || grant.n_taken() >= grant.echo_at,
            Probe::Drain if consumer.has_assigned() || consumer.is_stalled() => false,
            Probe::Drain => {
                credit == 0
                    || self.log.replica.is_paused()
                    || !self.may_deliver_more(consumer, grant)
            }
        }
    }

    /// Whether messages that the queue had at a drain may yet become deliverable to its consumer.
    fn may_deliver_more(&self, consumer: &Consumer, grant: &Grant) -> bool {
        if !self.log.replica.is_serving() {
            return true;
        }
        let is_hidden = self.log.ops.has_hidden(grant.asked_at) || self.log.ops.waits_for_hidden();
        match &self.delivery {
            Work(work) => work.may_deliver_more(&self.log, consumer, grant, is_hidden),
            Stream(_) => is_hidden || consumer.reader.n_ahead(&self.log.messages) > 0,
        }
    }
}
