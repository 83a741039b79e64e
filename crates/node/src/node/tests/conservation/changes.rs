//! The settings that a run with changes in place gives as arguments, and not by policy.

use leveret_engine::Value;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::plan::{Kind, NAMES, Settings, Shape, one_in};
use crate::testing::{Edit, set_number};

impl Shape {
    /// Returns the queue after a random change of its type, consumers and priorities.
    pub(super) fn changed(self, random: &mut StdRng) -> Self {
        let kinds = match self.kind {
            _ if self.is_auto_delete || random.random_ratio(1, 3) => &[self.kind][..],
            Kind::Quorum => &[Kind::Classic, Kind::Mirrored],
            _ => &[Kind::Quorum],
        };
        let kind = *kinds.choose(random).unwrap();
        Self {
            kind,
            was_quorum: self.was_quorum || self.kind == Kind::Quorum,
            is_single_active: random.random_ratio(1, 4),
            max_priority: one_in(3, &[1, 5], random).filter(|_| kind != Kind::Quorum),
            ..self
        }
    }

    /// Returns all arguments that a change can set or remove.
    pub(super) fn edits(&self, settings: &Settings) -> Vec<Edit> {
        let (length, bytes) = (settings.max_length, settings.max_bytes(self));
        let target = settings.dead_letters.then(|| NAMES[self.index + 1]);
        vec![
            ("x-queue-type", Some(self.type_name().into())),
            ("x-single-active-consumer", self.is_single_active.then(|| true.into())),
            set_number("x-max-priority", self.max_priority),
            set_number("x-message-ttl", settings.ttl),
            set_number("x-max-length", length.filter(|_| !settings.limits_bytes)),
            set_number("x-max-length-bytes", bytes.filter(|_| settings.limits_bytes)),
            ("x-overflow", length.map(|_| settings.overflow.into())),
            ("x-dead-letter-exchange", target.map(|_| "".into())),
            ("x-dead-letter-routing-key", target.map(Value::from)),
        ]
    }
}

impl Settings {
    /// Returns these settings with the type and the arguments of `other`.
    pub(super) fn with_arguments_of(self, other: &Self) -> Self {
        Self {
            is_quorum: other.is_quorum,
            ttl: other.ttl,
            max_length: other.max_length,
            limits_bytes: other.limits_bytes,
            overflow: other.overflow,
            dead_letters: other.dead_letters,
            // A policy with that key would not apply to a classic queue.
            delivery_limit: None,
            ..self
        }
    }
}
