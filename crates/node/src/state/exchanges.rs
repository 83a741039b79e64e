//! The state of recent-history and deduplication exchanges. Each exchange has its own lock, which
//! is taken while a message is routed through it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use leveret_cluster::wire::dedup::ExchangeName;
use leveret_engine::exchange::RetainedMessage;
use leveret_engine::exchange::deduplication::{Candidate, SeenKeys, Stamp, StampedKey};
use leveret_engine::{Exchange, ExchangeState, Timestamp};
use leveret_frontend::memory::{Charge, MemoryBudget, MemoryLimits, MemoryUse};
use parking_lot::{Mutex, RwLock};
use tracing::warn;

use super::histories::{HistoryLimit, HistoryReading};

/// The state of one exchange.
pub(crate) struct ExchangeCell {
    pub(crate) name: ExchangeName,
    pub(crate) state: Mutex<ExchangeState>,
    pub(crate) deduplicates: bool,
    /// Whether its keys are to survive a restart.
    pub(crate) stores_keys: bool,
    /// Keys of peers with an earlier stamp may belong to a deleted exchange of the same name.
    first_stamp: Stamp,
    /// Locked under `state`, or alone.
    history: Mutex<HistorySummary>,
    /// Whether it was logged that the node's limit shortens its history.
    has_warned: AtomicBool,
}

/// What follows from the present messages of a history.
struct HistorySummary {
    size: Charge,
    /// Their list, while a replay has it. That of a long history takes megabytes.
    listed: Weak<Vec<RetainedMessage>>,
}

impl ExchangeCell {
    /// Returns the message's deduplication key, if the exchange deduplicates and the message has
    /// one.
    pub(crate) fn candidate(&self, properties: &[u8], now: Timestamp) -> Option<Candidate> {
        self.deduplicates.then(|| self.state.lock().candidate(properties, now))?
    }

    /// Runs `work` on the deduplication keys, if the exchange has any.
    pub(crate) fn with_keys<R>(&self, work: impl FnOnce(&mut SeenKeys) -> R) -> Option<R> {
        self.state.lock().seen_mut().map(work)
    }

    /// Runs `work`, which may change the history, and counts its size.
    pub(crate) fn change<R>(&self, work: impl FnOnce(&mut ExchangeState) -> R) -> R {
        let mut state = self.state.lock();
        let result = work(&mut state);
        if let Some(history) = state.history() {
            let mut summary = self.history.lock();
            summary.size.resize(history.bytes());
            summary.listed = Weak::new();
        }
        result
    }

    /// Returns the messages of the history, oldest first, if there are any.
    pub(crate) fn history(&self) -> Option<Arc<Vec<RetainedMessage>>> {
        let state = self.state.lock();
        let history = state.history().filter(|history| history.bytes() > 0)?;
        let mut summary = self.history.lock();
        let list = || Arc::new(history.messages().cloned().collect());
        let messages = summary.listed.upgrade().unwrap_or_else(list);
        summary.listed = Arc::downgrade(&messages);
        Some(messages)
    }

    fn history_bytes(&self) -> usize {
        self.history.lock().size.bytes()
    }

    /// Evicts at least the oldest quarter of the history, so that many publishes fit afterwards.
    fn shorten_history(&self) {
        self.change(|state| {
            let Some(history) = state.history_mut() else { unreachable!("it has a history") };
            history.shrink_to(history.bytes() / 4 * 3);
        });
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let vhost = &*self.name.0;
            let exchange = &*self.name.1;
            warn!(vhost, exchange, "memory is short; evicting messages from a recent history");
        }
    }
}

/// All stateful exchanges. They are added and removed under the topology's write lock.
#[derive(Default)]
pub(crate) struct ExchangeTable {
    inner: RwLock<Inner>,
    /// Counts all histories. In the node's budget they would keep uploads waiting for good.
    histories: Arc<MemoryBudget>,
    history_limit: Mutex<HistoryLimit>,
}

#[derive(Default)]
struct Inner {
    by_name: HashMap<ExchangeName, Arc<ExchangeCell>>,
    /// The first stamp after the latest deletion of a deduplication exchange.
    after_deletions: Stamp,
}

impl ExchangeTable {
    /// Adds an exchange if its type is stateful.
    pub(crate) fn add(&self, exchange: &Exchange) {
        let Some(state) = ExchangeState::new(exchange) else { return };
        let name = key(&exchange.vhost, &exchange.name);
        let deduplicates = state.seen().is_some();
        let mut inner = self.inner.write();
        let stores_keys = state.stores_keys();
        let state = Mutex::new(state);
        let first_stamp = inner.after_deletions;
        let size = self.histories.charge(MemoryUse::Messages, 0);
        let cell = ExchangeCell {
            name: name.clone(),
            state,
            deduplicates,
            stores_keys,
            first_stamp,
            history: Mutex::new(HistorySummary { size, listed: Weak::new() }),
            has_warned: AtomicBool::new(false),
        };
        inner.by_name.insert(name, Arc::new(cell));
    }

    pub(crate) fn remove(&self, exchange: &Exchange, now: Timestamp) {
        if !exchange.kind.keeps_state() {
            return;
        }
        let mut inner = self.inner.write();
        let removed = inner.by_name.remove(&key(&exchange.vhost, &exchange.name));
        if removed.is_some_and(|cell| cell.deduplicates) {
            inner.after_deletions = inner.after_deletions.max(Stamp::at(now.plus(1)));
        }
    }

    /// Returns the memory of all recent histories, in bytes.
    pub(crate) fn history_bytes(&self) -> usize {
        self.histories.used()
    }

    /// Returns whether they are why the memory alarm is on.
    pub(crate) fn are_histories_blamed(&self) -> bool {
        self.history_limit.lock().are_blamed()
    }

    /// Adjusts the limit of their memory.
    pub(crate) fn limit_histories(&self, reading: HistoryReading, now: Timestamp) {
        let bytes = self.history_limit.lock().review(reading, now);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX).min(MemoryLimits::NONE.total);
        self.histories.set_limits(MemoryLimits::new(bytes, 0));
        self.fit_histories(0);
    }

    /// Shortens the largest histories until they and `further` bytes are within their limit. The
    /// caller must not hold the lock of an exchange.
    pub(crate) fn fit_histories(&self, further: usize) {
        while self.histories.used() + further > self.histories.limits().total {
            let cells = self.all().into_iter().filter(|cell| cell.history_bytes() > 0);
            // The name decides a tie, so that the order of the table does not.
            let largest = cells.max_by_key(|cell| (cell.history_bytes(), cell.name.clone()));
            // The rest belongs to deleted exchanges.
            let Some(largest) = largest else { return };
            largest.shorten_history();
        }
    }

    /// Returns the names of the deduplication exchanges.
    pub(crate) fn deduplicating(&self) -> Vec<ExchangeName> {
        let inner = self.inner.read();
        let cells = inner.by_name.values().filter(|cell| cell.deduplicates);
        cells.map(|cell| cell.name.clone()).collect()
    }

    /// Adds the keys of a peer. An exchange that is unknown here fetches its keys when it is added.
    pub(crate) fn merge_keys(&self, name: &ExchangeName, keys: &[StampedKey], now: Timestamp) {
        let Some(cell) = self.find(&name.0, &name.1) else { return };
        cell.with_keys(|seen| {
            seen.forget_expired(now);
            let is_valid = |key: &&StampedKey| {
                key.stamp >= cell.first_stamp && key.expires_at.is_none_or(|at| now < at)
            };
            keys.iter().filter(is_valid).for_each(|key| seen.merge(*key));
        });
    }

    /// Forgets the deduplication keys of all exchanges.
    pub(crate) fn clear_keys(&self) {
        for cell in self.inner.read().by_name.values() {
            cell.with_keys(SeenKeys::clear);
        }
    }

    pub(crate) fn find(&self, vhost: &Arc<str>, name: &Arc<str>) -> Option<Arc<ExchangeCell>> {
        self.inner.read().by_name.get(&key(vhost, name)).cloned()
    }

    /// Returns all stateful exchanges.
    pub(crate) fn all(&self) -> Vec<Arc<ExchangeCell>> {
        self.inner.read().by_name.values().cloned().collect()
    }
}

fn key(vhost: &Arc<str>, name: &Arc<str>) -> ExchangeName {
    (Arc::clone(vhost), Arc::clone(name))
}
