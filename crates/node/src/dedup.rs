//! Ties the keys of deduplication exchanges to the outcome of their publishes.
//!
//! ```text
//!  routed ──▶ key claimed ──▶ all queues accept ──▶ key safe ──▶ peers have it ──▶ confirm
//!                         └─▶ a queue refuses, or there is none ──▶ key released
//! ```
//!
//! The queues confirm to this module instead of the publisher, so the outcome is known even without
//! publisher confirms or after the connection has closed. A *ticket* identifies each tracked
//! publish. A duplicate of a claimed key is not routed, and shares the outcome of the publish that
//! holds the claim.

mod sharing;
mod stored;
#[cfg(test)]
mod tests;
mod tracker;

use std::sync::Arc;

use leveret_engine::drops::Dropped;
use leveret_engine::exchange::deduplication::Candidate;
use leveret_engine::{ChannelKey, Confirm, ConfirmOutcome, Exchange, RouteDecision, Timestamp};
use leveret_frontend::Screening;
use parking_lot::Mutex;

use self::sharing::KeySharing;
#[doc(hidden)]
pub use self::stored::KeyStore;
use self::stored::StoredKeys;
use self::tracker::{Finished, Tracker};
use crate::state::{DEDUP_CHANNEL, ExchangeCell, NodeState, Turn};

/// Tracks the publishes through deduplication exchanges until they are confirmed.
pub(crate) struct Deduplicator {
    state: Arc<NodeState>,
    sharing: Arc<KeySharing>,
    stored: StoredKeys,
    tracker: Mutex<Tracker>,
}

impl Deduplicator {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        let sharing = KeySharing::new(state);
        let stored = StoredKeys::new(state);
        Arc::new(Self { state: Arc::clone(state), sharing, stored, tracker: Mutex::default() })
    }

    pub(crate) fn set_key_store(&self, store: Box<dyn KeyStore>, now: Timestamp) {
        self.stored.open(store, now);
    }

    pub(crate) fn sharing(&self) -> &KeySharing {
        &self.sharing
    }

    /// Notes that a queue refuses tracked publishes only because its leader changed.
    pub(crate) fn mark_retryable(&self, confirm: &Confirm) {
        self.tracker.lock().mark_retryable(confirm);
    }

    /// Decides whether a message with a key passes an exchange.
    pub(crate) fn screen(
        &self,
        exchange: &Arc<ExchangeCell>,
        candidate: &Candidate,
        screening: &mut Screening,
        now: Timestamp,
    ) -> RouteDecision {
        let decision = self.tracker.lock().screen(exchange, candidate, &mut screening.ticket, now);
        screening.is_duplicate |= decision == RouteDecision::Duplicate;
        decision
    }

    /// Takes over the confirm of a routed message that has a ticket, and returns the confirm to
    /// publish it with to each of its queues.
    pub(crate) fn track_publish(
        &self,
        ticket: u64,
        n_queues: usize,
        confirm: Option<(ChannelKey, u64)>,
        turn: &mut Turn<'_>,
    ) -> (ChannelKey, u64) {
        self.tracker.lock().routed(ticket, n_queues, confirm);
        // Routing counts as one confirm, so that a publish without queues finishes too.
        let outcome = ConfirmOutcome::Accepted;
        turn.tracked.push(Confirm { channel: DEDUP_CHANNEL, first_tag: ticket, n: 1, outcome });
        (DEDUP_CHANNEL, ticket)
    }

    /// Applies the queue confirms that a turn has collected for tracked publishes.
    pub(crate) fn confirm_tracked(&self, turn: &mut Turn<'_>) {
        let mut finished = Finished::default();
        {
            let mut tracker = self.tracker.lock();
            turn.unstored.drain(..).for_each(|(confirm, why)| tracker.note_unstored(&confirm, why));
            turn.tracked.drain(..).for_each(|confirm| tracker.confirm(&confirm, &mut finished));
        }
        let Finished { keys, acks, nacks, unstored, retries, dropped } = finished;
        for ((vhost, exchange), cause) in dropped {
            Dropped::at_exchange(turn.dropped(), &vhost, exchange.as_bytes(), cause);
        }
        retries.iter().for_each(|confirm| self.state.letters().retry_if_rejected(confirm));
        keys.iter().for_each(|(exchange, keys)| self.stored.append(exchange, keys, turn.now));
        let keys = keys.into_iter().map(|(exchange, keys)| (exchange.name.clone(), keys)).collect();
        for confirm in self.sharing.share_keys(keys, acks, turn.now).into_iter().chain(nacks) {
            self.state.confirm_publisher(confirm, turn);
        }
        for (confirm, why) in unstored {
            self.state.confirm_unstored(confirm, why, turn);
        }
    }

    /// Forgets the state of a deleted exchange. The caller holds the topology's write lock.
    pub(crate) fn exchange_removed(&self, exchange: &Exchange, now: Timestamp) {
        if let Some(cell) = self.state.exchanges().find(&exchange.vhost, &exchange.name) {
            self.stored.remove(&cell);
        }
        self.state.exchanges().remove(exchange, now);
    }

    /// Notes a new exchange. Peers that learned of it earlier may have keys for it already.
    pub(crate) fn exchange_added(&self, exchange: &Exchange) {
        self.state.exchanges().add(exchange);
        let cell = self.state.exchanges().find(&exchange.vhost, &exchange.name);
        if let Some(cell) = cell.filter(|cell| cell.deduplicates) {
            self.sharing.fetch_keys(std::slice::from_ref(&cell.name));
        }
    }
}
