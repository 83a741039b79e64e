//! The state that some exchange types keep between messages, and its effect on routing. It is not
//! part of the topology: it lives with the messages and is dropped with the exchange.

use super::Exchange;
use super::deduplication::{Candidate, PERSISTENCE, SeenKeys};
use super::delay::delay_of;
use super::history::History;
use super::{ExchangeKind, check};
use crate::block::Block;
use crate::time::Timestamp;
use leveret_codec::{Properties, Table, Value};

/// A stateful exchange's decision about a message that is being routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDecision {
    /// Route the message to the exchange's destinations.
    Route,
    /// Route the message to the destinations, and also store it in the backing queue.
    Kept,
    /// Store the message in the backing queue until it is due.
    Held,
    /// Drop the message as a duplicate.
    Duplicate,
}

/// The state of an exchange, as needed by its type and by the underlying type of a delayed
/// exchange.
#[derive(Debug, Default)]
pub struct ExchangeState {
    delays: bool,
    seen: Option<SeenKeys>,
    history: Option<History>,
    /// Whether the history is also stored in a backing queue.
    stored: bool,
    stores_keys: bool,
}

impl ExchangeState {
    /// Creates the empty state of an exchange. Returns `None` for a stateless type.
    #[must_use]
    pub fn new(exchange: &Exchange) -> Option<Self> {
        let stored = exchange.kind == ExchangeKind::RecentHistory && exchange.durable;
        let persistence = exchange.arguments.get(PERSISTENCE).and_then(Value::as_str);
        let may_store_keys = exchange.durable && persistence != Some("memory");
        let state = || {
            let state = Self::for_kind(exchange.kind, &exchange.arguments);
            Self { stored, stores_keys: may_store_keys && state.seen.is_some(), ..state }
        };
        exchange.kind.keeps_state().then(state)
    }

    fn for_kind(kind: ExchangeKind, arguments: &Table) -> Self {
        match kind {
            ExchangeKind::DelayedMessage => Self {
                delays: true,
                ..Self::for_kind(
                    check::delayed_kind(arguments).unwrap_or(ExchangeKind::Direct),
                    arguments,
                )
            },
            ExchangeKind::Deduplication => {
                Self { seen: Some(SeenKeys::new(arguments)), ..Self::default() }
            }
            ExchangeKind::RecentHistory => {
                Self { history: Some(History::new(arguments)), ..Self::default() }
            }
            _ => Self::default(),
        }
    }

    /// Returns the deduplication key that decides whether the message is routed now, if there is
    /// one. In that case the node claims it through [`Self::seen_mut`] and does not call
    /// [`Self::admit`].
    #[must_use]
    pub fn candidate(&self, properties: &[u8], now: Timestamp) -> Option<Candidate> {
        let seen = self.seen.as_ref()?;
        let headers = Properties::new(properties).headers();
        let is_held = self.delays && delay_of(headers).is_some();
        if is_held { None } else { seen.candidate(Properties::new(properties), now) }
    }

    /// Decides how a message is routed. `keep` builds its record if it has to be retained. A
    /// deduplication key is remembered immediately, whether or not a queue accepts the message.
    pub fn admit(
        &mut self,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let headers = Properties::new(properties).headers();
        if self.holds(properties) {
            return RouteDecision::Held;
        }
        if let Some(seen) = &mut self.seen
            && seen.is_duplicate(Properties::new(properties), now)
        {
            return RouteDecision::Duplicate;
        }
        if let Some(history) = &mut self.history
            && History::should_retain(headers)
        {
            history.keep(keep(), now);
            if self.stored {
                return RouteDecision::Kept;
            }
        }
        RouteDecision::Route
    }

    /// Whether the exchange would hold a message until it is due.
    #[doc(hidden)]
    #[must_use]
    pub fn holds(&self, properties: &[u8]) -> bool {
        self.delays && delay_of(Properties::new(properties).headers()).is_some()
    }

    /// Returns the history, if the exchange has one.
    #[must_use]
    pub fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    /// Returns the history mutably, to restore stored messages.
    pub fn history_mut(&mut self) -> Option<&mut History> {
        self.history.as_mut()
    }

    /// Whether the exchange's deduplication keys are to survive a restart.
    #[doc(hidden)]
    #[must_use]
    pub fn stores_keys(&self) -> bool {
        self.stores_keys
    }

    /// Returns the deduplication cache, if the exchange has one.
    #[must_use]
    pub fn seen(&self) -> Option<&SeenKeys> {
        self.seen.as_ref()
    }

    /// Returns the deduplication cache mutably, to claim and merge keys.
    pub fn seen_mut(&mut self) -> Option<&mut SeenKeys> {
        self.seen.as_mut()
    }
}
