//! Exchanges, and the routing of each exchange type. A type consists of a variant of
//! `ExchangeType`, a variant of `Index` and a module.

pub(crate) mod binding;
pub(crate) mod check;
pub(crate) mod consistent_hash;
pub(crate) mod counters;
pub mod deduplication;
pub mod delay;
pub(crate) mod direct;
pub(crate) mod fanout;
pub mod federation;
pub(crate) mod hash;
pub(crate) mod headers;
#[doc(hidden)]
pub mod history;
pub(crate) mod modulus_hash;
pub(crate) mod random;
pub(crate) mod retained;
pub(crate) mod routed;
#[doc(hidden)]
pub mod rules;
pub(crate) mod state;
pub(crate) mod targets;
pub(crate) mod topic;

mod index;

use crate::error::ResourceName;
use crate::policy::Policy;
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::renamed::exchange::*;
pub use counters::ExchangeCounters;
pub use deduplication::SeenKeys;
pub use history::History;
pub(crate) use index::Index;
pub use retained::RetainedMessage;
pub use state::{ExchangeState, RouteDecision};

/// The type of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ExchangeKind {
    /// Routes by exact key.
    Direct,
    /// Routes to every binding.
    Fanout,
    /// Routes by header values.
    Headers,
    /// Routes by wildcard patterns.
    Topic,
    /// Routes to one weighted destination, by a hash of the key, a header or a property.
    ConsistentHash,
    /// Routes like another type, after the delay given in a header.
    DelayedMessage,
    /// Routes to one random binding. Unlike in RabbitMQ, queues on other nodes are eligible too.
    LocalRandom,
    /// Routes to every binding, unless the message's deduplication header was seen before.
    Deduplication,
    /// Routes to one destination, by a hash of the keys.
    ModulusHash,
    /// Routes to one random binding.
    Random,
    /// Routes to every binding, and replays the last messages to each new binding.
    RecentHistory,
}

impl ExchangeKind {
    /// All types, in RabbitMQ's listing order.
    pub const ALL: [Self; 11] = [
        Self::Direct,
        Self::Fanout,
        Self::Headers,
        Self::Topic,
        Self::ConsistentHash,
        Self::DelayedMessage,
        Self::LocalRandom,
        Self::Deduplication,
        Self::ModulusHash,
        Self::Random,
        Self::RecentHistory,
    ];

    /// Returns the type's name on the wire.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Headers => "headers",
            Self::Topic => "topic",
            Self::ConsistentHash => "x-consistent-hash",
            Self::DelayedMessage => "x-delayed-message",
            Self::LocalRandom => "x-local-random",
            Self::Deduplication => "x-message-deduplication",
            Self::ModulusHash => "x-modulus-hash",
            Self::Random => "x-random",
            Self::RecentHistory => "x-recent-history",
        }
    }

    /// Parses a case-sensitive type name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns whether exchanges of this type delay messages in a backing queue.
    #[must_use]
    pub fn delays(self) -> bool {
        self == Self::DelayedMessage
    }

    /// Returns whether exchanges of this type have an [`ExchangeState`].
    #[must_use]
    pub fn keeps_state(self) -> bool {
        matches!(self, Self::DelayedMessage | Self::Deduplication | Self::RecentHistory)
    }
}

/// The type of an exchange, including those that the released [`ExchangeKind`] cannot name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeType {
    Basic(ExchangeKind),
    /// `x-federation-upstream`.
    FederationUpstream,
    /// `x-service-bus-topic`.
    Rules,
}

impl ExchangeType {
    /// Parses a case-sensitive type name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name {
            federation::TYPE => Some(Self::FederationUpstream),
            rules::TYPE => Some(Self::Rules),
            _ => ExchangeKind::parse(name).map(Self::Basic),
        }
    }

    /// Returns the type's name on the wire.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Basic(kind) => kind.name(),
            Self::FederationUpstream => federation::TYPE,
            Self::Rules => rules::TYPE,
        }
    }

    /// Returns the basic type whose bindings this type has.
    pub(crate) fn kind(self) -> ExchangeKind {
        match self {
            Self::Basic(kind) => kind,
            Self::FederationUpstream | Self::Rules => ExchangeKind::Fanout,
        }
    }

    /// Returns the basic type whose state an exchange with these arguments has.
    pub(crate) fn kind_with(self, arguments: &Table) -> ExchangeKind {
        match self {
            Self::Rules if rules::deduplicates(arguments) => ExchangeKind::Deduplication,
            other => other.kind(),
        }
    }
}

/// The metadata of an exchange, without its bindings. It is immutable: a policy change replaces it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Exchange {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name, which is empty for the default exchange.
    pub name: Arc<str>,
    /// The basic type. [`Exchange::type_name`] returns the declared one.
    pub kind: ExchangeKind,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether the exchange is internal: clients cannot publish to it directly.
    pub internal: bool,
    /// The arguments, for lookups. [`Exchange::declaration`] has them exactly as declared.
    pub arguments: Table,
    /// The alternate exchange, which receives unroutable messages and need not exist. The argument
    /// overrides the policy.
    pub alternate: Option<Arc<str>>,
    /// The policy that applies.
    pub policy: Option<Arc<Policy>>,
    /// The declaring user.
    pub created_by: Arc<str>,
}

impl Exchange {
    /// Returns the type that the client has declared. Listings show it instead of [`Self::kind`].
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        self.exchange_type().name()
    }

    /// Returns whether the type is `x-service-bus-topic`.
    #[doc(hidden)]
    #[must_use]
    pub fn has_rules(&self) -> bool {
        self.exchange_type() == ExchangeType::Rules
    }

    /// Returns the type by which it routes, which for a delayed message exchange is another one.
    pub(crate) fn routing_kind(&self) -> ExchangeKind {
        if !self.kind.delays() {
            return self.kind;
        }
        check::delayed_kind(&self.arguments).unwrap_or(self.kind)
    }

    /// Returns the resource name used in error texts.
    #[must_use]
    pub fn resource(&self) -> ResourceName {
        ResourceName::exchange(&self.vhost, self.name.clone())
    }

    /// Returns the name of the queue in which the exchange stores delayed messages or its durable
    /// history.
    #[must_use]
    pub fn backing_queue(&self) -> Option<String> {
        match self.kind {
            ExchangeKind::DelayedMessage => Some(delay::queue_name(&self.name)),
            ExchangeKind::RecentHistory if self.durable => Some(history::queue_name(&self.name)),
            _ => None,
        }
    }

    /// Returns whether this is the default exchange, to which every queue is bound by name.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.name.is_empty()
    }
}
