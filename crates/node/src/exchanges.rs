//! What exchanges of some types keep between messages, each behind its own lock: recent messages, headers that were seen.
//!
//! *Invariant:* the lock of an exchange may be taken while the topology is locked, never the other way round; no queue
//! is locked while it is held.

use std::sync::Arc;
use std::task::Waker;

use foldhash::HashMap;
use leveret_cluster::wire::dedup::ExchangeName;
use leveret_engine::exchange::RetainedMessage;
use leveret_engine::exchange::deduplication::{Candidate, SeenKeys, Stamp, StampedKey};
use leveret_engine::{
    BindingSpec, Block, Destination, Exchange, ExchangeState, PublishBatch, QueueId, RouteDecision,
    Timestamp, Topology,
};
use leveret_frontend::Screening;
use leveret_store::MessageStore;
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use crate::effects::{InternalMessage, Turn};
use crate::node::Node;
use crate::queues::QueueCell;

/// What one exchange keeps.
pub(crate) struct ExchangeCell {
    pub(crate) name: ExchangeName,
    state: Mutex<ExchangeState>,
    deduplicates: bool,
    /// Keys of peers with an earlier stamp may belong to a deleted exchange of the same name.
    first_stamp: Stamp,
}

impl ExchangeCell {
    /// The deduplication key that decides whether a message passes now, if there is one.
    pub(crate) fn candidate(&self, properties: &[u8], now: Timestamp) -> Option<Candidate> {
        self.deduplicates.then(|| self.state.lock().candidate(properties, now))?
    }

    /// Runs `work` on the deduplication keys, if the exchange has any.
    pub(crate) fn with_keys<R>(&self, work: impl FnOnce(&mut SeenKeys) -> R) -> Option<R> {
        self.state.lock().seen_mut().map(work)
    }
}

/// All exchanges that keep something. Written when one comes or goes, while the topology is locked for writing.
#[derive(Default)]
pub(crate) struct ExchangeTable {
    inner: RwLock<Inner>,
}

#[derive(Default)]
struct Inner {
    by_name: HashMap<ExchangeName, Arc<ExchangeCell>>,
    /// The first stamp after the latest deletion of a deduplication exchange.
    after_deletions: Stamp,
}

impl ExchangeTable {
    /// Notes an exchange, if it is of a type that keeps something.
    pub(crate) fn add(&self, exchange: &Exchange) {
        let Some(state) = ExchangeState::new(exchange) else { return };
        let (name, deduplicates) = (key(&exchange.vhost, &exchange.name), state.seen().is_some());
        let mut inner = self.inner.write();
        let (state, first_stamp) = (Mutex::new(state), inner.after_deletions);
        let cell = ExchangeCell { name: name.clone(), state, deduplicates, first_stamp };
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

    /// The names of the exchanges that deduplicate.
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
}

fn key(vhost: &Arc<str>, name: &Arc<str>) -> ExchangeName {
    (Arc::clone(vhost), Arc::clone(name))
}

/// Recent messages for a new binding.
pub(crate) struct Replay {
    vhost: Arc<str>,
    to: ReplayTo,
    /// Oldest first.
    messages: Vec<RetainedMessage>,
}

enum ReplayTo {
    Queue(QueueId),
    Exchange(Arc<str>),
}

impl Node {
    /// Notes a new exchange. Peers that learned of it earlier may have keys for it already.
    pub(crate) fn exchange_added(&self, exchange: &Exchange) {
        self.exchanges.add(exchange);
        let cell = self.exchanges.find(&exchange.vhost, &exchange.name);
        if let Some(cell) = cell.filter(|cell| cell.deduplicates) {
            self.fetch_keys(std::slice::from_ref(&cell.name));
        }
    }

    /// Asks an exchange whether a message goes on; `keep` makes the message's one record. If
    /// `screening` has a ticket after routing, the caller must call [`Node::track_publish`].
    pub(crate) fn screen(
        &self,
        exchange: &Exchange,
        properties: &[u8],
        screening: &mut Screening,
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let Some(cell) = self.exchanges.find(&exchange.vhost, &exchange.name) else {
            return RouteDecision::Route;
        };
        let candidate = cell.candidate(properties, now);
        if screening.is_preview && (candidate.is_some() || cell.state.lock().history().is_some()) {
            screening.is_deferred = true;
            return RouteDecision::Route;
        }
        match candidate {
            Some(candidate) => self.dedup.screen(&cell, &candidate, screening, now),
            None => self.pass_cell(&cell, properties, now, keep),
        }
    }

    /// Like [`Node::screen`] for a caller that cannot report the outcome: a key is safe at once.
    pub(crate) fn pass(
        &self,
        exchange: &Exchange,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let Some(cell) = self.exchanges.find(&exchange.vhost, &exchange.name) else {
            return RouteDecision::Route;
        };
        self.pass_cell(&cell, properties, now, keep)
    }

    fn pass_cell(
        &self,
        cell: &ExchangeCell,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let mut state = cell.state.lock();
        match state.admit(properties, now, keep) {
            // In a cluster every node has in memory what came its way: its publishers wait for no other.
            RouteDecision::Kept if self.membership().is_some() => RouteDecision::Route,
            passage => passage,
        }
    }

    /// Gives exchanges the recent messages back that they have in queues of their own. To be called once, when those have
    /// come back.
    pub(crate) fn restore_histories(&self, store: &dyn MessageStore, now: Timestamp) {
        if self.membership().is_some() {
            return;
        }
        for (exchange, queue) in self.stored_histories() {
            self.load_ready(&queue, store, now);
            let messages = queue.queue.lock().ready_messages();
            if let Some(history) = exchange.state.lock().history_mut() {
                history.restore(&messages, now);
            }
        }
    }

    /// The exchanges that store their recent messages, and where.
    fn stored_histories(&self) -> Vec<(Arc<ExchangeCell>, Arc<QueueCell>)> {
        let topology = self.topology.read();
        let exchanges = self.exchanges.inner.read();
        let stored = exchanges.by_name.iter().filter_map(|((vhost, name), cell)| {
            let exchange = topology.vhost(vhost)?.exchange(name)?;
            let own = exchange.backing_queue().filter(|_| !exchange.kind.delays())?;
            Some((Arc::clone(cell), self.queues.get(topology.queue(vhost, &own)?.id)?))
        });
        stored.collect()
    }

    /// Brings all of a queue into memory. What cannot be read is left to whoever reads the store later on, and says so.
    fn load_ready(&self, queue: &Arc<QueueCell>, store: &dyn MessageStore, now: Timestamp) {
        let mut turn = Turn::new(now);
        self.with_queue(queue, &mut turn, |queue, fx| queue.load_ready(fx));
        self.finish(&mut turn);
        while let Some(load) = self.next_load(Waker::noop()) {
            match store.read_chunk(&load.key) {
                Ok(bytes) => _ = self.loaded(load, Some(&bytes), now),
                Err(_) => return self.journal.loads.put_back(load),
            }
        }
    }

    /// What a new binding receives of the exchange's recent messages. The topology is locked for writing, so every
    /// message is either among these or finds the binding.
    // rabbitmq: x-recent-history
    pub(crate) fn replay_of(&self, topology: &Topology, spec: &BindingSpec) -> Option<Replay> {
        let cell = self.exchanges.find(&spec.vhost, &spec.source)?;
        let messages: Vec<_> = cell.state.lock().history()?.messages().cloned().collect();
        if messages.is_empty() {
            return None;
        }
        let to = match &spec.destination {
            Destination::Queue(name) => ReplayTo::Queue(topology.queue(&spec.vhost, name)?.id),
            Destination::Exchange(name) => ReplayTo::Exchange(Arc::clone(name)),
        };
        Some(Replay { vhost: Arc::clone(&spec.vhost), to, messages })
    }

    pub(crate) fn replay(&self, replay: &Replay, turn: &mut Turn<'_>) {
        let now = turn.now;
        match &replay.to {
            ReplayTo::Queue(id) => {
                let Some(cell) = self.queues.get(*id) else { return };
                for message in &replay.messages {
                    let block = message.to_replay_block(now);
                    let incoming = PublishBatch { block, confirms: SmallVec::new() };
                    self.publish(&cell, None, incoming, turn);
                }
            }
            ReplayTo::Exchange(name) => {
                // rabbitmq: newest first, unlike to a queue; seen with 4.3 and 3.10
                for message in replay.messages.iter().rev() {
                    let (block, keys) = (message.to_replay_block(now), message.routing_keys());
                    let message = InternalMessage { exchange: name, keys: &keys, block: &block };
                    self.send(&replay.vhost, &message, |_| true, turn);
                }
            }
        }
    }
}
