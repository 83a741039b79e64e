//! A policy as a user writes it, before its pattern is compiled.

use crate::arguments::{ALL_KINDS, kind_bit};
use crate::auth::{Dialect, Pattern, PatternText, Weight};
use crate::footprint;
use crate::parameter::ParameterValue;
use crate::settings::QueueKind;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The definition of a policy or operator policy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PolicySpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name.
    pub name: Arc<str>,
    /// The pattern of the names to which the policy applies.
    pub pattern: Arc<str>,
    /// The kinds of resource to which the policy applies.
    pub apply_to: ApplyTo,
    /// The priority. Of the matching policies, the one with the highest priority applies.
    pub priority: i64,
    /// The settings, in the order they were given.
    pub definition: Vec<(Arc<str>, ParameterValue)>,
}

impl PolicySpec {
    /// Returns the cost of the policy, including its pattern.
    pub(crate) fn weigh(&self, dialect: Dialect) -> Weight {
        let pattern = Pattern::weigh(&PatternText::new(&self.pattern, dialect));
        Weight { bytes: footprint::policy(&self.name, &self.definition) + pattern.bytes, ..pattern }
    }
}

/// The kinds of resource to which a policy applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplyTo {
    /// Queues and exchanges.
    #[default]
    All,
    /// Classic queues.
    ClassicQueues,
    /// Exchanges.
    Exchanges,
    /// Queues of every type.
    Queues,
    /// Quorum queues.
    QuorumQueues,
    /// Streams.
    Streams,
}

impl ApplyTo {
    /// Returns RabbitMQ's name for the value.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::ClassicQueues => "classic_queues",
            Self::Exchanges => "exchanges",
            Self::Queues => "queues",
            Self::QuorumQueues => "quorum_queues",
            Self::Streams => "streams",
        }
    }

    /// Parses RabbitMQ's name for a value.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let all = [
            Self::All,
            Self::ClassicQueues,
            Self::Exchanges,
            Self::Queues,
            Self::QuorumQueues,
            Self::Streams,
        ];
        all.into_iter().find(|value| value.name() == name)
    }

    pub(super) fn queue_kinds(self) -> u8 {
        match self {
            Self::All | Self::Queues => ALL_KINDS,
            Self::ClassicQueues => kind_bit(QueueKind::Classic),
            Self::Exchanges => 0,
            Self::QuorumQueues => kind_bit(QueueKind::Quorum),
            Self::Streams => kind_bit(QueueKind::Stream),
        }
    }
}
