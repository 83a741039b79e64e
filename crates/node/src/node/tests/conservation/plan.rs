//! The queues that a seed selects, and their settings. Each queue can dead-letter into the next.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueDeclare, Value};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::testing::amqp::queue;

pub(super) const NAMES: [&str; 3] = ["q0", "q1", "q2"];
pub(super) const GROUP_HEADER: &str = "group";

/// The most bytes that a message counts for. A quorum queue includes its properties.
const BODY_BYTES: u64 = 8;
const QUORUM_MESSAGE_BYTES: u64 = 700;

/// The shortest visibility timeout, in milliseconds.
pub(super) const TIMEOUT_MIN_MS: u64 = 200;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Classic,
    Mirrored,
    Quorum,
    Stream,
}

/// What only a declare or a change in place sets.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) index: usize,
    pub(super) is_last: bool,
    pub(super) kind: Kind,
    /// Whether it has been a quorum queue, whose messages keep their size.
    pub(super) was_quorum: bool,
    pub(super) is_auto_delete: bool,
    pub(super) deduplicates: bool,
    pub(super) cache_size: Option<i64>,
    pub(super) is_single_active: bool,
    pub(super) max_priority: Option<u64>,
    pub(super) is_service_bus: bool,
}

/// What a queue's policy sets, or in part its arguments. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    pub(super) is_quorum: bool,
    pub(super) ttl: Option<u64>,
    pub(super) max_length: Option<u64>,
    /// Whether the length limit is given in bytes.
    pub(super) limits_bytes: bool,
    pub(super) overflow: &'static str,
    pub(super) dead_letters: bool,
    pub(super) is_at_least_once: bool,
    pub(super) delivery_limit: Option<u64>,
    pub(super) requeue_limit: Option<u64>,
    pub(super) visibility_timeout: Option<u64>,
    pub(super) retry: Option<&'static str>,
    pub(super) has_groups: bool,
}

/// Returns one of `values` with a probability of one in `n`.
pub(super) fn one_in<T: Copy>(n: u32, values: &[T], random: &mut StdRng) -> Option<T> {
    values.choose(random).copied().filter(|_| random.random_ratio(1, n))
}

impl Shape {
    pub(super) fn chain(random: &mut StdRng) -> Vec<Self> {
        let n = random.random_range(1..=NAMES.len());
        let shape = |index| {
            let is_last = index + 1 == n;
            let kinds = [Kind::Classic, Kind::Classic, Kind::Mirrored, Kind::Quorum, Kind::Quorum];
            let is_stream = is_last && index > 0 && random.random_ratio(1, 6);
            let kind = if is_stream { Kind::Stream } else { *kinds.choose(random).unwrap() };
            let is_classic = matches!(kind, Kind::Classic | Kind::Mirrored);
            Self {
                index,
                is_last,
                kind,
                was_quorum: false,
                is_auto_delete: is_classic && random.random_ratio(1, 4),
                deduplicates: !is_stream && random.random_ratio(1, 4),
                cache_size: one_in(2, &[2, 50], random),
                is_single_active: !is_stream && random.random_ratio(1, 8),
                max_priority: None,
                is_service_bus: false,
            }
        };
        (0..n).map(shape).collect()
    }

    pub(super) fn make_service_bus(&mut self) {
        if self.kind != Kind::Stream {
            (self.kind, self.is_auto_delete, self.is_service_bus) = (Kind::Quorum, false, true);
        }
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self.kind {
            Kind::Classic | Kind::Mirrored => "classic",
            Kind::Quorum => "quorum",
            Kind::Stream => "stream",
        }
    }

    pub(super) fn declaration(&self) -> QueueDeclare {
        let mut arguments = vec![("x-queue-type", self.type_name().into())];
        if self.deduplicates {
            arguments.push(("x-message-deduplication", true.into()));
            arguments.extend(self.cache_size.map(|n| ("x-cache-size", Value::Long(n))));
        }
        arguments.extend(self.is_service_bus.then(|| ("x-service-bus", true.into())));
        if self.is_single_active {
            arguments.push(("x-single-active-consumer", true.into()));
        }
        QueueDeclare { auto_delete: self.is_auto_delete, ..queue(NAMES[self.index], &arguments) }
    }
}

impl Settings {
    pub(super) fn of(shape: &Shape, random: &mut StdRng) -> Self {
        if shape.kind == Kind::Stream {
            return Self::default();
        }
        let overflows = ["drop-head", "drop-head", "reject-publish", "reject-publish-dlx"];
        let is_quorum = shape.kind == Kind::Quorum;
        let overflow = *overflows.choose(random).unwrap();
        // A queue that refuses everything would never let its sources drain.
        let shortest = u64::from(overflow != "drop-head");
        Self {
            is_quorum,
            ttl: one_in(3, &[0, 100, 400, 1_000], random),
            max_length: one_in(3, &[shortest, 1, 3, 6], random),
            limits_bytes: random.random_ratio(1, 3),
            overflow,
            dead_letters: !shape.is_last && random.random_ratio(5, 6),
            is_at_least_once: random.random(),
            delivery_limit: one_in(2, &[0, 1, 2], random).filter(|_| is_quorum),
            requeue_limit: one_in(3, &[0, 1, 2], random),
            visibility_timeout: one_in(3, &[TIMEOUT_MIN_MS, 500], random),
            retry: one_in(3, &["all", "failed", "returned"], random),
            has_groups: random.random_ratio(1, 4),
        }
    }

    /// Returns the number of failed deliveries that a message survives, if there is a limit.
    pub(super) fn failures_max(&self) -> Option<u64> {
        let own = self.delivery_limit.into_iter().chain(self.requeue_limit).min();
        own.or_else(|| self.is_quorum.then_some(20))
    }

    /// Whether the queue can refuse a message.
    pub(super) fn refuses(&self) -> bool {
        self.max_length.is_some() && self.overflow != "drop-head"
    }

    /// Whether the queue dead-letters the messages that it refuses.
    pub(super) fn dead_letters_refused(&self) -> bool {
        let is_asked = self.refuses() && self.overflow == "reject-publish-dlx";
        is_asked && self.dead_letters && !self.is_quorum
    }

    /// Returns the length limit in bytes.
    pub(super) fn max_bytes(&self, shape: &Shape) -> Option<u64> {
        let counts_properties = shape.kind == Kind::Quorum || shape.was_quorum;
        let size = if counts_properties { QUORUM_MESSAGE_BYTES } else { BODY_BYTES };
        self.max_length.map(|n| n * size)
    }

    pub(super) fn policy(&self, shape: &Shape) -> Vec<(&'static str, ParameterValue)> {
        let length = match self.limits_bytes {
            true => ("max-length-bytes", self.max_bytes(shape)),
            false => ("max-length", self.max_length),
        };
        let numbers = [
            length,
            ("message-ttl", self.ttl),
            ("delivery-limit", self.delivery_limit),
            ("requeue-limit", self.requeue_limit),
            ("visibility-timeout", self.visibility_timeout),
            ("delayed-retry-min", self.retry.map(|_| 150)),
            ("delayed-retry-max", self.retry.map(|_| 400)),
        ];
        let texts = [
            // A policy must not be empty.
            ("queue-leader-locator", Some("client-local")),
            ("ha-mode", (shape.kind == Kind::Mirrored).then_some("all")),
            ("overflow", self.max_length.map(|_| self.overflow)),
            ("dead-letter-exchange", self.dead_letters.then_some("")),
            ("dead-letter-routing-key", self.dead_letters.then(|| NAMES[shape.index + 1])),
            ("dead-letter-strategy", self.is_at_least_once.then_some("at-least-once")),
            ("delayed-retry-type", self.retry),
            ("message-group-header", self.has_groups.then_some(GROUP_HEADER)),
        ];
        let number = |(key, n): (_, Option<u64>)| Some((key, ParameterValue::Integer(n? as i64)));
        let text = |(key, it): (_, Option<&str>)| Some((key, ParameterValue::String(it?.into())));
        numbers.into_iter().filter_map(number).chain(texts.into_iter().filter_map(text)).collect()
    }
}
