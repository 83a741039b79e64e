//! Credit mode: a consumer receives only as many messages as its client has granted, whether or not
//! it acknowledges them. Settling returns no credit.
//!
//! The client's connection sends [`Flow`]s. Each replaces the previous one, so a repeat is
//! harmless, and a consumer that starts or resumes has no credit until the next.

use super::consumers::{ASSIGN_WINDOW_RECORDS, ConsumerSpec};
use crate::ids::ConsumerId;
use crate::queue::storage::ops::OpIndex;
use std::collections::BTreeSet;

pub use leveret_model::queue::{CREDIT_ARGUMENT, ConsumerNotice, Flow, Probe, Report};

/// The queue's state of a consumer in credit mode.
#[derive(Debug, Default)]
pub(in crate::queue) struct Grant {
    number: u64,
    /// The messages that it has taken since it started or resumed.
    n_taken: u64,
    /// The value that `n_taken` may reach.
    limit: u64,
    probe: Probe,
    /// The value of `n_taken` at which an echo is due.
    pub(in crate::queue) echo_at: u64,
    /// The queue's last op when the probe arrived. A drain waits for its messages to be visible.
    pub(in crate::queue) asked_at: OpIndex,
    /// The last [`ConsumerNotice::Active`].
    pub(in crate::queue) was_active: Option<bool>,
}

/// The consumers that a queue may have to notify.
#[derive(Debug, Default)]
pub(in crate::queue) struct Watch {
    pub(in crate::queue) pending: BTreeSet<ConsumerId>,
    /// The single active consumer at the last check.
    pub(in crate::queue) active: Option<ConsumerId>,
}

impl Grant {
    /// Returns the initial state of a consumer, or `None` unless it is in credit mode.
    pub(super) fn of(spec: &ConsumerSpec) -> Option<Box<Self>> {
        spec.arguments.contains_key(CREDIT_ARGUMENT).then(Box::default)
    }

    /// Returns the part of the last flow that is still outstanding.
    pub(in crate::queue) fn flow(&self) -> Flow {
        let credit = self.limit.saturating_sub(self.n_taken);
        Flow { number: self.number, credit, probe: self.probe }
    }

    pub(in crate::queue) fn n_taken(&self) -> u64 {
        self.n_taken
    }

    /// Returns how many messages may be assigned at a time.
    pub(super) fn window(&self) -> u32 {
        self.flow().credit.min(ASSIGN_WINDOW_RECORDS.into()) as u32
    }

    /// Applies a flow whose credit starts after `n_seen` taken messages, or after all of them.
    pub(in crate::queue) fn set(&mut self, flow: Flow, n_seen: Option<u64>) {
        self.limit = n_seen.unwrap_or(self.n_taken).saturating_add(flow.credit);
        (self.number, self.probe) = (flow.number, flow.probe);
    }

    pub(super) fn spend(&mut self, n: u32) {
        self.n_taken += u64::from(n);
        debug_assert!(self.n_taken <= self.limit, "a consumer has exceeded its credit");
    }

    /// Ends the probe, and voids the credit if it was a drain.
    pub(in crate::queue) fn answer(&mut self, available: u64) -> Report {
        let is_drained = std::mem::take(&mut self.probe) == Probe::Drain;
        if is_drained {
            self.limit = self.n_taken;
        }
        Report { number: self.number, available, is_drained }
    }
}
