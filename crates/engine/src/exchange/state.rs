//! What an exchange of some types keeps between messages, and its part in routing one. It is not
//! part of the topology: it lives where the messages are, and dies with the exchange.

use super::Exchange;
use super::deduplication::{Candidate, SeenKeys};
use super::delay::delay_of;
use super::history::History;
use super::{ExchangeKind, check};
use crate::block::Block;
use crate::time::Timestamp;
use leveret_codec::{Properties, Table};

/// What such an exchange says to a message that is being routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteDecision {
    /// It goes to the exchange's destinations.
    Route,
    /// It goes to the exchange's destinations, and into the exchange's own queue.
    Kept,
    /// It waits in the exchange's own queue until it is due.
    Held,
    /// It is a duplicate and goes nowhere.
    Duplicate,
}

/// What an exchange keeps: nothing but what its type, and the type behind a delay, needs.
#[derive(Debug, Default)]
pub struct ExchangeState {
    delays: bool,
    seen: Option<SeenKeys>,
    history: Option<History>,
    /// Whether the exchange has a queue of its own for its history.
    stored: bool,
}

impl ExchangeState {
    /// The empty state of an exchange; `None` for one of a type that keeps nothing.
    #[must_use]
    pub fn new(exchange: &Exchange) -> Option<Self> {
        let stored = exchange.kind == ExchangeKind::RecentHistory && exchange.durable;
        let state = || Self { stored, ..Self::of(exchange.kind, &exchange.arguments) };
        exchange.kind.keeps_state().then(state)
    }

    fn of(kind: ExchangeKind, arguments: &Table) -> Self {
        match kind {
            ExchangeKind::DelayedMessage => Self {
                delays: true,
                ..Self::of(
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

    /// The deduplication key that decides whether a message passes now, if there is one. A node
    /// claims it through [`Self::seen_mut`] and does not call [`Self::admit`].
    #[must_use]
    pub fn candidate(&self, properties: &[u8], now: Timestamp) -> Option<Candidate> {
        let (seen, headers) = (self.seen.as_ref()?, Properties::new(properties).headers());
        let is_held = self.delays && delay_of(headers).is_some();
        if is_held { None } else { seen.candidate(headers, now) }
    }

    /// Lets a message pass, or not. `keep` makes the one record of the message, should it be kept.
    /// A deduplication key is remembered at once, whatever becomes of the message.
    pub fn admit(
        &mut self,
        properties: &[u8],
        now: Timestamp,
        keep: impl FnOnce() -> Block,
    ) -> RouteDecision {
        let headers = Properties::new(properties).headers();
        if self.delays && delay_of(headers).is_some() {
            return RouteDecision::Held;
        }
        if let Some(seen) = &mut self.seen
            && seen.is_duplicate(headers, now)
        {
            return RouteDecision::Duplicate;
        }
        if let Some(history) = &mut self.history
            && History::wants(headers)
        {
            history.keep(keep(), now);
            if self.stored {
                return RouteDecision::Kept;
            }
        }
        RouteDecision::Route
    }

    /// The last messages, where the exchange has a history.
    #[must_use]
    pub fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    /// The same, to be given back what was stored.
    pub fn history_mut(&mut self) -> Option<&mut History> {
        self.history.as_mut()
    }

    /// The deduplication headers that were seen, where the exchange looks at them.
    #[must_use]
    pub fn seen(&self) -> Option<&SeenKeys> {
        self.seen.as_ref()
    }

    /// The same, to claim and merge keys.
    pub fn seen_mut(&mut self) -> Option<&mut SeenKeys> {
        self.seen.as_mut()
    }
}
