//! Gives wills the ids by which queues recognise the retry of one that another queue has refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::contract::Broker;
use leveret_model::record::send_id::SendId;

use crate::store::Store;
use crate::store::entry::{Kind, Stamp};

/// The ids of the wills that one process publishes in one vhost.
#[derive(Default)]
pub(crate) struct WillIds {
    sender: Option<u64>,
    n_wills: u64,
    /// The serial of each published will that may still be in the store, by its key and stamp.
    serials: BTreeMap<(Arc<str>, Stamp), u64>,
    finished_below: u64,
}

impl WillIds {
    /// Forgets the wills that have left the store, and so cannot be retried.
    pub(crate) fn forget_finished(&mut self, store: &Store) {
        self.serials.retain(|(key, stamp), _| {
            store.get(Kind::Will, key).is_some_and(|(current, _)| current == *stamp)
        });
        self.finished_below = self.serials.values().copied().min().unwrap_or(self.n_wills + 1);
    }

    /// Returns the id of an attempt to publish a will, if queues understand it.
    pub(crate) fn of(
        &mut self,
        key: &Arc<str>,
        stamp: Stamp,
        broker: &mut impl Broker,
    ) -> Option<SendId> {
        if !broker.environment().level.supports_send_ids() {
            return None;
        }
        let sender =
            *self.sender.get_or_insert_with(|| u128::from_le_bytes(broker.random()) as u64);
        let serial = *self.serials.entry((Arc::clone(key), stamp)).or_insert(self.n_wills + 1);
        self.n_wills = self.n_wills.max(serial);
        Some(SendId {
            sender,
            term: 0,
            serial,
            key: serial,
            finished_below: self.finished_below,
            moved: None,
        })
    }
}
