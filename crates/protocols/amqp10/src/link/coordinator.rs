//! The messages of a link to the transaction coordinator: declare and discharge.
// spec: 4.2 declaring a transaction, 4.3 discharging a transaction

use leveret_amqp10::condition::{DECODE_ERROR, ILLEGAL_STATE, NOT_IMPLEMENTED};
use leveret_amqp10::{Declared, DeliveryState, Message, TransactionCommand};
use leveret_frontend::contract::Broker;
use leveret_model::ChannelKey;

use crate::fault::{Fault, Handled};
use crate::receipt::{Receipt, TransactionId, put_outcome, reject};
use crate::shared::Context;
use crate::transactions::Discharge;

pub(super) const CAPABILITIES: &[&str] =
    &["amqp:local-transactions", "amqp:multi-txns-per-ssn", "amqp:multi-ssns-per-txn"];

/// Runs the command that has arrived on `link`, or rejects it.
#[inline(never)]
pub(super) fn accept<B: Broker>(
    link: ChannelKey,
    receipt: Receipt,
    payload: &[u8],
    channel: u16,
    cx: &mut Context<'_, B>,
) -> Handled {
    if receipt.is_settled {
        return Err(Fault::link(ILLEGAL_STATE, "a declare or a discharge must be unsettled"));
    }
    let delivery_id = receipt.delivery_id;
    let result = match Message::decode(payload)?.body.value().and_then(TransactionCommand::of) {
        Some(TransactionCommand::Declare { is_distributed: false }) => {
            declare(link, cx).map(|id| {
                let declared = Declared { txn_id: &id.to_wire() };
                put_outcome(delivery_id, 1, DeliveryState::Declared(declared), channel, cx.out);
            })
        }
        Some(TransactionCommand::Declare { is_distributed: true }) => {
            Err(Fault::link(NOT_IMPLEMENTED, "distributed transactions are not supported"))
        }
        Some(TransactionCommand::Discharge { txn_id, fail }) => {
            let id = TransactionId::from_wire(txn_id);
            if !fail && let Err(fault) = check_rights(id, cx) {
                if cx.hold_if_undecided(link, receipt, payload) {
                    return Ok(());
                }
                cx.shared.transactions.fail(id, &fault);
            }
            cx.shared.transactions.discharge(id, fail, Discharge { link, delivery_id })
        }
        None => Err(Fault::link(DECODE_ERROR, "a coordinator takes a declare or a discharge")),
    };
    result.or_else(|fault| reject(receipt, fault, channel, cx.out))
}

fn declare<B: Broker>(link: ChannelKey, cx: &mut Context<'_, B>) -> Handled<TransactionId> {
    let work = cx.shared.transactions.admit(&cx.shared.client, cx.broker)?;
    let serial = cx.shared.next_key(0).incarnation;
    Ok(cx.shared.transactions.begin(serial, link, work))
}

/// Checks that the client may still send what it has sent in an open transaction.
fn check_rights<B: Broker>(id: TransactionId, cx: &Context<'_, B>) -> Handled {
    let Some(transaction) = cx.shared.transactions.open.get(&id) else { return Ok(()) };
    transaction.work.check_tokens(cx.shared.bus.as_deref(), cx.now)?;
    let Some(messages) = &transaction.work.messages else { return Ok(()) };
    let checked = messages.check_rights(&cx.shared.client, &*cx.broker);
    checked.map_err(|error| cx.shared.access_fault(error))
}
