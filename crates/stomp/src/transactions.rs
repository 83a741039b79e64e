//! The open transactions of a connection. Their frames have no effect before the COMMIT.

use std::collections::BTreeMap;

use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, StoredFrame};
use crate::limits::{ITEM_BYTES, TRANSACTION_BYTES_MAX};
use crate::subscriptions::Settle;

#[derive(Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) sends: Vec<StoredFrame>,
    pub(crate) settles: Vec<Settle>,
    n_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    open: BTreeMap<Vec<u8>, Transaction>,
    /// The sum over `open`.
    n_bytes: usize,
}

impl Transactions {
    pub(crate) fn begin(&mut self, frame: Frame<'_>) -> Outcome {
        let id = id_of(frame)?;
        if self.open.contains_key(&id) {
            return Err(Fault::refuse("Bad transaction", "The transaction has already begun"));
        }
        self.open.insert(id.clone(), Transaction::default());
        self.charge(&id, id.len()).map(drop)
    }

    /// Removes the transaction of a COMMIT or ABORT.
    pub(crate) fn take(&mut self, frame: Frame<'_>) -> Outcome<Transaction> {
        let transaction = self.open.remove(&id_of(frame)?).ok_or_else(unknown)?;
        self.n_bytes -= transaction.n_bytes;
        Ok(transaction)
    }

    pub(crate) fn add_send(&mut self, id: &[u8], frame: StoredFrame) -> Outcome {
        self.charge(id, frame.n_bytes())?.sends.push(frame);
        Ok(())
    }

    pub(crate) fn add_settle(&mut self, id: &[u8], settle: Settle) -> Outcome {
        self.charge(id, settle.consumer.len())?.settles.push(settle);
        Ok(())
    }

    /// Returns the numbers of uncommitted SEND frames and of ACK and NACK frames, or `None` without
    /// a transaction.
    pub(crate) fn counts(&self) -> Option<(u64, u64)> {
        let counts = self.open.values().map(|it| (it.sends.len() as u64, it.settles.len() as u64));
        counts.reduce(|(a, b), (c, d)| (a + c, b + d))
    }

    fn charge(&mut self, id: &[u8], content_bytes: usize) -> Outcome<&mut Transaction> {
        let transaction = self.open.get_mut(id).ok_or_else(unknown)?;
        transaction.n_bytes += ITEM_BYTES + content_bytes;
        self.n_bytes += ITEM_BYTES + content_bytes;
        if self.n_bytes > TRANSACTION_BYTES_MAX {
            let detail =
                format!("Open transactions may hold at most {TRANSACTION_BYTES_MAX} bytes");
            return Err(Fault::fatal("Transaction too large", detail));
        }
        Ok(transaction)
    }
}

fn id_of(frame: Frame<'_>) -> Outcome<Vec<u8>> {
    let missing =
        || Fault::refuse("Missing transaction", "The frame must include a 'transaction' header");
    Ok(frame.get("transaction").ok_or_else(missing)?.into_owned())
}

fn unknown() -> Box<Fault> {
    Fault::refuse("Bad transaction", "Invalid transaction identifier")
}
