//! Merges a queue's arguments, policy and operator policy into its settings, by the merge rules of
//! the argument table.
// rabbitmq: policy merge strategies

use super::Policy;
use crate::arguments::{MESSAGE_ID, Merge, Row, hundredths, is_header_name, max_age_ms, table};
use crate::behaviour::{Behaviour, Behaviours};
use crate::limits::{
    DELAYED_RETRY_MIN_DEFAULT_MS, DELIVERY_LIMIT_DEFAULT, STREAM_SEGMENT_BYTES_DEFAULT, TTL_MS_MAX,
};
use crate::parameter::ParameterValue;
use crate::settings::{
    DeadLetterStrategy, DeadLetterTarget, Deduplication, DelayedRetry, DeliveryLimitRules,
    EffectiveSettings, Overflow, QueueKind, QueueSettings, RetryKind, StreamSettings,
};
use leveret_codec::{Table, Value};
use std::sync::Arc;

/// The highest message priority of a quorum queue.
// rabbitmq: 4.3 has 32 priorities, regardless of the arguments
const QUORUM_PRIORITY_MAX: u8 = 31;

/// The policy and the operator policy that apply to one queue.
#[derive(Clone, Copy, Default)]
pub(crate) struct Policies<'a> {
    pub(crate) policy: Option<&'a Policy>,
    pub(crate) operator: Option<&'a Policy>,
}

impl<'a> Policies<'a> {
    /// Returns the effective value of a policy key.
    fn get(self, key: &str) -> Option<&'a ParameterValue> {
        let user = self.policy.and_then(|policy| policy.get(key));
        let operator = self.operator.and_then(|policy| policy.get(key));
        let (Some(user), Some(operator)) = (user, operator) else { return operator.or(user) };
        let merge = table::policy_key(key).map_or(Merge::PolicyWins, |(_, merge)| merge);
        let user_wins = match (merge, user.as_i64(), operator.as_i64()) {
            (Merge::MostReplicas, ..) => replica_rank(user) > replica_rank(operator),
            (Merge::OperatorDefault, ..) => {
                self.operator.is_none_or(|policy| policy.get(table::HA_MODE.name()).is_none())
            }
            (_, Some(a), Some(b)) => stricter(merge, a, b) == Some(a),
            _ => false,
        };
        Some(if user_wins { user } else { operator })
    }
}

/// Ranks a value of `ha-mode` or `ha-params`: `all` is above `exactly` and its count, which are
/// above `nodes` and its list.
// rabbitmq: merge strategy of mirrored queues
fn replica_rank(value: &ParameterValue) -> (u8, i64) {
    match (value.as_str(), value.as_i64(), value.as_list()) {
        (Some("all"), ..) => (3, 0),
        (Some("exactly"), ..) => (2, 0),
        (_, Some(n), _) => (2, n),
        (.., Some(nodes)) => (1, i64::try_from(nodes.len()).unwrap_or(i64::MAX)),
        _ => (0, 0),
    }
}

/// Returns the stricter of two limits, or `None` if the merge rule does not compare values.
fn stricter(merge: Merge, a: i64, b: i64) -> Option<i64> {
    match merge {
        Merge::SmallestNonNegative if a < 0 || b < 0 => Some(a.max(b)),
        Merge::Smallest | Merge::SmallestNonNegative | Merge::SmallestUnlessStream => {
            Some(a.min(b))
        }
        _ => None,
    }
}

/// Returns the merged definition of a policy and an operator policy, as the HTTP API shows it.
#[must_use]
pub fn effective_definition(
    policy: Option<&Policy>,
    operator: Option<&Policy>,
) -> Vec<(Arc<str>, ParameterValue)> {
    let policies = Policies { policy, operator };
    let mut result = Vec::<(Arc<str>, ParameterValue)>::new();
    for (key, _) in policy.into_iter().chain(operator).flat_map(|policy| &policy.definition) {
        if result.iter().all(|(present, _)| present != key)
            && let Some(value) = policies.get(key)
        {
            result.push((key.clone(), value.clone()));
        }
    }
    result
}

/// The inputs of a queue's settings. The getters return the effective value of a table row, and
/// treat a value of the wrong type as unset.
#[derive(Clone, Copy)]
pub(crate) struct Sources<'a> {
    pub(crate) kind: QueueKind,
    pub(crate) arguments: &'a Table,
    pub(crate) policies: Policies<'a>,
}

impl<'a> Sources<'a> {
    fn argument(self, row: &Row) -> Option<&'a Value> {
        row.argument.and_then(|_| self.arguments.get(row.name()))
    }

    fn policy(self, row: &Row) -> Option<&'a ParameterValue> {
        self.policies.get(row.policy?.name)
    }

    /// Picks the argument or the policy value by the row's precedence.
    fn pick<T>(self, row: &Row, argument: Option<T>, policy: Option<T>) -> Option<T> {
        match row.merge {
            Merge::ArgumentWins => argument.or(policy),
            Merge::PolicyWinsOnQuorum if self.kind != QueueKind::Quorum => argument.or(policy),
            _ => policy.or(argument),
        }
    }

    /// Returns an integer. Values below `min` count as unset.
    fn integer(self, row: &Row, min: i64) -> Option<i64> {
        let argument = self.argument(row).and_then(Value::as_i64).filter(|n| *n >= min);
        let policy = self.policy(row).and_then(ParameterValue::as_i64).filter(|n| *n >= min);
        if row.merge == Merge::SmallestUnlessStream && self.kind == QueueKind::Stream {
            return policy.or(argument);
        }
        let limit = argument.zip(policy).and_then(|(a, b)| stricter(row.merge, a, b));
        limit.or_else(|| self.pick(row, argument, policy))
    }

    fn unsigned(self, row: &Row) -> Option<u64> {
        self.integer(row, 0).map(i64::unsigned_abs)
    }

    fn flag(self, row: &Row) -> bool {
        let argument = self.argument(row).and_then(Value::as_bool);
        let policy = self.policy(row).and_then(ParameterValue::as_bool);
        self.pick(row, argument, policy).unwrap_or(false)
    }

    /// Returns a parsed string. Strings that `parse` rejects count as unset.
    fn parsed<T>(self, row: &Row, parse: impl Fn(&'a str) -> Option<T>) -> Option<T> {
        let argument = self.argument(row).and_then(Value::as_str).and_then(&parse);
        let policy = self.policy(row).and_then(ParameterValue::as_str).and_then(&parse);
        self.pick(row, argument, policy)
    }

    fn text(self, row: &Row) -> Option<&'a str> {
        self.parsed(row, Some)
    }
}

/// The flags of a queue, which no policy changes.
#[derive(Clone, Copy)]
pub(crate) struct Flags {
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
}

/// Computes the stored settings of a queue whose arguments were validated at declaration.
pub(crate) fn settings(flags: Flags, sources: Sources<'_>) -> QueueSettings {
    let is_quorum = sources.kind == QueueKind::Quorum;
    let is_stream = sources.kind == QueueKind::Stream;
    let max_bytes = sources.unsigned(&table::MAX_LENGTH_BYTES);
    let delayed_retry = if is_stream { None } else { delayed_retry(sources).map(Box::new) };
    QueueSettings {
        durable: flags.durable,
        auto_delete: flags.auto_delete,
        message_ttl: sources.unsigned(&table::MESSAGE_TTL),
        expires: sources.unsigned(&table::EXPIRES),
        max_length: sources.unsigned(&table::MAX_LENGTH),
        max_length_bytes: if is_stream { None } else { max_bytes },
        overflow: overflow(sources),
        max_priority: max_priority(sources),
        single_active_consumer: sources.flag(&table::SINGLE_ACTIVE_CONSUMER),
        quorum_consumers: is_quorum,
        dead_letter: dead_letter(sources),
        dead_letter_strategy: sources
            .parsed(&table::DEAD_LETTER_STRATEGY, DeadLetterStrategy::parse)
            .unwrap_or_default(),
        counts_deliveries: is_quorum
            || delayed_retry.is_some()
            || requeue_limit(sources).is_some()
            || visibility_timeout(sources).is_some(),
        delivery_limit: delivery_limit(sources),
        consumer_timeout: sources.unsigned(&table::CONSUMER_TIMEOUT),
        delayed_retry,
        deduplication: deduplication(sources).map(Box::new),
        delays_for: None,
        stream: is_stream.then(|| Box::new(stream(sources, max_bytes))),
    }
}

/// Completes the `stored` settings of a queue for a node with these rules. The queue's arguments
/// may date from a release that did not validate them.
pub(crate) fn effective(
    stored: &Arc<QueueSettings>,
    sources: Sources<'_>,
    behaviours: Behaviours,
    rules: DeliveryLimitRules,
) -> EffectiveSettings {
    let stored = if rules == DeliveryLimitRules::Rabbit3 && has_default_delivery_limit(sources) {
        Arc::new(QueueSettings { delivery_limit: None, ..(**stored).clone() })
    } else {
        Arc::clone(stored)
    };
    if sources.kind == QueueKind::Stream {
        return EffectiveSettings { behaviours, ..stored.into() };
    }
    // The topology's settings must be those that every release computes.
    let stored = match behaviours.has(Behaviour::NumbersMessages) {
        true => Arc::new(QueueSettings { max_priority: None, ..(*stored).clone() }),
        false => stored,
    };
    let header = |name: &str| is_header_name(name).then(|| name.into());
    EffectiveSettings {
        stored,
        message_group_header: sources.parsed(&table::MESSAGE_GROUP_HEADER, header),
        visibility_timeout_ms: visibility_timeout(sources),
        deduplicates_message_id: sources.text(&table::DEDUPLICATION_PROPERTY) == Some(MESSAGE_ID),
        requires_session: requires_session(sources),
        behaviours,
    }
}

pub(crate) fn requires_session(sources: Sources<'_>) -> bool {
    sources.kind == QueueKind::Quorum && sources.flag(&table::REQUIRES_SESSION)
}

fn visibility_timeout(sources: Sources<'_>) -> Option<u64> {
    if sources.kind == QueueKind::Stream {
        return None;
    }
    sources.integer(&table::VISIBILITY_TIMEOUT, 1).map(i64::unsigned_abs)
}

fn saturating_u32(n: u64) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

fn max_priority(sources: Sources<'_>) -> Option<u8> {
    if sources.kind == QueueKind::Quorum {
        return Some(QUORUM_PRIORITY_MAX);
    }
    // A maximum of zero means no priorities.
    u8::try_from(sources.unsigned(&table::MAX_PRIORITY)?).ok().filter(|max| *max > 0)
}

// rabbitmq: quorum queues treat reject-publish-dlx as drop-head
fn overflow(sources: Sources<'_>) -> Overflow {
    match sources.parsed(&table::OVERFLOW, Overflow::parse).unwrap_or_default() {
        Overflow::RejectPublishDlx if sources.kind == QueueKind::Quorum => Overflow::DropHead,
        overflow => overflow,
    }
}

// rabbitmq: quorum queues, delayed retry
fn delayed_retry(sources: Sources<'_>) -> Option<DelayedRetry> {
    // The type is parsed after merging, so that `disabled` in a policy overrides the argument.
    let kind = RetryKind::parse(sources.text(&table::DELAYED_RETRY_TYPE)?)?;
    let multiplier = sources.argument(&table::DELAYED_RETRY_MULTIPLIER).and_then(hundredths);
    Some(DelayedRetry {
        kind,
        min: sources.unsigned(&table::DELAYED_RETRY_MIN).unwrap_or(DELAYED_RETRY_MIN_DEFAULT_MS),
        max: sources.unsigned(&table::DELAYED_RETRY_MAX).unwrap_or(TTL_MS_MAX),
        multiplier: multiplier.map_or(0, saturating_u32),
        jitter: sources.unsigned(&table::DELAYED_RETRY_JITTER).map_or(0, saturating_u32),
    })
}

// rabbitmq: x-message-deduplication (community plugin)
fn deduplication(sources: Sources<'_>) -> Option<Deduplication> {
    sources.flag(&table::MESSAGE_DEDUPLICATION).then(|| Deduplication {
        ttl: sources.unsigned(&table::CACHE_TTL),
        size: sources.unsigned(&table::CACHE_SIZE),
    })
}

// rabbitmq: retention of streams
fn stream(sources: Sources<'_>, max_bytes: Option<u64>) -> StreamSettings {
    let segment_bytes = sources.unsigned(&table::STREAM_MAX_SEGMENT_SIZE_BYTES);
    StreamSettings {
        max_bytes,
        max_age: sources.parsed(&table::MAX_AGE, |age| max_age_ms(age.as_bytes())),
        segment_bytes: segment_bytes.unwrap_or(STREAM_SEGMENT_BYTES_DEFAULT),
    }
}

fn dead_letter(sources: Sources<'_>) -> Option<DeadLetterTarget> {
    Some(DeadLetterTarget {
        exchange: sources.text(&table::DEAD_LETTER_EXCHANGE)?.into(),
        routing_key: sources.text(&table::DEAD_LETTER_ROUTING_KEY).map(Into::into),
    })
}

/// Returns the requeue limit. It is enforced as the delivery limit, with every requeue by a client
/// counted as a failed delivery.
pub(crate) fn requeue_limit(sources: Sources<'_>) -> Option<u32> {
    if sources.kind == QueueKind::Stream {
        return None;
    }
    sources.unsigned(&table::REQUEUE_LIMIT).map(saturating_u32)
}

/// Whether the delivery limit is the default of the queue type.
fn has_default_delivery_limit(sources: Sources<'_>) -> bool {
    sources.kind == QueueKind::Quorum
        && sources.integer(&table::DELIVERY_LIMIT, i64::MIN).is_none()
        && requeue_limit(sources).is_none()
}

/// Returns the smallest limit that is set, or else the default of the queue type.
fn delivery_limit(sources: Sources<'_>) -> Option<u32> {
    let own = if sources.kind == QueueKind::Quorum {
        sources.integer(&table::DELIVERY_LIMIT, i64::MIN)
    } else {
        sources.integer(&table::DELAYED_RETRY_LIMIT, 0)
    };
    let default = has_default_delivery_limit(sources).then_some(DELIVERY_LIMIT_DEFAULT);
    // A negative limit means unlimited.
    let own = own.and_then(|limit| u64::try_from(limit).ok()).map(saturating_u32);
    own.into_iter().chain(requeue_limit(sources)).min().or(default)
}
