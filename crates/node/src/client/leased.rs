//! Holds back the deliveries of one connection while its node has no lease. Hot path.
//!
//! The other nodes requeue the messages of a node that is paused or cut off. Its copies of them,
//! in the inboxes of proxied consumers and in unwritten output, must not reach a client afterwards.

use leveret_engine::Timestamp;
use leveret_frontend::Output;

use super::ready::ReadyConsumers;
use crate::state::{NodeState, Ready};

/// Whether the output of a session may be written to its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputState {
    /// It may be written.
    Writable,
    /// It contains deliveries that must wait for a lease. The session is woken then.
    Held,
    /// It contains deliveries that may have gone to other consumers. They cannot be taken out of
    /// the stream, so the connection must be dropped.
    Stale,
}

/// The deliveries of one connection that are valid only while its node has a lease.
#[derive(Default)]
pub(super) struct LeasedDeliveries {
    /// The notifications of proxied consumers that wait for the node to serve clients again.
    parked: Vec<Ready>,
    /// The end of the last such delivery in the output, as in [`Output::total`].
    upto: u64,
    /// The node's interruptions before the oldest unwritten delivery was taken.
    n_interruptions: u64,
    /// The number of messages that the client has fetched with `basic.get`.
    n_fetched: u64,
}

impl LeasedDeliveries {
    /// Prepares for a turn that may add deliveries to `out`.
    #[inline]
    pub(super) fn begin(&mut self, state: &NodeState, out: &Output) {
        if !self.is_unwritten(out) {
            self.n_interruptions = state.n_interruptions();
        }
    }

    /// Records that `out` ends with such a delivery.
    #[inline]
    pub(super) fn mark(&mut self, out: &Output) {
        self.upto = out.total();
    }

    /// Marks the output if the count of fetched messages has grown.
    #[inline]
    pub(super) fn note_fetched(&mut self, n_fetched: u64, out: &Output) {
        if std::mem::replace(&mut self.n_fetched, n_fetched) != n_fetched {
            self.mark(out);
        }
    }

    pub(super) fn park(&mut self, entry: Ready) {
        self.parked.push(entry);
    }

    /// Returns whether a notification must be parked. It may not overtake parked ones.
    #[inline]
    pub(super) fn must_park(&self, state: &NodeState, now: Timestamp) -> bool {
        !self.parked.is_empty() || !serves_proxied(state, now)
    }

    /// Returns the parked notifications to the front of `ready` if the node serves clients.
    #[inline]
    pub(super) fn unpark(&mut self, state: &NodeState, ready: &mut ReadyConsumers, now: Timestamp) {
        if !self.parked.is_empty() && serves_proxied(state, now) {
            std::mem::take(&mut self.parked).into_iter().rev().for_each(|it| ready.push_front(it));
        }
    }

    #[inline]
    pub(super) fn is_unwritten(&self, out: &Output) -> bool {
        out.total() - (out.len() as u64) < self.upto
    }

    /// Returns the state of an output with unwritten deliveries.
    pub(super) fn output_state(&self, state: &NodeState, now: Timestamp) -> OutputState {
        // An interruption is counted before the next lease is set, so read the lease first.
        let may_deliver = state.may_deliver(now);
        if state.n_interruptions() != self.n_interruptions {
            OutputState::Stale
        } else if may_deliver {
            OutputState::Writable
        } else {
            OutputState::Held
        }
    }
}

#[inline]
fn serves_proxied(state: &NodeState, now: Timestamp) -> bool {
    state.may_deliver(now) && state.is_current(now)
}
