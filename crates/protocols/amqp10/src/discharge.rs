//! Commits and rolls back the transactions that are due, with access to all sessions.

mod commit;
mod deliveries;

use leveret_amqp10::DeliveryState;
use leveret_amqp10::condition::{TRANSACTION_ROLLBACK, TRANSACTION_TIMEOUT};
use leveret_frontend::contract::Broker;
use leveret_model::{ChannelKey, Settlement};

use crate::fault::Handled;
use crate::receipt::{TransactionId, put_outcome};
use crate::sessions::Sessions;
use crate::shared::{Context, channel_of};
use crate::transactions::{Commit, Discharge, End, Transaction};

/// Commits and rolls back the transactions that are due, as far as possible. The responder must
/// then serve the requests that they have made.
#[inline(never)]
pub(crate) fn advance<B: Broker>(sessions: &mut Sessions, cx: &mut Context<'_, B>) {
    while let Some(id) = cx.shared.transactions.due.pop_first() {
        if let Some(transaction) = cx.shared.transactions.open.remove(&id) {
            advance_open(id, transaction, sessions, cx);
        }
        let Some(mut commit) = cx.shared.transactions.commits.remove(&id) else { continue };
        match commit::advance(&mut commit, sessions, cx) {
            Ok(false) => _ = cx.shared.transactions.commits.insert(id, commit),
            Ok(true) => answer(commit.discharge, Ok(()), sessions, cx),
            Err(fault) => {
                // The client has not failed to process these deliveries.
                deliveries::roll_back(&mut commit.work, Settlement::Requeue, sessions, cx);
                answer(commit.discharge, Err(fault), sessions, cx);
            }
        }
    }
}

fn advance_open<B: Broker>(
    id: TransactionId,
    mut transaction: Box<Transaction>,
    sessions: &mut Sessions,
    cx: &mut Context<'_, B>,
) {
    let work = &mut transaction.work;
    match transaction.end {
        // It has timed out.
        None => {
            deliveries::roll_back(work, Settlement::Requeue, sessions, cx);
            cx.shared.transactions.open.insert(id, transaction);
            return;
        }
        Some(End::Commit(_)) if work.awaits_requests() => {
            cx.shared.transactions.open.insert(id, transaction);
            return;
        }
        Some(End::Commit(discharge)) => {
            let key = ChannelKey { incarnation: id.serial, ..discharge.link };
            let commit = Commit::new(id, key, std::mem::take(work), discharge);
            cx.shared.transactions.commits.insert(id, Box::new(commit));
        }
        Some(End::Rollback(discharge)) => {
            deliveries::roll_back(work, Settlement::RequeueFailed, sessions, cx);
            answer(discharge, Ok(()), sessions, cx);
        }
        Some(End::Abandon) => deliveries::roll_back(work, Settlement::Requeue, sessions, cx),
    }
    if let Some(deadline) = transaction.deadline {
        cx.shared.transactions.deadlines.remove(&(deadline, id));
    }
}

/// Settles a discharge, unless its link has ended.
fn answer<B: Broker>(
    discharge: Discharge,
    mut result: Handled,
    sessions: &Sessions,
    cx: &mut Context<'_, B>,
) {
    let Some(channel) = channel_of(discharge.link) else { unreachable!("a link has a session") };
    if let Err(fault) = &mut result {
        // The SDKs of Service Bus choose their exception by the cause.
        if cx.shared.bus.is_none() && fault.condition != TRANSACTION_TIMEOUT {
            fault.condition = TRANSACTION_ROLLBACK;
        }
        cx.log(channel, "discharge", fault);
    }
    if sessions.is_attached(discharge.link) {
        let state = match &result {
            Ok(()) => DeliveryState::Accepted,
            Err(fault) => DeliveryState::Rejected(Some(fault.to_error())),
        };
        put_outcome(discharge.delivery_id, 1, state, channel, cx.out);
    }
}
