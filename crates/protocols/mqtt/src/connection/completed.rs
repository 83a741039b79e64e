//! The QoS 2 deliveries that a client has completed, until their queue confirms that it has stored
//! their acknowledgements. Before that, a crash or a failover delivers them again.
//!
//! The connection remembers the latest ones for longer, in memory. A new leader may have sent a
//! message again just before the acknowledgement reached it, and that copy can still be on its way.

use std::collections::VecDeque;

use leveret_model::limits::LOOKUP_NUMBERS_MAX;
use leveret_model::queue::lookup::{Found, Lookup, LookupError};

use crate::limits::{COMPLETED_BATCH, COMPLETED_KEPT_MAX, COMPLETED_MAX};
use crate::store::entry::Completed;

#[derive(Default)]
pub(crate) struct Completions {
    /// Oldest first.
    all: VecDeque<Completed>,
    /// How many of the oldest are in the open request for a confirmation.
    n_asked: usize,
    /// Whether one was added since the last request.
    has_new: bool,
    /// The latest that have left `all`, oldest first.
    ended: VecDeque<Completed>,
}

impl Completions {
    pub(crate) fn add(&mut self, delivery: Completed) {
        self.all.push_back(delivery);
        self.has_new = true;
    }

    /// Adds those of an earlier connection.
    pub(crate) fn restore(&mut self, stored: &[Completed]) {
        self.all.extend(stored);
    }

    /// Returns those that the session must store.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Completed> {
        self.all.iter().copied()
    }

    /// Returns those of which this connection may get another copy.
    pub(crate) fn repeatable(&self) -> impl Iterator<Item = Completed> {
        self.all.iter().chain(&self.ended).copied()
    }

    /// Returns whether further QoS 2 deliveries must wait for the open request.
    pub(crate) fn is_full(&self) -> bool {
        self.n_asked > 0 && self.all.len() >= COMPLETED_MAX
    }

    /// Returns the request for a confirmation, if one is due.
    #[inline]
    pub(crate) fn take_request(&mut self) -> Option<Lookup> {
        if !self.has_new || self.n_asked > 0 || self.all.len() < COMPLETED_BATCH {
            return None;
        }
        self.has_new = false;
        self.n_asked = self.all.len().min(LOOKUP_NUMBERS_MAX);
        let positions = self.iter().take(self.n_asked).map(|delivery| delivery.position);
        Some(Lookup::ConfirmRemoval(positions.collect()))
    }

    /// Takes the answer to the request. `window` is the client's window, which is also the
    /// consumer's prefetch.
    pub(crate) fn on_answer(&mut self, answer: &Result<Found, LookupError>, window: usize) {
        let n_asked = std::mem::take(&mut self.n_asked);
        // The messages that the queue still has are redelivered, and are then acknowledged again.
        // If they are not, a restored queue has reused their positions.
        let n_ended = match answer {
            Ok(Found::Done) => n_asked,
            Ok(_) => n_asked.min(self.all.len().saturating_sub(COMPLETED_KEPT_MAX)),
            Err(_) => 0,
        };
        // The messages that a failover can put ahead of a copy: those whose acknowledgements it
        // undoes, those in flight, and those that are prefetched.
        let n_kept = COMPLETED_MAX + 2 * window;
        for delivery in self.all.drain(..n_ended) {
            if self.ended.len() >= n_kept {
                self.ended.pop_front();
            }
            self.ended.push_back(delivery);
        }
    }

    /// Stands in for the answer where the cluster cannot give one, and keeps only the latest.
    pub(crate) fn forget_oldest(&mut self) {
        self.n_asked = 0;
        self.all.drain(..self.all.len().saturating_sub(COMPLETED_MAX));
    }
}
