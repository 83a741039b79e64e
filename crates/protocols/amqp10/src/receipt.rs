//! The facts by which a client's transfer is answered, and the dispositions that answer it.

use leveret_amqp10::{DeliveryState, Disposition, Outcome, Role, TransactionalState};
use leveret_frontend::Output;

use crate::fault::{Fault, Handled};

/// The fields of a transfer that its message still needs when it is complete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    pub(crate) delivery_id: u32,
    pub(crate) is_settled: bool,
    pub(crate) is_batch: bool,
    pub(crate) transaction: Option<TransactionId>,
}

/// Names a transaction on its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransactionId {
    /// Tells the transactions of different connections apart. It is never 0.
    pub(crate) nonce: u32,
    /// The serial of the key under which the commit publishes.
    pub(crate) serial: u32,
}

/// The part that a request to `$management` has in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Enlistment {
    pub(crate) transaction: TransactionId,
    pub(crate) run: RequestRun,
}

/// The runs of such a request. Only the last has an effect, besides renewing locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestRun {
    /// It has arrived, and the client gets the response.
    Stage,
    /// The commit makes sure that it can succeed.
    Check,
    /// The commit's messages are stored.
    Apply,
}

impl TransactionId {
    /// No transaction has this id.
    pub(crate) const UNKNOWN: Self = Self { nonce: 0, serial: 0 };

    /// Reads a client's `txn-id`. One of another length names no transaction.
    pub(crate) fn from_wire(bytes: &[u8]) -> Self {
        let bits = bytes.try_into().map_or(0, u64::from_be_bytes);
        Self { nonce: (bits >> 32) as u32, serial: bits as u32 }
    }

    pub(crate) fn to_wire(self) -> [u8; 8] {
        (u64::from(self.nonce) << 32 | u64::from(self.serial)).to_be_bytes()
    }

    /// Returns the transaction that the state of a transfer names.
    #[inline]
    pub(crate) fn of(state: Option<&DeliveryState<'_>>) -> Option<Self> {
        let Some(DeliveryState::Transactional(state)) = state else { return None };
        Some(Self::from_wire(state.txn_id))
    }

    /// Tells the client the outcome that a message has in this transaction.
    pub(crate) fn put_outcome(
        self,
        receipt: Receipt,
        outcome: Outcome<'_>,
        channel: u16,
        out: &mut Output,
    ) {
        if !receipt.is_settled {
            let state = TransactionalState { txn_id: &self.to_wire(), outcome: Some(outcome) };
            put_outcome(receipt.delivery_id, 1, DeliveryState::Transactional(state), channel, out);
        }
    }
}

/// Rejects one message. The client would not learn of that for a pre-settled one, so its link ends.
#[cold]
pub(crate) fn reject(
    receipt: Receipt,
    fault: Box<Fault>,
    channel: u16,
    out: &mut Output,
) -> Handled {
    if receipt.is_settled {
        return Err(fault);
    }
    let state = DeliveryState::Rejected(Some(fault.to_error()));
    put_outcome(receipt.delivery_id, 1, state, channel, out);
    Ok(())
}

/// Settles `n` of the client's deliveries.
pub(crate) fn put_outcome(
    first: u32,
    n: u32,
    state: DeliveryState<'_>,
    channel: u16,
    out: &mut Output,
) {
    let last = (n > 1).then(|| first.wrapping_add(n - 1));
    let state = Some(state);
    Disposition { role: Role::Receiver, first, last, settled: true, state, batchable: false }
        .put(out.buf(), channel);
}
