//! The state that the MQTT connections of a node share with each other and with its worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use leveret_frontend::contract::Broker;
use leveret_model::Topology;
use leveret_model::names::MQTT_STORE;
use parking_lot::Mutex;

use crate::Settings;
use crate::store::Store;
use crate::store::entry::Owner;
use crate::store::payload::RetainedStorage;

/// A store's lock is taken after the topology's, and the node is never called under it.
pub(crate) type SharedStore = Arc<Mutex<Store>>;

/// The settings and the stores of one node.
pub struct Hub {
    pub(crate) settings: Settings,
    storage: RetainedStorage,
    pub(crate) token: u64,
    pub(crate) bell: Arc<Bell>,
    stores: Mutex<BTreeMap<Arc<str>, SharedStore>>,
    /// Tells whether the node has reached feature level 3.
    is_at_level_3: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl Hub {
    /// Creates the state of a process. `token` is random, and tells it from all other processes.
    #[must_use]
    pub fn new(settings: Settings, token: u64) -> Arc<Self> {
        Self::with_storage(settings, RetainedStorage::default(), token)
    }

    /// Like [`Self::new`], with a memory limit and a disk for retained messages.
    #[must_use]
    pub fn with_storage(settings: Settings, storage: RetainedStorage, token: u64) -> Arc<Self> {
        Arc::new(Self {
            settings,
            storage,
            token,
            bell: Arc::default(),
            stores: Mutex::default(),
            is_at_level_3: OnceLock::new(),
        })
    }

    /// Lets the stores use the formats of feature level 3 while `is_reached` says so.
    pub fn watch_level_3(&self, is_reached: impl Fn() -> bool + Send + Sync + 'static) {
        self.is_at_level_3.get_or_init(|| Box::new(is_reached));
    }

    pub(crate) fn replicates_replays(&self) -> bool {
        self.is_at_level_3.get().is_some_and(|is_reached| is_reached())
    }

    /// Returns whether all writes to the stores are durable.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.stores.lock().values().all(|store| store.lock().journal.is_idle())
    }

    /// Returns a vhost's store. One whose stream has been deleted is retired and replaced, so that
    /// nothing of it reaches a later vhost with the same name.
    pub(crate) fn store(&self, vhost: &Arc<str>, topology: &Topology) -> SharedStore {
        let new = || {
            let mut store = Store::new(Arc::clone(vhost), self.token, Arc::clone(&self.bell));
            store.index.expiry_s_max = Some(self.settings.max_session_expiry_interval_seconds);
            store.storage.clone_from(&self.storage);
            Arc::new(Mutex::new(store))
        };
        let stream = topology.queue(vhost, MQTT_STORE).map(|queue| queue.id);
        let mut stores = self.stores.lock();
        let store = stores.entry(Arc::clone(vhost)).or_insert_with(new);
        if store.lock().stream.is_some_and(|known| Some(known) != stream) {
            std::mem::replace(store, new()).lock().retire();
        }
        store.lock().stream = stream;
        Arc::clone(store)
    }

    /// Drops the stores of the vhosts that fail the test.
    pub(crate) fn retain_stores(&self, keep: impl Fn(&str) -> bool) {
        self.stores.lock().retain(|vhost, _| keep(vhost));
    }

    /// Returns this process as the owner of entries.
    pub(crate) fn owner(&self, broker: &impl Broker) -> Owner {
        Owner::new(self.token, broker.environment().process)
    }

    /// Returns whether a process may still have clients.
    pub(crate) fn is_running(&self, owner: Owner, broker: &impl Broker) -> bool {
        owner.token == self.token || owner.process().is_some_and(|it| broker.is_running(it))
    }
}

/// Tells the worker which vhosts have work for it.
#[derive(Default)]
pub(crate) struct Bell(Mutex<Calls>);

#[derive(Default)]
struct Calls {
    vhosts: BTreeSet<Arc<str>>,
    worker: Option<Waker>,
}

impl Bell {
    pub(crate) fn connect(&self, worker: Waker) {
        self.0.lock().worker = Some(worker);
    }

    pub(crate) fn ring(&self, vhost: &Arc<str>) {
        let mut calls = self.0.lock();
        if let Some(worker) = calls.worker.as_ref()
            && calls.vhosts.is_empty()
        {
            worker.wake_by_ref();
        }
        calls.vhosts.insert(Arc::clone(vhost));
    }

    pub(crate) fn take(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.0.lock().vhosts)
    }
}
