//! The messages of credit mode, between a consumer's connection and its queue.

use super::membership::MemberNotice;
use crate::amendment::AmendError;
use serde::{Deserialize, Serialize};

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

/// A queue's message to a consumer in credit mode or in a group. New variants are added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerNotice {
    /// Answers a probe.
    Report(Report),
    /// Says whether it is the single active consumer. A new leader says so again.
    Active(bool),
    /// One of its messages was settled without the headers and reason of its amendment.
    AmendRefused(AmendError),
    /// Changes its standing in a group of a stream.
    Member(MemberNotice),
}
