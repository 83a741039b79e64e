//! The effective settings of a queue. [`crate::policy`] computes them from its arguments and
//! policies.

pub(crate) mod behaviours;

use crate::death::DropReason;
use behaviours::Behaviours;
use serde::{Deserialize, Serialize};
use std::ops::Deref;
use std::sync::Arc;

pub use crate::renamed::settings::*;

/// All settings of a queue on one node, from
/// [`QueueMeta::effective_settings`](crate::QueueMeta::effective_settings). A new setting is a
/// field of this type. It dereferences to the stored ones.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSettings {
    /// Usually shared with the topology.
    pub stored: Arc<QueueSettings>,
    /// The header whose value is a message's group. Never set for a stream.
    pub message_group_header: Option<Arc<str>>,
    /// The time after which an unsettled delivery is requeued as a failed attempt, in milliseconds.
    /// At least 1, and never set for a stream. Such a queue counts deliveries.
    pub visibility_timeout_ms: Option<u64>,
    /// Whether a deduplicating queue takes `message_id` as the key of a message that has no
    /// deduplication header.
    pub deduplicates_message_id: bool,
    /// Whether messages go only to the owners of their sessions. Only in a quorum queue, which then
    /// has no message groups.
    pub requires_session: bool,
    /// The optional behaviours that have no parameter.
    pub behaviours: Behaviours,
}

impl Deref for EffectiveSettings {
    type Target = QueueSettings;

    #[inline]
    fn deref(&self) -> &QueueSettings {
        &self.stored
    }
}

impl From<Arc<QueueSettings>> for EffectiveSettings {
    fn from(stored: Arc<QueueSettings>) -> Self {
        Self {
            stored,
            message_group_header: None,
            visibility_timeout_ms: None,
            deduplicates_message_id: false,
            requires_session: false,
            behaviours: Behaviours::default(),
        }
    }
}

impl From<QueueSettings> for EffectiveSettings {
    fn from(stored: QueueSettings) -> Self {
        Arc::new(stored).into()
    }
}

/// The settings of a queue that the topology stores: its arguments merged with its policies. The
/// fields and their encoding are released.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSettings {
    /// Whether the queue survives a restart. Never for an exclusive queue.
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The message TTL, in milliseconds.
    pub message_ttl: Option<u64>,
    /// The idle time after which the queue is deleted, in milliseconds. At least 1.
    pub expires: Option<u64>,
    /// The maximum number of ready messages.
    pub max_length: Option<u64>,
    /// The maximum total body size of the ready messages, in bytes.
    pub max_length_bytes: Option<u64>,
    /// The behaviour when a length limit is reached.
    pub overflow: Overflow,
    /// The highest priority; `None` is a queue without priorities.
    pub max_priority: Option<u8>,
    /// Whether only one consumer at a time receives messages.
    pub single_active_consumer: bool,
    /// Whether consumers follow quorum queue rules: `exclusive` is recorded but not enforced, a
    /// message without a priority gets one in the lower half, and the single active consumer yields
    /// to one of higher priority once it has no unacknowledged deliveries.
    // rabbitmq: quorum queues
    pub quorum_consumers: bool,
    /// The destination of rejected, expired and dropped messages.
    pub dead_letter: Option<DeadLetterTarget>,
    /// Whether the source keeps a dead-lettered message until its targets confirmed it.
    pub dead_letter_strategy: DeadLetterStrategy,
    /// Whether the queue counts each message's redeliveries and reports the count to the next
    /// consumer.
    // rabbitmq: quorum queues
    pub counts_deliveries: bool,
    /// The number of failed deliveries tolerated before a message is dead-lettered, if the queue
    /// counts deliveries. `None` is unlimited.
    pub delivery_limit: Option<u32>,
    /// The acknowledgement timeout, in milliseconds. `None` defers to the node's configuration.
    pub consumer_timeout: Option<u64>,
    /// The delay before a requeued message is redelivered. `None` is no delay.
    pub delayed_retry: Option<Box<DelayedRetry>>,
    /// The deduplication settings, if the queue drops messages with a repeated deduplication
    /// header.
    pub deduplication: Option<Box<Deduplication>>,
    /// The delayed message exchange that this queue backs. `None` for queues declared by clients.
    pub delays_for: Option<Arc<str>>,
    /// The stream settings. `None` for other queue types.
    pub stream: Option<Box<StreamSettings>>,
}

impl QueueSettings {
    /// Returns whether a publish that the full queue rejects is dead-lettered.
    #[must_use]
    #[inline]
    pub fn dead_letters_refused(&self) -> bool {
        self.overflow == Overflow::RejectPublishDlx && self.dead_letter.is_some()
    }

    /// Returns whether messages that leave for this reason are dead-lettered.
    #[doc(hidden)]
    #[inline]
    pub fn dead_letters(&self, reason: DropReason) -> bool {
        self.dead_letter.is_some() && reason.death().is_some()
    }

    /// Returns the queue type.
    #[must_use]
    #[inline]
    pub fn kind(&self) -> QueueKind {
        match (&self.stream, self.quorum_consumers) {
            (Some(_), _) => QueueKind::Stream,
            (None, true) => QueueKind::Quorum,
            (None, false) => QueueKind::Classic,
        }
    }
}

/// The RabbitMQ series whose delivery limit the quorum queues of a node have.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryLimitRules {
    /// There is no default limit, and every requeue counts.
    Rabbit3,
    /// There is a default limit, and a requeue by `basic.nack` or `basic.recover` does not count.
    #[default]
    Rabbit4,
}

impl DeliveryLimitRules {
    /// Returns the rules that clients expect of a broker that advertises `version`.
    #[must_use]
    pub fn of_version(version: &str) -> Self {
        if version.split('.').next() == Some("3") { Self::Rabbit3 } else { Self::Rabbit4 }
    }
}

/// The bounds of a queue's deduplication cache. Without either bound, a header is remembered while
/// its message is in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deduplication {
    /// The lifetime of a header from the arrival of its message, in milliseconds.
    pub ttl: Option<u64>,
    /// The maximum number of headers. The oldest is evicted first.
    pub size: Option<u64>,
}

/// The backoff before requeued messages are redelivered.
// rabbitmq: quorum queues, delayed retry
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayedRetry {
    /// Selects the requeued messages that are delayed.
    pub kind: RetryKind,
    /// The first delay, in milliseconds.
    pub min: u64,
    /// The maximum delay, in milliseconds.
    pub max: u64,
    /// The factor between successive delays, in hundredths. With 0, each delay is `min` longer than
    /// the previous one.
    pub multiplier: u32,
    /// The largest random addition to a delay, in percent. It spreads the retries of messages that
    /// failed together.
    pub jitter: u32,
}

/// The requeued messages to which delayed retry applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetryKind {
    /// All requeued messages.
    All,
    /// Messages whose delivery failed: they were rejected, or their consumer went away.
    Failed,
    /// Messages that were requeued without a failure.
    Returned,
}

impl RetryKind {
    /// Parses the type's name. Returns `None` for `disabled` and for unknown names.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "all" => Some(Self::All),
            "failed" => Some(Self::Failed),
            "returned" => Some(Self::Returned),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Failed => "failed",
            Self::Returned => "returned",
        }
    }
}

impl DelayedRetry {
    /// Returns the delay in milliseconds after a message's `n`th requeue. `random` determines the
    /// jitter.
    #[must_use]
    pub fn delay(&self, n: u32, random: u64) -> u64 {
        let delay = match self.multiplier {
            0 => self.min.saturating_mul(n.into()),
            multiplier => {
                let mut delay = u128::from(self.min);
                for _ in 1..n {
                    let next = delay * u128::from(multiplier) / 100;
                    if next <= delay || delay > u128::from(self.max) {
                        break;
                    }
                    delay = next;
                }
                u64::try_from(delay).unwrap_or(u64::MAX)
            }
        };
        let delay = delay.min(self.max);
        let most = u128::from(delay) * u128::from(self.jitter) / 100;
        let added = (u128::from(random) * most) >> u64::BITS;
        delay.saturating_add(u64::try_from(added).unwrap_or(0)).min(self.max)
    }

    /// Returns whether a requeued message is delayed.
    #[must_use]
    pub fn applies_to(&self, failed: bool) -> bool {
        match self.kind {
            RetryKind::All => true,
            RetryKind::Failed => failed,
            RetryKind::Returned => !failed,
        }
    }
}

/// The retention settings of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSettings {
    /// The maximum retained bytes, excluding the newest segment.
    pub max_bytes: Option<u64>,
    /// The maximum age of a segment, in milliseconds.
    pub max_age: Option<u64>,
    /// The size in bytes at which a new segment starts. Retention deletes whole segments.
    pub segment_bytes: u64,
}

/// The behaviour of a queue that has reached its length limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// The oldest message is dropped or dead-lettered.
    #[default]
    DropHead,
    /// The new message is rejected, and its publisher receives a nack.
    RejectPublish,
    /// The new message is rejected and dead-lettered.
    RejectPublishDlx,
}

/// The exchange and optional routing key with which dead letters are published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterTarget {
    /// The exchange; it need not exist. Empty is the default exchange.
    pub exchange: Arc<str>,
    /// The key that replaces the message's own keys.
    pub routing_key: Option<Arc<str>>,
}

/// The delivery guarantee of dead-lettering.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterStrategy {
    /// The message leaves its queue when it is republished.
    #[default]
    AtMostOnce,
    /// The message stays in its queue until every target confirmed it.
    AtLeastOnce,
}

/// The type of a queue, `x-queue-type`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum QueueKind {
    /// Has one replica, or as many as an `ha-mode` policy asks for.
    #[default]
    Classic,
    /// Confirms a message once every in-sync replica has it. Those replicas must be a majority.
    Quorum,
    /// An append-only log that consumers read without emptying it.
    Stream,
}

impl QueueKind {
    /// All types, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// Returns the name that clients use in `x-queue-type`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }

    /// Returns RabbitMQ's module name for the type, as it appears in error texts.
    #[must_use]
    pub fn module(self) -> &'static str {
        match self {
            Self::Classic => "rabbit_classic_queue",
            Self::Quorum => "rabbit_quorum_queue",
            Self::Stream => "rabbit_stream_queue",
        }
    }

    /// Parses a type name or module name. An empty name is a classic queue.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "" | "classic" | "rabbit_classic_queue" => Some(Self::Classic),
            "quorum" | "rabbit_quorum_queue" => Some(Self::Quorum),
            "stream" | "rabbit_stream_queue" => Some(Self::Stream),
            _ => None,
        }
    }
}
