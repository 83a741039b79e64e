//! Keeps the safe keys of a standalone broker's deduplication exchanges over a restart.
//!
//! A cluster member fetches its keys from its peers instead. It may miss that an exchange was
//! deleted and declared again, and the old keys would then suppress messages.

use std::sync::{Arc, OnceLock};

use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::dedup::ExchangeName;
use leveret_engine::Timestamp;
use leveret_engine::exchange::deduplication::StampedKey;

use crate::state::{ExchangeCell, NodeState};

/// Storage for the keys of deduplication exchanges. It may lose keys, which lets duplicates
/// through, but never returns those of an exchange that was removed.
#[doc(hidden)]
pub trait KeyStore: Send + Sync {
    /// Passes the keys of `exchanges` to `restore`, oldest first, and removes all other keys.
    fn load(
        &self,
        exchanges: &[ExchangeName],
        restore: &mut dyn FnMut(&ExchangeName, &[StampedKey]),
    );

    /// Adds keys so that they survive the process. At least the newest `capacity` are kept.
    fn append(&self, exchange: &ExchangeName, keys: &[StampedKey], capacity: usize, now: Timestamp);

    /// Removes the keys of an exchange durably.
    fn remove(&self, exchange: &ExchangeName);
}

/// Passes keys between the exchanges and their store.
pub(super) struct StoredKeys {
    state: Arc<NodeState>,
    store: OnceLock<Box<dyn KeyStore>>,
}

impl StoredKeys {
    pub(super) fn new(state: &Arc<NodeState>) -> Self {
        Self { state: Arc::clone(state), store: OnceLock::new() }
    }

    pub(super) fn open(&self, store: Box<dyn KeyStore>, now: Timestamp) {
        let exchanges = self.state.exchanges();
        let stored = exchanges.all().into_iter().filter(|cell| self.stores(cell));
        let names: Vec<_> = stored.map(|cell| cell.name.clone()).collect();
        store.load(&names, &mut |name, keys| exchanges.merge_keys(name, keys, now));
        assert!(self.store.set(store).is_ok(), "a node has one key store");
    }

    /// Stores the keys that `exchange` has committed.
    pub(super) fn append(&self, exchange: &ExchangeCell, keys: &[StampedKey], now: Timestamp) {
        let Some(store) = self.store.get() else { return };
        if !self.stores(exchange) {
            return;
        }
        // Under this lock the exchange is not removed, so its keys cannot outlive it.
        let _topology = self.state.topology().read();
        let current = self.state.exchanges().find(&exchange.name.0, &exchange.name.1);
        if current.is_some_and(|current| std::ptr::eq(&*current, exchange))
            && let Some(capacity) = exchange.with_keys(|seen| seen.capacity())
        {
            store.append(&exchange.name, keys, capacity, now);
        }
    }

    /// The caller holds the topology's write lock.
    pub(super) fn remove(&self, exchange: &ExchangeCell) {
        if let Some(store) = self.store.get()
            && self.stores(exchange)
        {
            store.remove(&exchange.name);
        }
    }

    /// Below level 2 an older release may open the data, and would not remove keys.
    fn stores(&self, exchange: &ExchangeCell) -> bool {
        let peers = self.state.peers();
        exchange.stores_keys
            && peers.membership().is_none()
            && peers.feature_level() >= FeatureLevel::V2
    }
}
