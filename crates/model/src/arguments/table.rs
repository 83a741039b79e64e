//! The table of queue arguments and policy keys, with one row per setting.
//!
//! Validation, redeclare equivalence, policy validation, merging, the web UI's forms and
//! `docs/generated/arguments.md` all come from this table. Adding an argument takes one row, one
//! [`EffectiveSettings`](crate::settings::EffectiveSettings) field (filled from the row in
//! [`merge::effective`](crate::policy::merge::effective)) and the behaviour itself.
//!
//! | Part of a row | Meaning |
//! |---|---|
//! | doc comment | The description in the reference page and the web UI, with unit and default. |
//! | `form` | The label and the input in the web UI. A setting without an effect has none. |
//! | `argument` | The name, the queue types that accept it, and the validator. |
//! | `redeclare` | Per queue type, its position in the comparison. Use the next free one. |
//! | `policy` | The key, the queue types that support it, its values and its error text. |
//! | `operator` | Operator policies may set the key. |
//! | `since_level_1` | A cluster refuses the key at feature level 0. |
//! | `merge` | How argument, policy and operator policy combine. By default a policy wins. |
//!
//! Arguments are validated in row order. That order and the redeclare positions are RabbitMQ's, and
//! decide which error is reported when several arguments are invalid or differ.
//!
//! A new row must also respect `docs/internals/compatibility.md`:
//!
//! - Raft apply validates policy keys, so accept a new key only from the feature level that
//!   introduces it.
//! - Arguments are validated only on submission, so an existing queue may hold any value.
//! - The fields and the encoding of `QueueSettings` are released, so it gets no new field.
//!
//! Replica placement (`ha-*`, group sizes, locators) is not part of `QueueSettings`: the cluster
//! crate reads those arguments and keys itself.
// rabbitmq: queue.declare arguments, policy validators

use super::row::Allowed::{Any, AtLeast, Between, HeaderName, MaxAge, OneOf, Promote, Text};
use super::row::{Argument, Merge, PolicyKey, Row, kind_bit};
use super::validate::{Check, LOCATORS};
use crate::limits::{STREAM_FILTER_BYTES as FILTER, STREAM_SEGMENT_BYTES_MAX};
use crate::settings::QueueKind;

const C: u8 = kind_bit(QueueKind::Classic);
const Q: u8 = kind_bit(QueueKind::Quorum);
const S: u8 = kind_bit(QueueKind::Stream);

/// Defines a constant per row, and the list of all rows.
macro_rules! rows {
    ($($(#[doc = $doc:literal])+ $(#[form($label:literal, $input:expr)])? $name:ident = $row:expr;)*) => {
        $($(#[doc = $doc])+ pub(crate) const $name: Row = $row;)*

        /// All rows, in validation order.
        pub(super) static ROWS: &[Row] = &[$($name),*];

        /// The doc comment of each row in `ROWS`.
        #[cfg(test)]
        pub(super) static DESCRIPTIONS: &[&str] = &[$(concat!($($doc),+)),*];

        /// The rows that the web UI offers, each by name, with its label and its input.
        #[cfg(test)]
        pub(super) static FORMS: &[(&str, &str, super::row::Input)] = {
            use super::row::Input::{Boolean, Bytes, Choice, Json, Ms, Number, Text};
            &[$($(($name.name(), $label, $input),)?)*]
        };
    };
}

rows! {
    /// Deletes the queue and its messages after it has been unused for this many milliseconds.
    /// Default: never.
    #[form("Auto expire", Ms)]
    EXPIRES = Row::argument("x-expires", C | Q, Check::Expiry)
        .redeclare(&[(C, 1), (Q, 4)])
        .policy("expires", C | Q, AtLeast(1), "a valid queue expiry")
        .operator().merge(Merge::Smallest);

    /// Expires a message after this many milliseconds in the queue. Default: never.
    #[form("Message TTL", Ms)]
    MESSAGE_TTL = Row::argument("x-message-ttl", C | Q, Check::Ttl)
        .redeclare(&[(C, 2), (Q, 14)])
        .policy("message-ttl", C | Q, AtLeast(0), "a valid message TTL")
        .operator().merge(Merge::Smallest);

    /// The exchange for rejected, expired and dropped messages. An empty name is the default
    /// exchange. Default: none, they are discarded.
    #[form("Dead letter exchange", Text)]
    DEAD_LETTER_EXCHANGE = Row::argument("x-dead-letter-exchange", C | Q, Check::Text)
        .redeclare(&[(C, 3), (Q, 1)])
        .policy("dead-letter-exchange", C | Q, Text, "a valid dead letter exchange name")
        .merge(Merge::ArgumentWins);

    /// Replaces the routing keys of messages that go to the dead-letter exchange. Default: they
    /// keep their keys.
    #[form("Dead letter routing key", Text)]
    DEAD_LETTER_ROUTING_KEY = Row::argument(
        "x-dead-letter-routing-key", C | Q, Check::DeadLetterRoutingKey,
    )
        .redeclare(&[(C, 4), (Q, 2)])
        .policy("dead-letter-routing-key", C | Q, Text, "a valid dead letter routing key")
        .merge(Merge::ArgumentWins);

    /// `at-least-once` keeps a dead letter until its targets confirm it. Default: `at-most-once`.
    #[form("Dead letter strategy", Choice(&["at-least-once", "at-most-once"]))]
    DEAD_LETTER_STRATEGY = Row::argument("x-dead-letter-strategy", Q, Check::DeadLetterStrategy)
        .redeclare(&[(Q, 3)])
        .policy(
            "dead-letter-strategy",
            C | Q,
            OneOf(&["at-most-once", "at-least-once"]),
            "a valid dead letter strategy",
        );

    /// The maximum number of ready messages. Default: unlimited.
    #[form("Max length", Number)]
    MAX_LENGTH = Row::argument("x-max-length", C | Q, Check::NonNegative)
        .redeclare(&[(C, 5), (Q, 5)])
        .policy("max-length", C | Q, AtLeast(0), "a valid maximum length")
        .operator().merge(Merge::Smallest);

    /// The maximum body bytes of ready messages, or a stream's retained bytes. Default: unlimited.
    #[form("Max length bytes", Bytes)]
    MAX_LENGTH_BYTES = Row::argument("x-max-length-bytes", C | Q | S, Check::NonNegative)
        .redeclare(&[(C, 6), (Q, 6), (S, 1)])
        .policy("max-length-bytes", C | Q | S, AtLeast(0), "a valid maximum length in bytes")
        .operator().merge(Merge::SmallestUnlessStream);

    /// No effect.
    MAX_IN_MEMORY_LENGTH = Row::argument("x-max-in-memory-length", Q, Check::NonNegative)
        .redeclare(&[(Q, 7)])
        .policy("max-in-memory-length", Q, AtLeast(0), "a valid maximum memory in bytes")
        .operator().merge(Merge::Smallest);

    /// No effect.
    MAX_IN_MEMORY_BYTES = Row::argument("x-max-in-memory-bytes", Q, Check::NonNegative)
        .redeclare(&[(Q, 8)])
        .policy("max-in-memory-bytes", Q, AtLeast(0), "a valid maximum memory in bytes")
        .operator().merge(Merge::Smallest);

    /// The highest message priority, up to 255. Default: 0, no priorities.
    #[form("Maximum priority", Number)]
    MAX_PRIORITY = Row::argument("x-max-priority", C, Check::Priority)
        .redeclare(&[(C, 7)]);

    /// Whether a full queue drops its oldest message or nacks the publish. Default: `drop-head`.
    #[form("Overflow behaviour", Choice(&["drop-head", "reject-publish", "reject-publish-dlx"]))]
    OVERFLOW = Row::argument("x-overflow", C | Q, Check::Overflow)
        .redeclare(&[(C, 8), (Q, 9)])
        .policy(
            "overflow",
            C | Q,
            OneOf(&["drop-head", "reject-publish", "reject-publish-dlx"]),
            "a valid overflow value",
        )
        .operator().merge(Merge::PolicyWinsOnQuorum);

    // rabbitmq: 4.3 accepts any mode
    /// No effect.
    QUEUE_MODE = Row::argument("x-queue-mode", C, Check::Any)
        .redeclare(&[(C, 9)])
        .policy("queue-mode", C, OneOf(&["default", "lazy"]), "a valid queue-mode value");

    /// No effect.
    QUEUE_VERSION = Row::argument("x-queue-version", C, Check::QueueVersion)
        .redeclare(&[(C, 10)])
        .policy("queue-version", C | Q | S, Between(1, 2), "a valid queue version")
        .operator();

    /// Delivers to one consumer at a time and fails over to the next. Default: false.
    #[form("Single active consumer", Boolean)]
    SINGLE_ACTIVE_CONSUMER = Row::argument("x-single-active-consumer", C | Q, Check::Boolean)
        .redeclare(&[(C, 11), (Q, 10)]);

    // The value is checked by `queue_kind`, before any other argument.
    /// The queue type. Default: the vhost's default queue type, otherwise `classic`.
    QUEUE_TYPE = Row::argument("x-queue-type", C | Q | S, Check::Any)
        .redeclare(&[(C, 12), (Q, 11), (S, 2)]);

    // rabbitmq: on a classic queue, 3.10 accepts any value for the next two; 4.3 rejects them
    /// Milliseconds a delivery may stay unacknowledged before its consumer is cancelled or its
    /// channel is closed. Default: see the manual on consumer timeouts.
    #[form("Consumer timeout", Ms)]
    CONSUMER_TIMEOUT = Row::argument("x-consumer-timeout", C | Q, Check::NonNegative)
        .checked_on(Q)
        .redeclare(&[(Q, 17)])
        .policy("consumer-timeout", C | Q | S, AtLeast(0), "a valid consumer timeout")
        .merge(Merge::Smallest);

    /// No effect.
    CONSUMER_DISCONNECTED_TIMEOUT = Row::argument(
        "x-consumer-disconnected-timeout", C | Q, Check::NonNegative,
    )
        .checked_on(Q)
        .redeclare(&[(Q, 16)])
        .policy(
            "consumer-disconnected-timeout",
            C | Q | S,
            AtLeast(0),
            "a valid consumer disconnected timeout",
        );

    /// The number of replicas at declaration, at most one per data node. Default: 3.
    #[form("Initial cluster size", Number)]
    QUORUM_INITIAL_GROUP_SIZE = Row::argument("x-quorum-initial-group-size", Q, Check::Positive)
        .redeclare(&[(Q, 12)]);

    /// Deletes stream segments older than this age: a number and a unit (`Y`, `M`, `D`, `h`, `m` or
    /// `s`), such as `7D`. Default: unlimited.
    #[form("Max age", Text)]
    MAX_AGE = Row::argument("x-max-age", S, Check::MaxAge)
        .redeclare(&[(S, 3)])
        .policy("max-age", S, MaxAge, "a valid max age");

    /// The bytes per stream segment, which is the unit of retention, at most 3,000,000,000.
    /// Default: 500,000,000.
    #[form("Max segment size", Bytes)]
    STREAM_MAX_SEGMENT_SIZE_BYTES = Row::argument(
        "x-stream-max-segment-size-bytes", S, Check::NonNegative,
    )
        .redeclare(&[(S, 4)])
        .policy(
            "stream-max-segment-size-bytes",
            S,
            Between(0, STREAM_SEGMENT_BYTES_MAX),
            "a valid segment size",
        );

    /// No effect. Must be 16 to 255.
    STREAM_FILTER_SIZE_BYTES = Row::argument("x-stream-filter-size-bytes", S, Check::NonNegative)
        .redeclare(&[(S, 5)])
        .policy(
            "stream-filter-size-bytes",
            S,
            Between(*FILTER.start(), *FILTER.end()),
            "a valid filter size. Valid range is 16-255",
        );

    /// The number of replicas at declaration, at most one per data node. Default: 3.
    #[form("Initial cluster size", Number)]
    INITIAL_CLUSTER_SIZE = Row::argument("x-initial-cluster-size", S, Check::Positive)
        .redeclare(&[(S, 6)])
        .policy("initial-cluster-size", S, AtLeast(1), "a valid cluster size");

    /// Selects the node that leads a new queue. Default: `client-local`.
    #[form("Leader locator", Choice(&["balanced", "client-local"]))]
    QUEUE_LEADER_LOCATOR = Row::argument("x-queue-leader-locator", C | Q | S, Check::LeaderLocator)
        .redeclare(&[(C, 14), (Q, 15), (S, 7)])
        .policy(
            "queue-leader-locator",
            C | Q | S,
            OneOf(LOCATORS),
            "a valid queue leader locator value",
        );

    /// Failed deliveries tolerated before dead-lettering; negative is unlimited. Default: 20.
    #[form("Delivery limit", Number)]
    DELIVERY_LIMIT = Row::argument("x-delivery-limit", Q, Check::Any)
        .redeclare(&[(Q, 13)])
        .policy("delivery-limit", Q, AtLeast(i64::MIN), "a valid delivery limit")
        .operator().merge(Merge::SmallestNonNegative);

    // rabbitmq: 4.3 accepts any value for the next three; an invalid value counts as unset
    /// Which requeued messages are delayed: `all`, `failed` or `returned`. Default: `disabled`.
    #[form("Delayed retry", Choice(&["all", "failed", "returned", "disabled"]))]
    DELAYED_RETRY_TYPE = Row::argument("x-delayed-retry-type", C | Q, Check::Any)
        .redeclare(&[(C, 18), (Q, 18)])
        .policy("delayed-retry-type", C | Q | S, Text, "a valid delayed retry type")
        .operator();

    /// With delayed retry, the delay before the first retry, in milliseconds. Default: 1,000.
    #[form("Minimum retry delay", Ms)]
    DELAYED_RETRY_MIN = Row::argument("x-delayed-retry-min", C | Q, Check::Any)
        .redeclare(&[(C, 19), (Q, 19)])
        .policy("delayed-retry-min", C | Q | S, AtLeast(0), "a valid delayed retry minimum")
        .operator();

    /// With delayed retry, the longest delay before a retry, in milliseconds. Default: ten years.
    #[form("Maximum retry delay", Ms)]
    DELAYED_RETRY_MAX = Row::argument("x-delayed-retry-max", C | Q, Check::Any)
        .redeclare(&[(C, 20), (Q, 20)])
        .policy("delayed-retry-max", C | Q | S, AtLeast(0), "a valid delayed retry maximum")
        .operator();

    // The following arguments, up to the older leader locator, are not in RabbitMQ itself.
    /// Drops a message whose `x-deduplication-header` was already seen. Default: false.
    #[form("Deduplication", Boolean)]
    MESSAGE_DEDUPLICATION = Row::argument("x-message-deduplication", C | Q, Check::Boolean)
        .redeclare(&[(C, 15), (Q, 23)]);

    /// The property that is the key of a message without `x-deduplication-header`. Default: none.
    #[form("Deduplication property", Choice(&["message_id"]))]
    DEDUPLICATION_PROPERTY = Row::argument(
        "x-deduplication-property", C | Q, Check::DeduplicationProperty,
    )
        .redeclare(&[(C, 27), (Q, 29)]);

    /// The number of deduplication headers remembered; the oldest is evicted. Default: unset.
    #[form("Deduplication cache size", Number)]
    CACHE_SIZE = Row::argument("x-cache-size", C | Q, Check::Positive)
        .redeclare(&[(C, 16), (Q, 24)]);

    /// Milliseconds for which a deduplication header is remembered. Default: unset.
    #[form("Deduplication cache TTL", Ms)]
    CACHE_TTL = Row::argument("x-cache-ttl", C | Q, Check::Positive)
        .redeclare(&[(C, 17), (Q, 25)]);

    /// Requeues tolerated before dead-lettering, including those by `basic.nack`. Default: unset.
    #[form("Requeue limit", Number)]
    REQUEUE_LIMIT = Row::argument("x-requeue-limit", C | Q, Check::NonNegative)
        .redeclare(&[(C, 25), (Q, 27)])
        .policy("requeue-limit", C | Q, AtLeast(0), "a valid requeue limit")
        .since_level_1().operator().merge(Merge::Smallest);

    /// The factor between successive retry delays. Default: none, delays grow linearly.
    #[form("Retry delay multiplier", Json)]
    DELAYED_RETRY_MULTIPLIER = Row::argument(
        "x-delayed-retry-multiplier", C | Q, Check::Multiplier,
    )
        .redeclare(&[(C, 21), (Q, 21)]);

    /// The largest random addition to a retry delay, in percent. Default: 0.
    #[form("Retry delay jitter", Number)]
    DELAYED_RETRY_JITTER = Row::argument("x-delayed-retry-jitter", C | Q, Check::Percentage)
        .redeclare(&[(C, 22), (Q, 22)]);

    /// With delayed retry, failed deliveries tolerated before dead-lettering. Default: unlimited.
    #[form("Retry limit", Number)]
    DELAYED_RETRY_LIMIT = Row::argument("x-delayed-retry-limit", C, Check::NonNegative)
        .redeclare(&[(C, 23)]);

    /// Messages with the same value of this header are delivered in order, one at a time. Default:
    /// no message groups.
    #[form("Message group header", Text)]
    MESSAGE_GROUP_HEADER = Row::argument("x-message-group-header", C | Q, Check::HeaderName)
        .redeclare(&[(C, 24), (Q, 26)])
        .policy("message-group-header", C | Q, HeaderName, "a valid header name")
        .since_level_1().merge(Merge::ArgumentWins);

    /// Milliseconds after which an unsettled delivery is requeued as a failed attempt. The channel
    /// stays open. Default: never.
    #[form("Visibility timeout", Ms)]
    VISIBILITY_TIMEOUT = Row::argument("x-visibility-timeout", C | Q, Check::Expiry)
        .redeclare(&[(C, 26), (Q, 28)])
        .policy("visibility-timeout", C | Q, AtLeast(1), "a valid visibility timeout")
        .since_level_1().operator().merge(Merge::Smallest);

    /// Gives the queue sequence numbers, and scheduled and deferred messages, but no priorities.
    /// Default: false.
    #[form("Service Bus entity", Boolean)]
    SERVICE_BUS = Row::argument("x-service-bus", Q, Check::Boolean)
        .redeclare(&[(Q, 30)]);

    /// Whether expired messages go to the dead-letter exchange, or are dropped. Default: true.
    #[form("Dead-letter expired messages", Boolean)]
    DEAD_LETTER_EXPIRED = Row::argument("x-dead-letter-expired", C | Q, Check::Boolean)
        .redeclare(&[(C, 28), (Q, 31)]);

    /// Delivers messages only to the receiver that owns their session, whose id is their `app_id`.
    /// Default: false.
    #[form("Requires session", Boolean)]
    REQUIRES_SESSION = Row::argument(crate::session::QUEUE_ARGUMENT, Q, Check::Boolean)
        .redeclare(&[(Q, 32)]);

    /// With `x-service-bus`, the exchange to which every message is passed on. Default: none.
    #[form("Forward exchange", Text)]
    FORWARD_EXCHANGE = Row::argument("x-forward-exchange", Q, Check::Text);

    /// Replaces the routing key of forwarded messages. Default: they keep their key.
    #[form("Forward routing key", Text)]
    FORWARD_ROUTING_KEY = Row::argument("x-forward-routing-key", Q, Check::Text);

    /// Whether a message for which a topic's rule fails is dead-lettered. Default: true.
    #[form("Dead-letter rule errors", Boolean)]
    DEAD_LETTER_FILTER_ERRORS = Row::argument("x-dead-letter-filter-errors", C | Q, Check::Boolean);

    /// The older name of the leader locator, used if that is unset. Default: `client-local`.
    QUEUE_MASTER_LOCATOR = Row::argument("x-queue-master-locator", C, Check::Any)
        .redeclare(&[(C, 13)])
        .policy("queue-master-locator", C, Text, "a valid queue master locator value");

    // Policy keys without a queue argument.
    /// For exchanges: the exchange that receives unroutable messages. Default: none.
    #[form("Alternate exchange", Text)]
    ALTERNATE_EXCHANGE = Row::policy_only(
        "alternate-exchange", C | Q | S, Text, "a valid alternate exchange name",
    );

    /// Federates the exchange or queue from the upstream with this name.
    #[form("Federation upstream", Text)]
    FEDERATION_UPSTREAM = Row::policy_only(
        "federation-upstream", C | Q | S, Text, "a valid federation upstream name",
    );

    /// Federates the exchange or queue from every upstream whose name matches this regular
    /// expression.
    #[form("Federation upstream pattern", Text)]
    FEDERATION_UPSTREAM_PATTERN = Row::policy_only(
        "federation-upstream-pattern", C | Q | S, Text, "a valid federation upstream pattern",
    );

    /// Federates the exchange or queue from the upstreams of this set. The set `all` has every
    /// upstream of the vhost.
    #[form("Federation upstream set", Text)]
    FEDERATION_UPSTREAM_SET = Row::policy_only(
        "federation-upstream-set", C | Q | S, Text, "a valid federation upstream set name",
    );

    // The `ha-*` keys depend on each other; `policy::keys` validates them together.
    /// Mirrors a classic queue to `all` data nodes, `exactly` N, or named `nodes`; the last two
    /// need `ha-params`. Default: no mirrors.
    #[form("HA mode", Choice(&["exactly", "all", "nodes"]))]
    HA_MODE = Row::policy_only("ha-mode", C, Any, "")
        .operator().merge(Merge::MostReplicas);

    /// The replica count including the leader (`exactly`), or the list of node names (`nodes`),
    /// such as `["rabbit@n1"]`.
    #[form("HA params", Json)]
    HA_PARAMS = Row::policy_only("ha-params", C, Any, "")
        .operator().merge(Merge::MostReplicas);

    /// Whether an unsynced mirror may be promoted when the leader fails, which loses messages.
    /// Default: `when-synced`.
    #[form("HA promotion on failure", Choice(&["when-synced", "always"]))]
    HA_PROMOTE_ON_FAILURE = Row::policy_only("ha-promote-on-failure", C, Promote, "")
        .operator().merge(Merge::OperatorDefault);

    /// Whether an unsynced mirror may be promoted when the leader stops, which loses messages.
    /// Default: `when-synced`.
    #[form("HA promotion on shutdown", Choice(&["when-synced", "always"]))]
    HA_PROMOTE_ON_SHUTDOWN = Row::policy_only("ha-promote-on-shutdown", C, Promote, "")
        .operator().merge(Merge::OperatorDefault);

    /// Messages sent to a syncing mirror before the leader waits for it. Default: unset.
    #[form("HA sync batch size", Number)]
    HA_SYNC_BATCH_SIZE = Row::policy_only("ha-sync-batch-size", C | Q | S, Any, "")
        .operator();

    /// Whether a new mirror receives the backlog: `automatic` or `manual`. Default: `automatic`.
    #[form("HA sync mode", Choice(&["automatic", "manual"]))]
    HA_SYNC_MODE = Row::policy_only("ha-sync-mode", C, Any, "")
        .operator();

    /// No effect. A key of RabbitMQ's sharding plugin.
    ROUTING_KEY = Row::policy_only("routing-key", C | Q | S, Text, "a valid routing key");

    /// No effect. A key of RabbitMQ's sharding plugin.
    SHARDS_PER_NODE = Row::policy_only(
        "shards-per-node", C | Q | S, AtLeast(0), "a valid number of shards",
    );

    /// No effect.
    TARGET_GROUP_SIZE = Row::policy_only(
        "target-group-size", Q, AtLeast(1), "a valid qq target count value",
    )
        .operator().merge(Merge::Smallest);
}

/// Returns all queue arguments, in validation order.
pub(super) fn arguments() -> impl Iterator<Item = &'static Argument> {
    ROWS.iter().filter_map(|row| row.argument.as_ref())
}

/// Returns the names of all queue arguments.
pub(crate) fn argument_names() -> impl Iterator<Item = &'static str> {
    arguments().map(|argument| argument.name)
}

/// Returns whether queues of this type accept an argument. They accept unknown ones.
pub(crate) fn is_accepted(name: &str, kind: QueueKind) -> bool {
    arguments().all(|argument| argument.name != name || argument.applies_to(kind))
}

/// Looks up a policy key and its merge rule.
pub(crate) fn policy_key(name: &str) -> Option<(&'static PolicyKey, Merge)> {
    ROWS.iter()
        .find_map(|row| Some((row.policy.as_ref().filter(|key| key.name == name)?, row.merge)))
}
