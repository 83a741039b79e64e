//! Checks and settles the deliveries of a transaction.
//!
//! Until the commit they stay unsettled in the subscribers of their links, so their locks and
//! timeouts run on. A commit fails if such a link has ended.

use leveret_amqp10::{DeliveryState, TransactionalState};
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::Tags;
use leveret_model::{Settlement, Timestamp};

use crate::dialect::SettlementPlan;
use crate::dialect::service_bus::settlement;
use crate::fault::Handled;
use crate::receipt::TransactionId;
use crate::sessions::Sessions;
use crate::shared::Context;
use crate::transactions::{DeliveryKey, Work};

/// The longest time between two renewals, in milliseconds. A Service Bus lock lasts at least 5 s.
const RENEWAL_MS_MAX: u64 = 2_000;

/// Checks that all deliveries are still held, and restarts their locks and timeouts. Returns when
/// to repeat that, so that they outlast the commit's wait for its messages.
pub(super) fn renew<B: Broker>(
    work: &Work,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled<Timestamp> {
    let mut pause_ms = RENEWAL_MS_MAX;
    for DeliveryKey { link, tag, queue } in work.settlements.keys() {
        let (feed, stats) = sessions.feed_of(*link).ok_or_else(|| cx.shared.delivery_lost())?;
        if let Some(locking) = &mut feed.plan.locking
            && let Some(session) = &mut locking.session
        {
            session.renew(*queue, &*cx.broker, cx.now)?;
        }
        let renewed = feed.credit.subscriber.renew_lock(*tag, &mut cx.for_subscriber(stats));
        let until = renewed.ok_or_else(|| cx.shared.delivery_lost())?;
        pause_ms = pause_ms.min(until.since(cx.now).div_ceil(2));
    }
    Ok(cx.now.plus(pause_ms))
}

/// Drops the settlements whose queues are deleted. Their deliveries cannot return, so they must not
/// fail a commit that has passed its check.
pub(super) fn forget_deleted<B: Broker>(work: &mut Work, broker: &B) {
    let topology = broker.topology();
    work.settlements.retain(|delivery, _| topology.queue_by_id(delivery.queue).is_some());
}

/// Applies the settlements. Those that fail stay in `work`, and the first is reported.
pub(super) fn settle<B: Broker>(
    id: TransactionId,
    work: &mut Work,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled {
    let txn_id = &id.to_wire();
    let mut first_fault = None;
    work.settlements.retain(|delivery, staged| {
        if let Err(fault) = settle_one(*delivery, &staged.plan, sessions, cx) {
            first_fault.get_or_insert(fault);
            return true;
        }
        if let Some(delivery_id) = staged.unsettled_id {
            // The Java SDK of Service Bus takes a state of another type for an error.
            let state = TransactionalState { txn_id, outcome: Some(staged.outcome) };
            let state = DeliveryState::Transactional(state);
            sessions.settle_delivery(delivery.link, delivery_id, state, cx.out);
        }
        false
    });
    first_fault.map_or(Ok(()), Err)
}

fn settle_one<B: Broker>(
    DeliveryKey { link, tag, .. }: DeliveryKey,
    plan: &SettlementPlan,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) -> Handled {
    let found = sessions.feed_of(link).filter(|(feed, _)| feed.credit.subscriber.is_unacked(tag));
    let (feed, stats) = found.ok_or_else(|| cx.shared.delivery_lost())?;
    let cx = &mut cx.for_subscriber(stats);
    if feed.plan.locking.is_some() {
        settlement::apply(plan, &mut feed.credit, tag, cx)
    } else {
        feed.settle(tag..tag + 1, plan, cx)
    }
}

/// Discards the settlements, and requeues the deliveries that the client can no longer settle.
pub(super) fn roll_back<B: Broker>(
    work: &mut Work,
    how: Settlement,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) {
    for (DeliveryKey { link, tag, .. }, staged) in work.take_settlements() {
        if staged.unsettled_id.is_none()
            && let Some((feed, stats)) = sessions.feed_of(link)
        {
            // It fails only for a delivery that has returned already.
            _ = feed.credit.subscriber.settle(Tags::One(tag), how, &mut cx.for_subscriber(stats));
        }
    }
}
