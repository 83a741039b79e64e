//! Complete, abandon, defer and dead-letter, whether they come as outcomes or as requests.

use leveret_amqp10::condition::{NOT_ALLOWED, NOT_IMPLEMENTED};
use leveret_amqp10::{DeliveryState, Map, Value, to_table};
use leveret_codec::SHORT_STRING_MAX;
use leveret_frontend::contract::Broker;
use leveret_frontend::subscriber::{
    CreditSubscriber, LockSettlement, Modification, ModifyError, SubscribeContext,
};
use leveret_frontend::{ClientState, permitted_headers};
use leveret_model::queue::lookup::{self, DEFER_MS, LookupError};
use leveret_model::{Amendment, Annotation, QueueId, Reason, Settlement};

use super::condition::{ARGUMENT_ERROR, lock_lost};
use super::message::{DESCRIPTION, REASON};
use super::modified;
use crate::dialect::SettlementPlan;
use crate::fault::{Fault, Handled};

pub(super) fn of_outcome(outcome: &DeliveryState<'_>) -> Handled<SettlementPlan> {
    match outcome {
        DeliveryState::Accepted => Ok(SettlementPlan::plain(Settlement::Ack)),
        DeliveryState::Released => Ok(SettlementPlan::plain(Settlement::Requeue)),
        DeliveryState::Modified(it) if it.undeliverable_here => defer(it.message_annotations),
        DeliveryState::Modified(it) => abandon(it.message_annotations),
        DeliveryState::Rejected(error) => {
            let info = error.map(|error| error.info).unwrap_or_default();
            dead_letter(info.get(REASON), info.get(DESCRIPTION), info)
        }
        _ => Err(Fault::link(NOT_IMPLEMENTED, "The delivery state is not an outcome.")),
    }
}

/// Reads the body of `update-disposition`.
pub(crate) fn of_request(body: Map<'_>) -> Handled<SettlementPlan> {
    let changes = body.get("properties-to-modify").and_then(Value::as_map).unwrap_or_default();
    match body.get("disposition-status").and_then(Value::as_text) {
        Some("completed") => Ok(SettlementPlan::plain(Settlement::Ack)),
        Some("abandoned") => abandon(changes),
        Some("defered") => defer(changes),
        Some("suspended") => {
            dead_letter(body.get("deadletter-reason"), body.get("deadletter-description"), changes)
        }
        _ => Err(Fault::link(ARGUMENT_ERROR, "The disposition-status is missing or unknown.")),
    }
}

fn abandon(changes: Map<'_>) -> Handled<SettlementPlan> {
    Ok(SettlementPlan {
        headers: headers(changes)?,
        ..SettlementPlan::plain(Settlement::RequeueFailed)
    })
}

fn defer(changes: Map<'_>) -> Handled<SettlementPlan> {
    let delay_ms = Some(DEFER_MS);
    let headers = headers(changes)?;
    Ok(SettlementPlan { delay_ms, headers, ..SettlementPlan::plain(Settlement::Requeue) })
}

fn dead_letter(
    reason: Option<Value<'_>>,
    description: Option<Value<'_>>,
    changes: Map<'_>,
) -> Handled<SettlementPlan> {
    let [reason, description] =
        [reason, description].map(|text| text.and_then(Value::as_text).unwrap_or_default());
    let too_long = || {
        let text = "The reason and the description have at most 4,096 bytes each.";
        Fault::link(ARGUMENT_ERROR, text)
    };
    let reason = Some(Reason::whole(reason, description).ok_or_else(too_long)?);
    Ok(SettlementPlan {
        reason,
        headers: headers(changes)?,
        ..SettlementPlan::plain(Settlement::Reject)
    })
}

/// Converts the properties to modify to the fields of a table, and checks those before a request
/// copies them for each of its locks.
fn headers(changes: Map<'_>) -> Handled<Vec<u8>> {
    if !changes.iter().all(|(key, _)| key.as_text().is_some_and(|it| it.len() <= SHORT_STRING_MAX))
    {
        return Err(Fault::link(ARGUMENT_ERROR, "The name of a property has at most 255 bytes."));
    }
    let mut table = to_table(changes);
    table.remove(REASON);
    table.remove(DESCRIPTION);
    let amendment = Amendment { headers: table.to_bytes(), ..Amendment::default() };
    amendment.check().map_err(|error| Fault::link(ARGUMENT_ERROR, error.to_string()))?;
    let hints = modified::hints(changes, &table).to_bytes();
    let typed =
        Amendment { headers: [&amendment.headers[..], &hints].concat(), ..Amendment::default() };
    // Properties that leave no room for their hints are still modified.
    Ok(if typed.check().is_ok() { typed.headers } else { amendment.headers })
}

/// Settles a locked delivery. After an error it is as it was.
pub(crate) fn apply<B: Broker>(
    settlement: &SettlementPlan,
    credit: &mut CreditSubscriber,
    tag: u64,
    cx: &mut SubscribeContext<'_, B>,
) -> Handled {
    if !credit.subscriber.is_locked(tag, cx.now) {
        return Err(lock_lost());
    }
    check_supported(settlement, credit.queue(), cx.broker)?;
    let SettlementPlan { how, delay_ms, headers, reason } = settlement;
    let change = Modification { reason: reason.clone(), delay_ms: *delay_ms, headers };
    credit.settle_modified(tag, *how, change, cx).map_err(|error| match error {
        ModifyError::UnknownTag => lock_lost(),
        ModifyError::Refused(error) => Fault::link(ARGUMENT_ERROR, error.to_string()),
    })
}

/// Returns the settlement of locks of `queue` that the client names by their tokens.
pub(crate) fn by_token(
    settlement: SettlementPlan,
    queue: QueueId,
    client: &ClientState,
    broker: &impl Broker,
) -> Handled<LockSettlement> {
    check_supported(&settlement, queue, broker)?;
    let SettlementPlan { how, delay_ms, headers, reason } = settlement;
    let amendment = Amendment {
        annotation: Annotation { reason, delay_ms },
        headers: permitted_headers(&headers, client, broker),
        author: None,
    };
    Ok(LockSettlement { how, amendment })
}

/// Fails if a queue cannot dead-letter or defer a message as asked.
pub(crate) fn check_supported(
    settlement: &SettlementPlan,
    queue: QueueId,
    broker: &impl Broker,
) -> Handled {
    if settlement.reason.is_none() && settlement.delay_ms.is_none() {
        return Ok(());
    }
    let topology = broker.topology();
    let queue = topology.queue_by_id(queue).ok_or(LookupError::QueueDeleted)?;
    if settlement.reason.is_some() && queue.settings.dead_letter.is_none() {
        let text = format!("'{}' has no dead-letter queue for the message.", queue.name);
        return Err(Fault::link(NOT_ALLOWED, text));
    }
    if settlement.delay_ms.is_some() && !queue.numbers_messages() {
        return Err(LookupError::NotNumbered.into());
    }
    Ok(())
}

/// Returns the effect on a deferred message, which stays deferred unless it leaves its queue.
pub(crate) fn for_deferred(settlement: &LockSettlement) -> lookup::DeferredSettlement {
    let reason = || settlement.amendment.annotation.reason.clone();
    match settlement.how {
        // It is deferred again. The first deferral counts because the message is deferred.
        Settlement::Requeue => lookup::DeferredSettlement::Abandon,
        Settlement::Ack => lookup::DeferredSettlement::Complete,
        Settlement::RequeueFailed => lookup::DeferredSettlement::Abandon,
        Settlement::Reject => lookup::DeferredSettlement::DeadLetter(reason()),
        _ => lookup::DeferredSettlement::Release,
    }
}
