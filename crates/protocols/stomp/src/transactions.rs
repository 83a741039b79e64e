//! The open transactions of a connection. Their frames have no effect before the COMMIT.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::objects::ObjectCharge;
use leveret_settings::or_unlimited;

use crate::Settings;
use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, StoredFrame};
use crate::handshake::Terms;
use crate::limits::{ITEM_BYTES, TRANSACTION_BYTES_MAX};
use crate::subscriptions::Settle;
use crate::usage::Charge;

#[derive(Debug)]
pub(crate) struct Transaction {
    pub(crate) sends: Vec<StoredFrame>,
    pub(crate) settles: Vec<Settle>,
    pub(crate) charge: Charge,
}

#[derive(Debug, Default)]
pub(crate) struct Transactions {
    open: BTreeMap<Vec<u8>, Transaction>,
    /// The sum over `open`.
    n_bytes: usize,
}

impl Transactions {
    pub(crate) fn begin(
        &mut self,
        frame: Frame<'_>,
        vhost: &Arc<str>,
        object: ObjectCharge,
        terms: &Terms,
    ) -> Outcome {
        let id = id_of(frame)?;
        if self.open.contains_key(&id) {
            return Err(Fault::refuse("Bad transaction", "The transaction has already begun"));
        }
        let charge = Charge::new(&terms.transaction_usage, vhost, object);
        self.open
            .insert(id.clone(), Transaction { sends: Vec::new(), settles: Vec::new(), charge });
        self.charge(&id, id.len(), &terms.settings).map(drop)
    }

    /// Removes the transaction of a COMMIT or ABORT.
    pub(crate) fn take(&mut self, frame: Frame<'_>) -> Outcome<Transaction> {
        let transaction = self.open.remove(&id_of(frame)?).ok_or_else(unknown)?;
        self.n_bytes -= transaction.charge.n_bytes();
        Ok(transaction)
    }

    pub(crate) fn add_send(
        &mut self,
        id: &[u8],
        frame: StoredFrame,
        settings: &Settings,
    ) -> Outcome {
        self.charge(id, frame.n_bytes(), settings)?.sends.push(frame);
        Ok(())
    }

    pub(crate) fn add_settle(&mut self, id: &[u8], settle: Settle, settings: &Settings) -> Outcome {
        self.charge(id, settle.consumer.len(), settings)?.settles.push(settle);
        Ok(())
    }

    pub(crate) fn settles(&self) -> impl Iterator<Item = &Settle> {
        self.open.values().flat_map(|transaction| &transaction.settles)
    }

    /// Returns the numbers of uncommitted SEND frames and of ACK and NACK frames, or `None` without
    /// a transaction.
    pub(crate) fn counts(&self) -> Option<(u64, u64)> {
        let counts = self.open.values().map(|it| (it.sends.len() as u64, it.settles.len() as u64));
        counts.reduce(|(a, b), (c, d)| (a + c, b + d))
    }

    fn charge(
        &mut self,
        id: &[u8],
        content_bytes: usize,
        settings: &Settings,
    ) -> Outcome<&mut Transaction> {
        let transaction = self.open.get_mut(id).ok_or_else(unknown)?;
        let vhost_bytes = transaction.charge.add(ITEM_BYTES + content_bytes);
        self.n_bytes += ITEM_BYTES + content_bytes;
        if self.n_bytes > TRANSACTION_BYTES_MAX {
            let detail =
                format!("Open transactions may hold at most {TRANSACTION_BYTES_MAX} bytes");
            return Err(Fault::fatal("Transaction too large", detail));
        }
        if vhost_bytes as u64 > or_unlimited(settings.max_transaction_bytes.0) {
            let detail = "The vhost's open transactions have reached stomp.max_transaction_bytes";
            return Err(Fault::fatal("Transaction too large", detail));
        }
        if let Err(refusal) = transaction.charge.check_bounds() {
            return Err(Fault::fatal("Transaction too large", refusal.to_string()));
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
