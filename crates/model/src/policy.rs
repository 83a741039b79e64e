//! Policies and operator policies, and how they are matched to queues and exchanges. `keys`
//! validates a definition, `set` ranks them, and `merge` combines policies with queue arguments.

pub mod federation;
mod keys;
pub(crate) mod merge;
mod set;
pub(crate) mod spec;

use crate::arguments::kind_bit;
use crate::auth::{Dialect, Pattern, PatternText};
use crate::error::BrokerError;
use crate::parameter::ParameterValue;
use crate::settings::QueueKind;
use serde::{Deserialize, Serialize};
use spec::{ApplyTo, PolicySpec};
use std::sync::Arc;

pub use crate::parameter::term::term;
pub(crate) use keys::level_1_key;
pub use merge::effective_definition;
#[cfg(test)]
pub(crate) use set::N_MATCHES;
pub(crate) use set::{Choice, Edit, PolicySet, Ranking, Subject};

/// A policy or an operator policy, with its pattern compiled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name.
    pub name: Arc<str>,
    /// The pattern of the names to which the policy applies.
    pub pattern: Pattern,
    /// The kinds of resource to which the policy applies.
    pub apply_to: ApplyTo,
    /// The priority. Of the matching policies, the one with the highest priority applies.
    pub priority: i64,
    /// The settings, in the order they were given.
    pub definition: Vec<(Arc<str>, ParameterValue)>,
    /// The queue types that support every key, as `1 << QueueKind`.
    queue_kinds: u8,
}

/// Distinguishes policies from operator policies, which support fewer keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyOwner {
    /// An operator policy, managed under `/operator-policies`.
    Operator,
    /// A regular policy, managed under `/policies`.
    User,
}

impl PolicyOwner {
    /// Validates a policy definition.
    ///
    /// # Errors
    /// [`BrokerError::Validation`] for the first invalid key.
    pub fn check(self, definition: &[(Arc<str>, ParameterValue)]) -> Result<(), BrokerError> {
        keys::validate(definition, self)
    }
}

impl Policy {
    /// Validates the definition and compiles the pattern.
    pub(crate) fn new(
        spec: &PolicySpec,
        dialect: Dialect,
        owner: PolicyOwner,
    ) -> Result<Self, BrokerError> {
        owner.check(&spec.definition)?;
        Ok(Self {
            vhost: spec.vhost.clone(),
            name: spec.name.clone(),
            pattern: Pattern::from_committed(&PatternText::new(&spec.pattern, dialect))?,
            apply_to: spec.apply_to,
            priority: spec.priority,
            definition: spec.definition.clone(),
            queue_kinds: keys::supporting_kinds(&spec.definition) & spec.apply_to.queue_kinds(),
        })
    }

    /// Returns the policy as the user wrote it.
    pub(crate) fn as_written(&self) -> PolicySpec {
        PolicySpec {
            vhost: self.vhost.clone(),
            name: self.name.clone(),
            pattern: self.pattern.source().clone(),
            apply_to: self.apply_to,
            priority: self.priority,
            definition: self.definition.clone(),
        }
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&ParameterValue> {
        self.definition.iter().find(|(name, _)| &**name == key).map(|(_, value)| value)
    }

    /// Returns whether the policy applies to a queue. It does not apply at all if the queue's type
    /// does not support one of its keys.
    // rabbitmq: a policy is applicable to a queue type as a whole or not
    #[must_use]
    pub fn applies_to_queue(&self, name: &str, kind: QueueKind) -> bool {
        self.queue_kinds & kind_bit(kind) != 0 && self.pattern.matches(name)
    }

    /// Returns whether the policy applies to an exchange.
    #[must_use]
    pub fn applies_to_exchange(&self, name: &str) -> bool {
        matches!(self.apply_to, ApplyTo::All | ApplyTo::Exchanges) && self.pattern.matches(name)
    }
}

#[cfg(test)]
mod tests;
