//! The queues of a run, with their arguments and policies.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{Table, Value};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{DEAD_LETTER_EXCHANGE, DELIVERY_LIMIT, GROUP_HEADER, TTL_MS, UNUSED_MS, VISIBILITY_MS};
use crate::replication::tests::simulation::case::Draws;
use crate::replication::tests::text;
use crate::testing::amqp::table;

/// The length limit of a queue that has one.
const LENGTH_MAX: u64 = 10;

/// A queue's type and replication.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Unreplicated,
    MirroredAll,
    MirroredTwo,
    /// The mirroring policy changes during the run.
    MirroredChanging,
    Quorum,
    Stream,
    /// The exclusive queue of one client.
    Exclusive,
}

/// An optional feature of a queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Feature {
    NonDurable,
    AutoDelete,
    Priorities,
    Expiry,
    Refuses,
    DropsHead,
    RetriesLater,
    SingleActive,
    DeliveryLimit,
    Deduplicates,
    ManualSync,
    /// An out-of-sync follower may be promoted.
    PromotesAlways,
    /// An out-of-sync follower may be promoted after a clean shutdown.
    PromotesOnShutdown,
    /// The policy has `ha-mode: nodes` instead of `exactly`.
    NamesNodes,
    /// The policy has a small `ha-sync-batch-size`.
    SyncsInBatches,
    MessageGroups,
    /// The queue has a visibility timeout.
    TimesOut,
    /// The queue has a requeue limit of [`DELIVERY_LIMIT`].
    RequeueLimit,
    /// Its dead letters go to the next queue of the plan, which has no bindings.
    Chained,
    /// It has no dead-letter exchange.
    DropsLetters,
    AtLeastOnce,
    /// It has `reject-publish-dlx`.
    DeadLettersRefused,
    /// Its length limit is given in bytes.
    LimitsBytes,
    /// Its TTL and its length limit come from its policy.
    BoundedByPolicy,
    /// It is a Service Bus queue, with sequence numbers and scheduled and deferred messages.
    Numbered,
    /// The stream is a partition of a super stream, so its groups hand over when a member joins.
    Partitioned,
    /// It has an `x-expires` of [`UNUSED_MS`].
    ExpiresUnused,
}

/// The probability that a run has each feature.
const FEATURES: [(Feature, f64); 27] = [
    (Feature::Numbered, 0.15),
    (Feature::NonDurable, 0.3),
    (Feature::AutoDelete, 0.3),
    (Feature::Priorities, 0.3),
    (Feature::Expiry, 0.3),
    (Feature::Refuses, 0.3),
    (Feature::DropsHead, 0.3),
    (Feature::RetriesLater, 0.3),
    (Feature::SingleActive, 0.3),
    (Feature::DeliveryLimit, 0.3),
    (Feature::Deduplicates, 0.3),
    (Feature::ManualSync, 0.5),
    (Feature::PromotesAlways, 0.2),
    (Feature::PromotesOnShutdown, 0.08),
    (Feature::NamesNodes, 0.2),
    (Feature::SyncsInBatches, 0.3),
    (Feature::MessageGroups, 0.2),
    (Feature::TimesOut, 0.15),
    (Feature::RequeueLimit, 0.15),
    (Feature::Chained, 0.4),
    (Feature::DropsLetters, 0.25),
    (Feature::AtLeastOnce, 0.4),
    (Feature::DeadLettersRefused, 0.4),
    (Feature::LimitsBytes, 0.3),
    (Feature::BoundedByPolicy, 0.4),
    (Feature::Partitioned, 0.5),
    (Feature::ExpiresUnused, 0.15),
];

/// The settings of a queue that an operator changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bounds {
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) length_max: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) struct QueuePlan {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) features: Vec<Feature>,
    /// The bounds with which it starts.
    pub(crate) bounds: Bounds,
    /// The most bytes for which a message counts in its length limit.
    pub(super) message_bytes: u64,
    /// Whether all clients use it.
    is_shared: bool,
    /// The name of the queue that gets its dead letters, if it is chained.
    next: Option<String>,
}

/// Draws the queues that all clients use; at least one.
pub(super) fn draw_shared(draws: &mut Draws<'_>) -> Vec<QueuePlan> {
    let kinds = [
        (Kind::Unreplicated, "unreplicated", 0.33),
        (Kind::MirroredAll, "all", 0.33),
        (Kind::MirroredTwo, "two", 0.2),
        (Kind::MirroredChanging, "changing", 0.2),
        (Kind::Quorum, "quorum", 0.33),
        (Kind::Stream, "stream", 0.25),
    ];
    let mut queues = Vec::new();
    for (kind, name, probability) in kinds {
        let n = draws.one_of(&format!("{kind:?}Queue"), probability, &[1, 1, 1, 2]).unwrap_or(0);
        queues.extend((0..n).map(|index| QueuePlan::plain(format!("{name}{index}"), kind)));
    }
    if queues.is_empty() {
        queues.push(QueuePlan::plain("quorum0".to_owned(), Kind::Quorum));
    }
    for (feature, probability) in FEATURES {
        let name = format!("{feature:?}");
        let wants = |queue: &&mut QueuePlan| {
            queue.can_have(feature) && draws.values((&name, &queue.name)).random_ratio(2, 3)
        };
        // The last queue has no next one.
        let n_candidates = queues.len() - usize::from(feature == Feature::Chained);
        let chosen = Vec::from_iter(queues[..n_candidates].iter_mut().filter(wants));
        if !chosen.is_empty() && draws.flag(&name, probability) {
            for queue in chosen {
                queue.features.push(feature);
            }
        }
    }
    for index in 0..queues.len() {
        let next = queues.get(index + 1).map(|next| next.name.clone());
        let queue = &mut queues[index];
        let is_limited = queue.has(Feature::DropsHead) || queue.has(Feature::Refuses);
        queue.bounds.ttl_ms = queue.has(Feature::Expiry).then_some(TTL_MS);
        queue.bounds.length_max = is_limited.then_some(LENGTH_MAX);
        queue.next = if queue.has(Feature::Chained) { next } else { None };
        queue.is_shared = true;
        // Neither survives a change of the queue's type.
        if queue.has(Feature::DeadLettersRefused) || queue.has(Feature::Numbered) {
            draws.exclude(&["ChangeTypes"]);
        }
    }
    queues
}

impl QueuePlan {
    pub(super) fn plain(name: String, kind: Kind) -> Self {
        Self {
            name,
            kind,
            features: Vec::new(),
            bounds: Bounds::default(),
            message_bytes: 0,
            is_shared: false,
            next: None,
        }
    }

    fn can_have(&self, feature: Feature) -> bool {
        match feature {
            Feature::Partitioned => self.kind == Kind::Stream,
            _ if self.kind == Kind::Stream => false,
            Feature::DropsHead => !self.has(Feature::Refuses),
            Feature::DeliveryLimit | Feature::Numbered => self.kind == Kind::Quorum,
            Feature::MessageGroups | Feature::ExpiresUnused => !self.has(Feature::Numbered),
            Feature::DropsLetters => !self.has(Feature::Chained),
            Feature::AtLeastOnce => !self.has(Feature::DropsLetters),
            Feature::DeadLettersRefused => {
                self.is_classic() && self.has(Feature::Refuses) && !self.has(Feature::DropsLetters)
            }
            Feature::LimitsBytes => self.has(Feature::Refuses) || self.has(Feature::DropsHead),
            Feature::NonDurable
            | Feature::AutoDelete
            | Feature::Priorities
            | Feature::Deduplicates => self.is_classic(),
            Feature::ManualSync
            | Feature::PromotesAlways
            | Feature::PromotesOnShutdown
            | Feature::NamesNodes
            | Feature::SyncsInBatches => self.is_classic() && self.kind != Kind::Unreplicated,
            Feature::Expiry
            | Feature::Refuses
            | Feature::RetriesLater
            | Feature::SingleActive
            | Feature::TimesOut
            | Feature::RequeueLimit
            | Feature::BoundedByPolicy
            | Feature::Chained => true,
        }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn is_classic(&self) -> bool {
        !matches!(self.kind, Kind::Quorum | Kind::Stream)
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.kind != Kind::Exclusive && !self.has(Feature::NonDurable)
    }

    /// Returns the exchange and the routing key of the queue's dead letters. In the dead-letter
    /// queue their key is this queue's name, which tells the consumer where they come from.
    pub(crate) fn dead_letter_route(&self) -> Option<(&'static str, &str)> {
        match &self.next {
            _ if !self.is_shared
                || self.kind == Kind::Stream
                || self.has(Feature::DropsLetters) =>
            {
                None
            }
            Some(next) => Some(("", next)),
            None => Some((DEAD_LETTER_EXCHANGE, &self.name)),
        }
    }

    /// Draws other bounds within the queue's features.
    pub(crate) fn draw_bounds(&self, random: &mut StdRng) -> Bounds {
        let ttl_ms = *[None, Some(0), Some(TTL_MS / 5), Some(2 * TTL_MS)].choose(random).unwrap();
        // A queue that refuses everything would never let its source drain.
        let shortest = u64::from(self.has(Feature::Refuses));
        let length_max = *[None, Some(shortest), Some(3), Some(LENGTH_MAX)].choose(random).unwrap();
        Bounds {
            ttl_ms: self.bounds.ttl_ms.and(ttl_ms),
            length_max: self.bounds.length_max.and(length_max),
        }
    }

    /// Returns the arguments that set or remove bounds. Without `x-`, they are keys of a policy.
    pub(crate) fn arguments_for(&self, bounds: Bounds) -> [(&'static str, Option<u64>); 2] {
        let length = match self.has(Feature::LimitsBytes) {
            true => ("x-max-length-bytes", bounds.length_max.map(|n| n * self.message_bytes)),
            false => ("x-max-length", bounds.length_max),
        };
        [("x-message-ttl", bounds.ttl_ms), length]
    }

    /// Returns the queue's policy. `n_replicas` is as for [`Self::mirroring`].
    pub(crate) fn policy(
        &self,
        n_replicas: Option<usize>,
        bounds: Bounds,
    ) -> Vec<(&'static str, ParameterValue)> {
        let mut policy = self.mirroring(n_replicas);
        if let Some((exchange, key)) = self.dead_letter_route() {
            policy.push(("dead-letter-exchange", text(exchange)));
            policy.push(("dead-letter-routing-key", text(key)));
            if self.has(Feature::AtLeastOnce) {
                policy.push(("dead-letter-strategy", text("at-least-once")));
            }
        }
        for (name, value) in self.arguments_for(bounds) {
            if self.has(Feature::BoundedByPolicy)
                && let Some(value) = value
            {
                policy.push((name.trim_start_matches("x-"), ParameterValue::Integer(value as i64)));
            }
        }
        if policy.is_empty() {
            // A policy must have a key.
            policy.push(("queue-leader-locator", text("client-local")));
        }
        policy
    }

    pub(crate) fn arguments(&self) -> Table {
        let mut all: Vec<(&str, Value)> = match self.kind {
            Kind::Quorum => vec![("x-queue-type", "quorum".into())],
            Kind::Stream => vec![("x-queue-type", "stream".into())],
            _ => Vec::new(),
        };
        if self.kind == Kind::Quorum {
            let limit = if self.has(Feature::DeliveryLimit) { DELIVERY_LIMIT as i32 } else { -1 };
            all.push(("x-delivery-limit", limit.into()));
        }
        for feature in &self.features {
            all.extend(match feature {
                Feature::Priorities => vec![("x-max-priority", 3.into())],
                Feature::Numbered => vec![("x-service-bus", true.into())],
                Feature::Refuses if self.has(Feature::DeadLettersRefused) => {
                    vec![("x-overflow", "reject-publish-dlx".into())]
                }
                Feature::Refuses => vec![("x-overflow", "reject-publish".into())],
                Feature::RetriesLater => vec![
                    ("x-delayed-retry-type", "all".into()),
                    ("x-delayed-retry-min", 300.into()),
                ],
                Feature::TimesOut => vec![("x-visibility-timeout", (VISIBILITY_MS as i32).into())],
                Feature::ExpiresUnused => vec![("x-expires", (UNUSED_MS as i32).into())],
                Feature::RequeueLimit => vec![("x-requeue-limit", (DELIVERY_LIMIT as i32).into())],
                Feature::SingleActive => vec![("x-single-active-consumer", true.into())],
                Feature::MessageGroups => vec![("x-message-group-header", GROUP_HEADER.into())],
                Feature::Deduplicates => {
                    vec![("x-message-deduplication", true.into()), ("x-cache-size", 5_000.into())]
                }
                _ => Vec::new(),
            });
        }
        for (name, value) in self.arguments_for(self.bounds) {
            if !self.has(Feature::BoundedByPolicy)
                && let Some(value) = value
            {
                all.push((name, Value::Long(value as i64)));
            }
        }
        table(&all)
    }

    /// Returns the `ha-*` keys of the queue's policy. `n_replicas` overrides the number that its
    /// kind implies; 3 stands for all nodes. A queue on named nodes moves to other nodes instead.
    fn mirroring(&self, n_replicas: Option<usize>) -> Vec<(&'static str, ParameterValue)> {
        let on_nodes = |names: [&str; 2]| {
            let names = ParameterValue::List(names.into_iter().map(text).collect());
            vec![("ha-mode", text("nodes")), ("ha-params", names)]
        };
        let names_nodes = self.has(Feature::NamesNodes);
        let mut policy = match (n_replicas, self.kind) {
            (Some(2), _) | (None, Kind::MirroredTwo) if names_nodes => {
                on_nodes(["rabbit@1", "rabbit@0"])
            }
            (Some(2), _) | (None, Kind::MirroredTwo) => {
                vec![("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2))]
            }
            (Some(3), _) if names_nodes => on_nodes(["rabbit@2", "rabbit@3"]),
            (Some(3), _) | (None, Kind::MirroredAll | Kind::MirroredChanging) => {
                vec![("ha-mode", text("all"))]
            }
            _ => return Vec::new(),
        };
        let sync = if self.has(Feature::ManualSync) { "manual" } else { "automatic" };
        let promote = if self.has(Feature::PromotesAlways) { "always" } else { "when-synced" };
        policy.extend([("ha-sync-mode", text(sync)), ("ha-promote-on-failure", text(promote))]);
        if self.has(Feature::PromotesOnShutdown) {
            policy.push(("ha-promote-on-shutdown", text("always")));
        }
        if self.has(Feature::SyncsInBatches) {
            policy.push(("ha-sync-batch-size", ParameterValue::Integer(2)));
        }
        policy
    }
}
