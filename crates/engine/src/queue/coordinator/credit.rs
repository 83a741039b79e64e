//! The flows of consumers in credit mode, and the notices that answer them.

use super::Queue;
use crate::ids::{ChannelKey, ConsumerId};
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::delivery::grant::{ConsumerNotice, Flow, Grant, Probe};
use crate::queue::effects::Effects;
use crate::time::Timestamp;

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
        let Some(consumers) = &mut self.consumers else { return };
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
        if has_excess {
            self.unassign(&[key]);
        }
        self.consumers.iter_mut().for_each(|consumers| consumers.add_to_ring(key));
        self.serve_after_change_of(id, now, fx);
        if has_excess {
            self.drop_excess(fx);
            self.expire(now, fx);
        }
        // A probe that is repeated with each flow must not wait for ever newer messages.
        let last_op = self.last_op().unwrap_or_default();
        let consumer = self.consumers.as_mut().and_then(|all| all.get_mut(key));
        if let Some(consumer) = consumer.filter(|_| !was_probing) {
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
        let all = self.consumers.iter().flat_map(|consumers| consumers.all());
        all.filter_map(|consumer| Some((consumer.spec.id, consumer.grant()?.flow()))).collect()
    }

    /// Passes the notices that are due to `send`. Call it after every change of the queue, once the
    /// deliveries that were taken are on their way, and before the queue is unlocked.
    #[inline]
    pub fn take_notices(&mut self, mut send: impl FnMut(ChannelKey, ConsumerId, ConsumerNotice)) {
        if self.consumers.as_ref().is_some_and(|consumers| consumers.watch.is_some()) {
            self.review_grants(&mut send);
        }
        if let Some(stream) = &mut self.stream {
            for (channel, member, notice) in stream.groups.take_notices() {
                send(channel, member, ConsumerNotice::Member(notice));
            }
        }
    }
}

impl Queue {
    fn review_grants(&mut self, send: &mut dyn FnMut(ChannelKey, ConsumerId, ConsumerNotice)) {
        let Some(consumers) = &mut self.consumers else { return };
        let Some(mut watch) = consumers.watch.take() else { return };
        let active = consumers.active();
        if watch.active != active {
            watch.pending.extend(watch.active.into_iter().chain(active));
            watch.active = active;
        }
        watch.pending.retain(|id| self.notify(*id, send));
        if let Some(consumers) = &mut self.consumers {
            consumers.watch = Some(watch);
        }
    }

    /// Sends a consumer's notices that are due, and returns whether it waits for another.
    fn notify(
        &mut self,
        id: ConsumerId,
        send: &mut dyn FnMut(ChannelKey, ConsumerId, ConsumerNotice),
    ) -> bool {
        let consumer = self.consumers.as_ref().and_then(|all| all.find(id));
        let Some(consumer) = consumer.filter(|it| !it.is_cancelled() && !it.is_suspended()) else {
            return false;
        };
        // Only a flow shows that the consumer's node understands notices.
        let Some(grant) = consumer.grant().filter(|grant| grant.flow().number > 0) else {
            return false;
        };
        let (channel, was_active) = (consumer.spec.channel, grant.was_active);
        let available = self.is_report_due(consumer, grant).then(|| match self.is_stream() {
            true => consumer.reader.n_ahead(&self.messages),
            false => {
                self.groups.sessions().map_or_else(|| self.messages.ready().n, |it| it.n_ready(id))
            }
        });
        let is_probing = available.is_none() && grant.flow().probe != Probe::None;
        // While deliveries are held, the first consumer to resume only stands in for another.
        let (is_single, is_decided) =
            (self.settings.single_active_consumer, self.replica.is_serving());
        let active = self.consumers.as_deref().and_then(Consumers::active);
        let is_active = Some(active == Some(id)).filter(|_| is_single && is_decided);
        let consumer = self.consumers.as_mut().and_then(|all| all.find_mut(id));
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
                credit == 0 || self.replica.is_paused() || !self.may_deliver_more(consumer, grant)
            }
        }
    }

    /// Whether messages that the queue had at a drain may yet become deliverable to its consumer.
    fn may_deliver_more(&self, consumer: &Consumer, grant: &Grant) -> bool {
        if !self.replica.is_serving() {
            return true;
        }
        let is_hidden = self.log.has_hidden(grant.asked_at) || self.log.waits_for_hidden();
        if self.is_stream() {
            return is_hidden || consumer.reader.n_ahead(&self.messages) > 0;
        }
        if let Some(sessions) = self.groups.sessions() {
            return is_hidden || sessions.may_deliver_to(consumer.spec.id, &self.messages);
        }
        consumer.is_in_turn()
            && self.messages.ready().n > 0
            && (is_hidden
                || self.is_loading()
                || self.head_waits
                || self.groups.have_changed()
                || self.may_free_group(grant.asked_at))
    }
}
