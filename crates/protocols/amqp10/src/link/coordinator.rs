//! The messages of a link to the transaction coordinator: declare and discharge.
// spec: 4.2 declaring a transaction, 4.3 discharging a transaction

use leveret_amqp10::condition::{DECODE_ERROR, ILLEGAL_STATE, NOT_IMPLEMENTED};
use leveret_amqp10::{Declared, DeliveryState, Message, TransactionCommand};
use leveret_frontend::contract::Broker;
use leveret_model::ChannelKey;

use super::publishing::{put_outcome, reject};
use crate::fault::{Fault, Handled};
use crate::shared::{Context, Receipt};
use crate::transactions::{Discharge, TransactionId, check_rights, declare};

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
