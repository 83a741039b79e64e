//! Converts between a [`Description`] and the arguments of queues and exchanges.

use crate::description::AUTO_DELETE;
use crate::{Description, SealedRules, Times, dead_letter_queue, duration};
use leveret_model::behaviour::Status;
use leveret_model::exchange::rules::{DEAD_LETTER_FAULTS, DEDUPLICATION};
use leveret_model::{DeadLetterTarget, Exchange, QueueMeta, Table, Timestamp, Value, Vhost};
use std::collections::BTreeMap;

const SERVICE_BUS: &str = "x-service-bus";
const LOCK_DURATION: &str = "x-visibility-timeout";
const DELIVERY_LIMIT: &str = "x-delivery-limit";
const MESSAGE_TTL: &str = "x-message-ttl";
const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
const DEAD_LETTER_EXPIRED: &str = "x-dead-letter-expired";
const REQUIRES_SESSION: &str = "x-requires-session";
const DUPLICATE_WINDOW: &str = "x-cache-ttl";

/// The table of the properties that no queue acts on.
const NOTES: &str = "x-service-bus-notes";

/// The `DuplicateDetectionHistoryTimeWindow` of an entity that detects no duplicates.
const UNUSED_WINDOW: &str = "x-service-bus-window";

/// The entity's [`SealedRules`].
const SEALED_RULES: &str = "x-service-bus-authorization";

/// The entity's times, in milliseconds since the Unix epoch.
const CREATED: &str = "x-service-bus-created";
const UPDATED: &str = "x-service-bus-updated";

/// The entity's own `DefaultMessageTimeToLive`, or -1 for none, where `x-message-ttl` is not that:
/// on a topic, and on a subscription whose topic has a shorter one.
const OWN_TTL: &str = "x-service-bus-ttl";

/// Marks a subscription that does not have its first rules yet.
pub(crate) const INCOMPLETE: &str = "x-service-bus-incomplete";

/// The arguments that follow from the properties that an update can change. It keeps all others.
const MANAGED: [&str; 19] = [
    LOCK_DURATION,
    DELIVERY_LIMIT,
    MESSAGE_TTL,
    DEAD_LETTER_EXCHANGE,
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    DEAD_LETTER_EXPIRED,
    DEAD_LETTER_FAULTS,
    DUPLICATE_WINDOW,
    "x-overflow",
    "x-forward-exchange",
    "x-forward-routing-key",
    NOTES,
    Status::ARGUMENT,
    SEALED_RULES,
    UPDATED,
    UNUSED_WINDOW,
    OWN_TTL,
    INCOMPLETE,
];

impl Description {
    /// Reads the properties of a queue or a subscription from its arguments, without its policies.
    #[must_use]
    pub fn of_queue(queue: &QueueMeta, vhost: &Vhost) -> Self {
        let arguments = &queue.arguments;
        let forward = |queue: &QueueMeta| queue.forward_target().map(|it| target_name(&it).into());
        let limit = number(arguments, DELIVERY_LIMIT).and_then(|n| u32::try_from(n + 1).ok());
        let limit = limit.or_else(|| Some(queue.settings.delivery_limit?.saturating_add(1)));
        let common = Self::of_arguments(arguments);
        Self {
            lock_duration_ms: number(arguments, LOCK_DURATION).unwrap_or(common.lock_duration_ms),
            max_delivery_count: limit.unwrap_or(u32::MAX).min(i32::MAX.unsigned_abs()),
            dead_letters_expired: flag(arguments, DEAD_LETTER_EXPIRED)
                .unwrap_or_else(|| arguments.contains_key(DEAD_LETTER_EXCHANGE)),
            dead_letters_filter_errors: flag(arguments, DEAD_LETTER_FAULTS).unwrap_or(true),
            requires_session: flag(arguments, REQUIRES_SESSION).unwrap_or(false),
            forward_to: forward(queue),
            forward_dead_letters_to: (vhost.queue(&dead_letter_queue(&queue.name)))
                .and_then(|letters| forward(letters)),
            ..common
        }
    }

    /// Reads the properties of a topic.
    #[must_use]
    pub fn of_topic(topic: &Exchange) -> Self {
        Self::of_arguments(&topic.arguments)
    }

    fn of_arguments(arguments: &Table) -> Self {
        let notes =
            arguments.get(NOTES).and_then(Value::as_table).into_iter().flat_map(Table::iter);
        let notes = notes.filter_map(|(name, value)| Some((name.into(), value.as_str()?.into())));
        let ttl = if arguments.contains_key(OWN_TTL) { OWN_TTL } else { MESSAGE_TTL };
        let default = Self::default();
        Self {
            default_ttl_ms: number(arguments, ttl),
            detects_duplicates: flag(arguments, DEDUPLICATION).unwrap_or(false),
            duplicate_window_ms: number(arguments, DUPLICATE_WINDOW)
                .or_else(|| number(arguments, UNUSED_WINDOW))
                .unwrap_or(default.duplicate_window_ms),
            status: Status::of_arguments(arguments),
            sealed_rules: sealed_rules(arguments),
            notes: BTreeMap::from_iter(notes),
            times: Times {
                created: number(arguments, CREATED).map(Timestamp),
                updated: number(arguments, UPDATED).map(Timestamp),
            },
            ..default
        }
    }

    /// Returns the arguments of the queue `name`. A subscription's topic may have a TTL.
    pub(crate) fn queue_arguments(
        &self,
        name: &str,
        forward: Option<&DeadLetterTarget>,
        topic_ttl_ms: Option<u64>,
    ) -> Table {
        let mut arguments = self.base_arguments(i64::from(self.max_delivery_count) - 1, forward);
        put_dead_letter_route(&mut arguments, &dead_letter_queue(name));
        arguments.insert(DEAD_LETTER_EXPIRED, Value::Bool(self.dead_letters_expired));
        let ttl_ms = self.default_ttl_ms.into_iter().chain(topic_ttl_ms).min();
        if let Some(ms) = ttl_ms {
            arguments.insert(MESSAGE_TTL, long(ms));
        }
        if ttl_ms != self.default_ttl_ms {
            arguments.insert(OWN_TTL, self.default_ttl_ms.map_or(Value::Long(-1), long));
        }
        if !self.dead_letters_filter_errors {
            arguments.insert(DEAD_LETTER_FAULTS, Value::Bool(false));
        }
        if self.requires_session {
            arguments.insert(REQUIRES_SESSION, Value::Bool(true));
        }
        self.put_common(&mut arguments);
        arguments
    }

    /// Returns the arguments of the dead-letter queue `name`, which may exist already.
    pub(crate) fn dead_letter_arguments(
        &self,
        name: &str,
        forward: Option<&DeadLetterTarget>,
        existing: Option<&QueueMeta>,
    ) -> Table {
        let mut arguments = self.base_arguments(-1, forward);
        // The messages that wait to be forwarded return to the queue if its forwarding ends.
        if forward.is_some()
            || existing.is_some_and(|queue| queue.arguments.contains_key(DEAD_LETTER_EXCHANGE))
        {
            put_dead_letter_route(&mut arguments, name);
        }
        if self.status.refuses_receives() {
            arguments.insert(Status::ARGUMENT, Status::ReceiveDisabled.name());
        }
        // It expires by itself if a crash interrupts the deletion of its idle owner.
        if let Some(period) = self.notes.get(AUTO_DELETE) {
            let notes = Table(vec![(AUTO_DELETE.into(), period.as_str().into())]);
            arguments.insert(NOTES, Value::Table(notes));
        }
        arguments
    }

    pub(crate) fn topic_arguments(&self) -> Table {
        let mut arguments = Table::new();
        if let Some(ms) = self.default_ttl_ms {
            arguments.insert(OWN_TTL, long(ms));
        }
        self.put_common(&mut arguments);
        arguments
    }

    fn base_arguments(&self, delivery_limit: i64, forward: Option<&DeadLetterTarget>) -> Table {
        let mut arguments = Table::new();
        arguments.insert("x-queue-type", "quorum");
        arguments.insert(SERVICE_BUS, Value::Bool(true));
        arguments.insert(LOCK_DURATION, long(self.lock_duration_ms));
        arguments.insert(DELIVERY_LIMIT, Value::Long(delivery_limit));
        // A length limit from a policy must not cost accepted messages.
        arguments.insert("x-overflow", "reject-publish");
        if let Some(DeadLetterTarget { exchange, routing_key }) = forward {
            arguments.insert("x-forward-exchange", &**exchange);
            if let Some(key) = routing_key {
                arguments.insert("x-forward-routing-key", &**key);
            }
        }
        arguments
    }

    fn put_common(&self, arguments: &mut Table) {
        if self.detects_duplicates {
            arguments.insert(DEDUPLICATION, Value::Bool(true));
            arguments.insert("x-deduplication-property", "message_id");
            arguments.insert(DUPLICATE_WINDOW, long(self.duplicate_window_ms));
        } else if self.duplicate_window_ms != Self::default().duplicate_window_ms {
            arguments.insert(UNUSED_WINDOW, long(self.duplicate_window_ms));
        }
        if self.status != Status::Active {
            arguments.insert(Status::ARGUMENT, self.status.name());
        }
        if let Some(SealedRules(text)) = &self.sealed_rules {
            arguments.insert(SEALED_RULES, text.as_str());
        }
        if !self.notes.is_empty() {
            let notes = self.notes.iter().map(|(name, text)| (name.clone(), text.as_str().into()));
            arguments.insert(NOTES, Value::Table(Table(notes.collect())));
        }
        for (name, time) in [(CREATED, self.times.created), (UPDATED, self.times.updated)] {
            if let Some(Timestamp(ms)) = time {
                arguments.insert(name, long(ms));
            }
        }
    }
}

/// Returns the `old` arguments with those of `new` that an update can change.
pub(crate) fn updated(old: &Table, new: &Table) -> Table {
    let mut arguments = old.clone();
    for name in MANAGED {
        match new.get(name) {
            Some(value) => arguments.insert(name, value.clone()),
            None => arguments.remove(name),
        }
    }
    arguments
}

pub(crate) fn is_service_bus(queue: &QueueMeta) -> bool {
    flag(&queue.arguments, SERVICE_BUS) == Some(true)
}

pub(crate) fn sealed_rules(arguments: &Table) -> Option<SealedRules> {
    Some(SealedRules(arguments.get(SEALED_RULES)?.as_str()?.to_owned()))
}

/// Returns the `AutoDeleteOnIdle` of a queue, a subscription or a dead-letter queue.
pub(crate) fn idle_ms(queue: &QueueMeta) -> Option<u64> {
    duration::parse(queue.arguments.get(NOTES)?.as_table()?.get(AUTO_DELETE)?.as_str()?)
}

/// Returns the name of the queue or the topic that a queue forwards to.
pub(crate) fn target_name(target: &DeadLetterTarget) -> &str {
    match &target.routing_key {
        Some(key) if target.exchange.is_empty() => key,
        _ => &target.exchange,
    }
}

fn put_dead_letter_route(arguments: &mut Table, queue: &str) {
    arguments.insert(DEAD_LETTER_EXCHANGE, "");
    arguments.insert("x-dead-letter-routing-key", queue);
    arguments.insert("x-dead-letter-strategy", "at-least-once");
}

fn number(arguments: &Table, name: &str) -> Option<u64> {
    arguments.get(name)?.as_i64()?.try_into().ok()
}

fn flag(arguments: &Table, name: &str) -> Option<bool> {
    arguments.get(name)?.as_bool()
}

fn long(n: u64) -> Value {
    Value::Long(n.try_into().unwrap_or(i64::MAX))
}
