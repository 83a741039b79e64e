//! Credit mode: a consumer receives only as many messages as its client has granted, whether or not
//! it acknowledges them. Settling returns no credit.
//!
//! The client's connection sends [`Flow`]s. Each replaces the previous one, so a repeat is
//! harmless, and a consumer that starts or resumes has no credit until the next.

use super::consumers::{ASSIGN_WINDOW_RECORDS, ConsumerSpec};
use crate::amendment::AmendError;
use crate::ids::ConsumerId;
use crate::queue::storage::ops::OpIndex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The argument that the broker adds to a consumer in credit mode, for the queue's leader.
pub const CREDIT_ARGUMENT: &str = "x-leveret-credit";

/// A consumer's credit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// Counts the consumer's flows from 1; 0 means that it has had none.
    pub number: u64,
    /// The number of messages that it may still receive.
    pub credit: u64,
    /// The report that it waits for.
    pub probe: Probe,
}

/// A request for a [`Report`]. A greater one also answers the lesser.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Probe {
    /// No report.
    #[default]
    None,
    /// A report after the messages that are assigned now.
    Echo,
    /// A report once the credit is spent or no message is available. The rest is then void.
    Drain,
}

/// The answer to a [`Probe`]. It follows the deliveries that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The number of the flow that it answers.
    pub number: u64,
    /// The number of ready messages, or of those after the consumer's offset in a stream.
    pub available: u64,
    /// Whether the remaining credit of that flow is void.
    pub is_drained: bool,
}

/// A queue's message to a consumer in credit mode. New variants are added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerNotice {
    /// Answers a probe.
    Report(Report),
    /// Says whether it is the single active consumer. A new leader says so again.
    Active(bool),
    /// One of its messages was settled without the headers and reason of its amendment.
    AmendRefused(AmendError),
}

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
