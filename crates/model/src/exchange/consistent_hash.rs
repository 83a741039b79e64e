//! The consistent hash exchange. It hashes the routing key, a header or a property to select one
//! destination, in proportion to the weights given as binding keys.
//!
//! It uses weighted rendezvous hashing: each destination gets a score from the key and its own
//! name, and the lowest score wins. Adding or removing a destination therefore moves only the keys
//! that it gains or loses. The result is the same on every node, after a restart, and for any
//! binding order.
// rabbitmq: x-consistent-hash

use super::binding::Destination;
use super::hash;
use super::routed::Routable;
use super::targets::Target;
use leveret_codec::{Properties, Table, TableView, Value, ValueView};
use smallvec::SmallVec;
use std::sync::Arc;

pub(super) const HASH_HEADER: &str = "hash-header";
pub(super) const HASH_PROPERTY: &str = "hash-property";

/// The part of a message that is hashed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum HashOn {
    #[default]
    RoutingKey,
    Header(Arc<str>),
    CorrelationId,
    MessageId,
    Timestamp,
}

/// Destinations with their weights.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConsistentHashIndex {
    on: HashOn,
    list: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    target: Target,
    /// The hash of the destination's name.
    seed: u64,
    /// The weights of all bindings to the destination. The first in byte order applies, as it does
    /// in RabbitMQ after a restart.
    weights: SmallVec<[Arc<[u8]>; 1]>,
    /// The reciprocal of the effective weight.
    inverse_weight: f64,
}

impl HashOn {
    /// Reads validated exchange arguments.
    pub(super) fn read(arguments: &Table) -> Self {
        if let Some(header) = arguments.get(HASH_HEADER).and_then(Value::as_str) {
            return Self::Header(header.into());
        }
        let property = arguments.get(HASH_PROPERTY).and_then(Value::as_str);
        property.and_then(Self::property).unwrap_or_default()
    }

    pub(super) fn property(name: &str) -> Option<Self> {
        match name {
            "correlation_id" => Some(Self::CorrelationId),
            "message_id" => Some(Self::MessageId),
            "timestamp" => Some(Self::Timestamp),
            _ => None,
        }
    }

    /// Hashes the selected part of a message. All messages that lack it get the same hash.
    fn hash(&self, message: &Routable<'_>) -> u64 {
        const MISSING: u64 = 0;
        let properties = Properties::new(message.properties);
        match self {
            Self::RoutingKey => {
                message.routing_keys.first().map_or(MISSING, |key| hash::of_bytes(key))
            }
            Self::Header(name) => header(message.headers, name).unwrap_or(MISSING),
            Self::CorrelationId => properties.correlation_id().map_or(MISSING, hash::of_bytes),
            Self::MessageId => properties.message_id().map_or(MISSING, hash::of_bytes),
            Self::Timestamp => properties
                .timestamp()
                .map_or(MISSING, |seconds| hash::of_bytes(&seconds.to_le_bytes())),
        }
    }
}

/// Hashes the encoded value of a header, including its type tag.
fn header(headers: Option<TableView<'_>>, name: &str) -> Option<u64> {
    let mut fields = headers?.fields().map_while(Result::ok);
    let field = fields.find(|field| field.key == name.as_bytes())?;
    match field.value {
        ValueView::Void => None,
        _ => Some(hash::of_bytes(field.raw.get(field.key.len() + 1..).unwrap_or_default())),
    }
}

impl ConsistentHashIndex {
    pub(crate) fn new(arguments: &Table) -> Self {
        Self { on: HashOn::read(arguments), list: Vec::new() }
    }

    /// Returns whether the destination depends only on the routing key.
    pub(crate) fn depends_only_on_keys(&self) -> bool {
        self.on == HashOn::RoutingKey
    }

    pub(crate) fn add(&mut self, key: &Arc<[u8]>, destination: &Destination, target: Target) {
        let at = self.list.iter().position(|entry| entry.target == target);
        let at = at.unwrap_or_else(|| {
            let seed = seed(destination);
            let inverse_weight = 0.0;
            self.list.push(Entry { target, seed, weights: SmallVec::new(), inverse_weight });
            self.list.len() - 1
        });
        if let Some(entry) = self.list.get_mut(at) {
            entry.weights.push(key.clone());
            entry.update_weight();
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8], target: Target) {
        let Some(at) = self.list.iter().position(|entry| entry.target == target) else { return };
        let Some(entry) = self.list.get_mut(at) else { return };
        if let Some(weight) = entry.weights.iter().position(|weight| **weight == *key) {
            entry.weights.remove(weight);
        }
        if entry.weights.is_empty() {
            self.list.swap_remove(at);
        } else {
            entry.update_weight();
        }
    }

    /// Appends the message's single destination.
    pub(crate) fn route(&self, message: &Routable<'_>, out: &mut Vec<Target>) {
        if let [only] = &*self.list {
            return out.push(only.target);
        }
        let key = self.on.hash(message);
        let score =
            |entry: &Entry| hash::exponential(hash::pair(key, entry.seed)) * entry.inverse_weight;
        let first = self.list.iter().min_by(|a, b| score(a).total_cmp(&score(b)));
        out.extend(first.map(|entry| entry.target));
    }
}

impl Entry {
    fn update_weight(&mut self) {
        self.weights.sort_unstable();
        let weight = self.weights.first().and_then(|key| weight(key));
        self.inverse_weight = 1.0 / weight.unwrap_or(1.0);
    }
}

/// Hashes the kind and name of a destination.
fn seed(destination: &Destination) -> u64 {
    match destination {
        Destination::Exchange(name) => hash::of_all([&b"exchange"[..], name.as_bytes()]),
        Destination::Queue(name) => hash::of_all([&b"queue"[..], name.as_bytes()]),
    }
}

/// Parses a binding key as a positive weight.
fn weight(key: &[u8]) -> Option<f64> {
    str::from_utf8(key).ok()?.parse().ok().filter(|weight| *weight >= 1.0)
}

#[cfg(test)]
mod tests;
