//! A session's part in transactions: it stages outcomes, and settles their deliveries at a commit.
// spec: 4.4.2 transactional retirement

use std::sync::Arc;

use leveret_amqp10::condition::INVALID_FIELD;
use leveret_amqp10::{DeliveryState, Disposition, Outcome, Role, TransactionalState};
use leveret_frontend::contract::Broker;
use leveret_frontend::{ChannelStats, Output, Run};
use leveret_model::session::SessionError;
use leveret_model::{Amendment, Annotation, ChannelKey, Settlement};

use super::{Amqp10Session, bare_outcome, deliveries_of};
use crate::channel::Sent;
use crate::dialect::SettlementPlan;
use crate::dialect::service_bus::settlement;
use crate::fault::{Fault, Handled};
use crate::link::{Identity, Link, QueueFeed, State};
use crate::receipt::TransactionId;
use crate::shared::{Context, Shared};
use crate::transactions::{DeliveryKey, StagedSettlement};

impl Amqp10Session {
    /// Adds the outcome of these deliveries to a transaction. A failure keeps their links, and
    /// fails the commit.
    #[inline(never)]
    pub(super) fn stage_outcome<B: Broker>(
        &mut self,
        runs: &[Run<Sent>],
        disposition: &Disposition<'_>,
        state: TransactionalState<'_>,
        cx: &mut Context<'_, B>,
    ) {
        let id = TransactionId::from_wire(state.txn_id);
        // A delivery that is settled without an outcome gets the source's default.
        let Some(outcome) =
            state.outcome.or_else(|| disposition.settled.then_some(Outcome::Released))
        else {
            for (delivery_id, sent) in runs.iter().flat_map(deliveries_of) {
                self.channel.restore(delivery_id, sent);
            }
            return;
        };
        let plan = plan_of(outcome, cx);
        let outcome = bare_outcome(outcome);
        let answer = Answer { disposition, id, outcome, channel: self.channel.number };
        for (delivery_id, sent) in runs.iter().flat_map(deliveries_of) {
            let unsettled_id = (!disposition.settled).then_some(delivery_id as u32);
            let staged = plan.clone().map(|plan| StagedSettlement { plan, outcome, unsettled_id });
            let (result, is_held) = self.stage_delivery(id, sent, staged, disposition.settled, cx);
            if is_held && !disposition.settled {
                self.channel.restore(delivery_id, sent);
            }
            answer.put((delivery_id as u32, None), &result, is_held, cx.out);
        }
        if runs.is_empty() {
            // The deliveries of a stream are not recorded, and settling them has no effect.
            let mut feeds = self.links.values().filter_map(Link::feed);
            let has_stream = feeds.any(|feed| !feed.plan.is_settling);
            let result = if has_stream { Ok(()) } else { Err(cx.shared.delivery_lost()) };
            if let Err(fault) = &result {
                cx.shared.transactions.fail(id, fault);
            }
            answer.put((disposition.first, disposition.last), &result, false, cx.out);
        }
        self.mark_starved();
    }

    /// Stages the settlement of one delivery. Also returns whether its link still holds it.
    fn stage_delivery<B: Broker>(
        &mut self,
        id: TransactionId,
        Sent { handle, tag }: Sent,
        staged: Handled<StagedSettlement>,
        is_settled: bool,
        cx: &mut Context<'_, B>,
    ) -> (Handled, bool) {
        let link = self.links.get(&handle).map(|link| link.identity.key);
        let Some((link, (feed, stats))) = link.and_then(|key| Some((key, self.feed_of(key)?)))
        else {
            unreachable!("the deliveries of a link end with it");
        };
        let delivery = DeliveryKey { link, tag, queue: feed.credit.queue() };
        let result = staged.and_then(|staged| stage(id, delivery, staged, feed, cx));
        if let Err(fault) = &result {
            cx.shared.transactions.fail(id, fault);
            // The settlement of a delivery that has timed out lets its consumer resume.
            if is_settled || !feed.credit.subscriber.is_unacked(tag) {
                let requeue = SettlementPlan::plain(Settlement::Requeue);
                let requeued = feed.settle(tag..tag + 1, &requeue, &mut cx.for_subscriber(stats));
                assert!(requeued.is_ok(), "a plain requeue cannot be refused");
            }
        }
        (result, feed.credit.subscriber.is_unacked(tag))
    }

    /// Returns the queue of a receiving link, unless that has ended.
    pub(crate) fn feed_of(
        &mut self,
        link: ChannelKey,
    ) -> Option<(&mut QueueFeed, &mut ChannelStats)> {
        let handle = self.handle_of(link)?;
        let feed = self.links.get_mut(&handle)?.outgoing()?.queue()?;
        Some((feed, &mut self.channel.stats))
    }

    pub(crate) fn is_attached(&self, link: ChannelKey) -> bool {
        let link = self.handle_of(link).and_then(|handle| self.links.get(&handle));
        link.is_some_and(|link| !matches!(link.state, State::Detached))
    }

    /// Settles a delivery of a link whose outcome is committed, unless the client has done so.
    pub(crate) fn settle_delivery(
        &mut self,
        link: ChannelKey,
        first: u32,
        state: DeliveryState<'_>,
        out: &mut Output,
    ) {
        if !self.is_attached(link) {
            return;
        }
        let mut runs = Vec::new();
        self.channel.take_unsettled(first, first, &mut runs);
        if !runs.is_empty() {
            let state = Some(state);
            Disposition {
                role: Role::Sender,
                first,
                settled: true,
                state,
                ..Disposition::default()
            }
            .put(out.buf(), self.channel.number);
            self.mark_starved();
        }
    }

    /// Returns the transaction of a link's incomplete message.
    pub(crate) fn partial_transaction(&mut self, handle: u32) -> Option<TransactionId> {
        self.links.get_mut(&handle)?.incoming()?.partial_transaction()
    }

    pub(crate) fn identity_at(&self, handle: u32) -> Option<&Identity> {
        self.links.get(&handle).map(|link| &link.identity)
    }

    pub(super) fn has_coordinator(&mut self) -> bool {
        self.links.values_mut().filter_map(Link::incoming).any(|link| link.is_coordinator())
    }
}

/// The broker's response to a disposition in a transaction.
struct Answer<'a, 'd> {
    disposition: &'a Disposition<'d>,
    id: TransactionId,
    outcome: Outcome<'static>,
    channel: u16,
}

impl Answer<'_, '_> {
    /// Leaves a delivery that `is_held` unsettled, so that the client can give it another outcome
    /// after a rollback.
    fn put(&self, ids: (u32, Option<u32>), result: &Handled, is_held: bool, out: &mut Output) {
        if self.disposition.settled {
            return;
        }
        let txn_id = &self.id.to_wire();
        let state = Some(match result {
            Ok(()) => DeliveryState::Transactional(TransactionalState {
                txn_id,
                outcome: Some(self.outcome),
            }),
            Err(fault) => DeliveryState::Rejected(Some(fault.to_error())),
        });
        let (first, last) = ids;
        Disposition { role: Role::Sender, first, last, settled: !is_held, state, batchable: false }
            .put(out.buf(), self.channel);
    }
}

/// Returns the effect of an outcome, unless its changes to the message are invalid.
fn plan_of<B>(outcome: Outcome<'_>, cx: &Context<'_, B>) -> Handled<Arc<SettlementPlan>> {
    let plan = cx.shared.terms.dialect.settlement(&outcome.into(), cx.now)?;
    let annotation = Annotation { reason: None, delay_ms: plan.delay_ms };
    let amendment = Amendment { headers: plan.headers.clone(), ..annotation.into() };
    amendment.check().map_err(|error| Fault::link(INVALID_FIELD, error.to_string()))?;
    Ok(Arc::new(plan))
}

fn stage<B: Broker>(
    id: TransactionId,
    delivery: DeliveryKey,
    staged: StagedSettlement,
    feed: &QueueFeed,
    cx: &mut Context<'_, B>,
) -> Handled {
    // A client may repeat the outcome as it settles the delivery, even after its discharge.
    if let Some(earlier) = cx.shared.transactions.committing_settlement(id, delivery) {
        earlier.unsettled_id = staged.unsettled_id;
        return Ok(());
    }
    if let Some(locking) = &feed.plan.locking {
        if locking.has_expired(cx.now) {
            return Err(SessionError::LockLost.into());
        }
        settlement::check_supported(&staged.plan, feed.credit.queue(), &*cx.broker)?;
    }
    if !feed.credit.subscriber.is_locked(delivery.tag, cx.now) {
        return Err(cx.shared.delivery_lost());
    }
    let Shared { client, transactions, .. } = &mut *cx.shared;
    transactions.enter(id, cx.now)?.stage_settlement(delivery, staged, client, &*cx.broker)
}
