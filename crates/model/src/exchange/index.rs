//! The routing index of one exchange, specialised for its type. Hot path.

use super::binding::BindingSpec;
use super::consistent_hash::ConsistentHashIndex;
use super::direct::DirectIndex;
use super::fanout::FanoutIndex;
use super::federation::FederationIndex;
use super::headers::HeadersIndex;
use super::modulus_hash::ModulusHashIndex;
use super::random::RandomIndex;
use super::routed::{Routable, Routed};
use super::rules::RuleIndex;
use super::targets::Target;
use super::topic::TopicIndex;
use super::{ExchangeKind, ExchangeType, check};
use leveret_codec::Table;

/// The bindings of an exchange.
#[derive(Debug)]
pub(crate) enum Index {
    /// The default exchange has no bindings: queues are found by name.
    ByName,
    Direct(DirectIndex),
    Fanout(FanoutIndex),
    Federation(Box<FederationIndex>),
    Headers(Box<HeadersIndex>),
    Topic(Box<TopicIndex>),
    ConsistentHash(Box<ConsistentHashIndex>),
    ModulusHash(Box<ModulusHashIndex>),
    Random(Box<RandomIndex>),
    Rules(Box<RuleIndex>),
}

impl Index {
    /// Creates the empty index of an exchange.
    pub(crate) fn new(exchange_type: ExchangeType, arguments: &Table) -> Self {
        match exchange_type {
            ExchangeType::Basic(kind) => Self::of_kind(kind, arguments),
            ExchangeType::FederationUpstream => {
                Self::Federation(Box::new(FederationIndex::new(arguments)))
            }
            ExchangeType::Rules => Self::Rules(Box::default()),
        }
    }

    fn of_kind(kind: ExchangeKind, arguments: &Table) -> Self {
        match kind {
            ExchangeKind::Direct => Self::Direct(DirectIndex::default()),
            ExchangeKind::Fanout | ExchangeKind::Deduplication | ExchangeKind::RecentHistory => {
                Self::Fanout(FanoutIndex::default())
            }
            ExchangeKind::Headers => Self::Headers(Box::default()),
            ExchangeKind::Topic => Self::Topic(Box::default()),
            ExchangeKind::ConsistentHash => {
                Self::ConsistentHash(Box::new(ConsistentHashIndex::new(arguments)))
            }
            ExchangeKind::DelayedMessage => {
                let kind = check::delayed_kind(arguments).unwrap_or(ExchangeKind::Direct);
                Self::of_kind(kind, arguments)
            }
            ExchangeKind::ModulusHash => Self::ModulusHash(Box::default()),
            // All queues count as local, so both types choose among all bindings.
            ExchangeKind::LocalRandom | ExchangeKind::Random => Self::Random(Box::default()),
        }
    }

    /// Adds a binding and returns the number with which to remove it.
    pub(crate) fn add(&mut self, spec: &BindingSpec, target: Target) -> u32 {
        let BindingSpec { key, arguments, destination, .. } = spec;
        match self {
            Self::ByName => {}
            Self::Direct(index) => index.add(key, target),
            Self::Fanout(index) => index.add(target),
            Self::Federation(index) => index.targets.add(target),
            Self::Headers(index) => return index.add(arguments, target),
            Self::Topic(index) => index.add(key, target),
            Self::ConsistentHash(index) => index.add(key, destination, target),
            Self::ModulusHash(index) => index.add(destination, target),
            Self::Random(index) => return index.add(target),
            Self::Rules(index) => return index.add(key, arguments, target),
        }
        0
    }

    pub(crate) fn remove(&mut self, key: &[u8], number: u32, target: Target) {
        match self {
            Self::ByName => {}
            Self::Direct(index) => index.remove(key, target),
            Self::Fanout(index) => index.remove(target),
            Self::Federation(index) => index.targets.remove(target),
            Self::Headers(index) => index.remove(number),
            Self::Topic(index) => index.remove(key, target),
            Self::ConsistentHash(index) => index.remove(key, target),
            Self::ModulusHash(index) => index.remove(target),
            Self::Random(index) => index.remove(number),
            Self::Rules(index) => index.remove(number, target),
        }
    }

    /// Returns the memory that the bindings take beyond their keys and arguments.
    pub(crate) fn parsed_bytes(&self) -> u64 {
        if let Self::Rules(index) = self { index.bytes() } else { 0 }
    }

    /// Returns whether the destinations depend only on the routing keys.
    pub(crate) fn depends_only_on_keys(&self) -> bool {
        match self {
            Self::ByName
            | Self::Direct(_)
            | Self::Fanout(_)
            | Self::Topic(_)
            | Self::ModulusHash(_) => true,
            Self::Federation(_) | Self::Headers(_) | Self::Random(_) => false,
            Self::ConsistentHash(index) => index.depends_only_on_keys(),
            Self::Rules(index) => index.is_constant(),
        }
    }

    /// Appends a message's destinations to `out.targets`, and returns whether they may contain
    /// duplicates. The caller handles the default exchange, and the rules that need evaluation.
    #[inline]
    pub(crate) fn route(&self, message: &Routable<'_>, out: &mut Routed) -> bool {
        let keys = message.routing_keys;
        match self {
            Self::ByName => return false,
            Self::Direct(index) => {
                keys.iter().for_each(|key| index.route(key, &mut out.targets));
                return keys.len() > 1;
            }
            Self::Fanout(index) => index.route(&mut out.targets),
            Self::Federation(index) => {
                if index.limit.admits(message.headers) {
                    index.targets.route(&mut out.targets);
                }
            }
            Self::Headers(index) => return index.route(message.headers, &mut out.targets),
            Self::Topic(index) => {
                let mut repeated = keys.len() > 1;
                for key in keys {
                    repeated |= index.route(key, &mut out.topic, &mut out.targets);
                }
                return repeated;
            }
            Self::ConsistentHash(index) => index.route(message, &mut out.targets),
            Self::ModulusHash(index) => index.route(keys, &mut out.targets),
            Self::Random(index) => {
                let random = out.random();
                index.route(random, &mut out.targets);
            }
            Self::Rules(index) => index.route(&mut out.targets),
        }
        false
    }
}
