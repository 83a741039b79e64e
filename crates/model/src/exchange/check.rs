//! Validates exchange arguments and bindings per exchange type, with RabbitMQ's error texts.

use super::consistent_hash::{HASH_HEADER, HASH_PROPERTY, HashOn};
use super::rules::{self, Rule};
use super::{Exchange, ExchangeKind, ExchangeType, deduplication, federation, headers, history};
use crate::arguments::MESSAGE_ID;
use crate::error::{ArgumentError, BrokerError, term};
use crate::settings::QueueKind;
use leveret_codec::{Table, Value};

const DELAYED_TYPE: &str = "x-delayed-type";

/// The parts of a new binding that an exchange type validates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BindingCheck<'a> {
    /// The binding key.
    pub(crate) key: &'a [u8],
    /// The arguments.
    pub(crate) arguments: &'a Table,
    /// The type of the destination queue, or `None` if the destination is an exchange.
    pub(crate) queue: Option<QueueKind>,
}

/// Validates the arguments of an exchange of this type.
///
/// # Errors
/// [`BrokerError::InvalidArgument`].
pub(crate) fn declare(exchange_type: ExchangeType, arguments: &Table) -> Result<(), BrokerError> {
    match exchange_type {
        ExchangeType::Basic(kind) => declare_kind(kind, arguments),
        ExchangeType::FederationUpstream => max_hops(arguments),
        ExchangeType::Rules => topic_arguments(arguments),
    }
}

fn declare_kind(kind: ExchangeKind, arguments: &Table) -> Result<(), BrokerError> {
    match kind {
        ExchangeKind::ConsistentHash => hash_arguments(arguments),
        ExchangeKind::Deduplication => deduplication_arguments(arguments),
        ExchangeKind::DelayedMessage => declare_kind(require_delayed_kind(arguments)?, arguments),
        ExchangeKind::RecentHistory => history_length(arguments),
        ExchangeKind::Direct
        | ExchangeKind::Fanout
        | ExchangeKind::Headers
        | ExchangeKind::Topic
        | ExchangeKind::LocalRandom
        | ExchangeKind::ModulusHash
        | ExchangeKind::Random => Ok(()),
    }
}

/// Validates a new binding from this exchange.
///
/// # Errors
/// [`BrokerError::InvalidArgument`].
pub(crate) fn binding(exchange: &Exchange, check: BindingCheck<'_>) -> Result<(), BrokerError> {
    if exchange.has_rules() {
        return rule(check).map_err(invalid);
    }
    let kind = match exchange.kind {
        ExchangeKind::DelayedMessage => require_delayed_kind(&exchange.arguments)?,
        kind => kind,
    };
    check_binding_for_kind(kind, check)
}

fn check_binding_for_kind(
    kind: ExchangeKind,
    binding: BindingCheck<'_>,
) -> Result<(), BrokerError> {
    match kind {
        ExchangeKind::ConsistentHash => weight(binding.key),
        ExchangeKind::Headers => headers::check_arguments(binding.arguments),
        ExchangeKind::LocalRandom => check_local_random_binding(binding),
        ExchangeKind::Deduplication
        | ExchangeKind::DelayedMessage
        | ExchangeKind::Direct
        | ExchangeKind::Fanout
        | ExchangeKind::RecentHistory
        | ExchangeKind::Topic
        | ExchangeKind::ModulusHash
        | ExchangeKind::Random => Ok(()),
    }
}

fn rule(binding: BindingCheck<'_>) -> Result<(), String> {
    let rule = Rule::from_binding(binding.key, binding.arguments)?;
    if rule.action.is_some() && binding.queue.is_none() {
        return Err("the destination of a rule with an action must be a queue".into());
    }
    rule.check()
}

pub(crate) fn invalid(text: impl Into<String>) -> BrokerError {
    let text: String = text.into();
    BrokerError::InvalidArgument(Box::new(ArgumentError::ExchangeType(text.into())))
}

/// Returns the underlying type (`x-delayed-type`) of a delayed message exchange.
pub(super) fn delayed_kind(arguments: &Table) -> Option<ExchangeKind> {
    let kind = ExchangeKind::parse(arguments.get(DELAYED_TYPE)?.as_str()?)?;
    (kind != ExchangeKind::DelayedMessage).then_some(kind)
}

// rabbitmq: x-delayed-message, validate
fn require_delayed_kind(arguments: &Table) -> Result<ExchangeKind, BrokerError> {
    let name = arguments.get(DELAYED_TYPE).and_then(Value::as_str);
    match name.map(ExchangeKind::parse) {
        Some(Some(kind)) if kind != ExchangeKind::DelayedMessage => Ok(kind),
        Some(None) => Err(BrokerError::UnknownExchangeType(name.unwrap_or_default().into())),
        _ => Err(invalid("Invalid argument, 'x-delayed-type' must be an existing exchange type")),
    }
}

// rabbitmq: x-message-deduplication, validate
fn deduplication_arguments(arguments: &Table) -> Result<(), BrokerError> {
    if !arguments.get(deduplication::SIZE).is_some_and(is_positive) {
        return Err(invalid(
            "Missing or invalid argument, 'x-cache-size' must be an integer greater than 0",
        ));
    }
    cache_arguments(arguments)
}

fn topic_arguments(arguments: &Table) -> Result<(), BrokerError> {
    if arguments.get(rules::DEDUPLICATION).is_some_and(|value| value.as_bool().is_none()) {
        return Err(invalid("Invalid argument, 'x-message-deduplication' must be a boolean"));
    }
    if arguments.contains_key(deduplication::SIZE) {
        deduplication_arguments(arguments)
    } else {
        cache_arguments(arguments)
    }
}

fn is_positive(value: &Value) -> bool {
    deduplication::number(value).is_some_and(|n| n > 0)
}

/// Checks the optional arguments of deduplication.
fn cache_arguments(arguments: &Table) -> Result<(), BrokerError> {
    if !arguments.get(deduplication::TTL).is_none_or(is_positive) {
        return Err(invalid("Invalid argument, 'x-cache-ttl' must be an integer greater than 0"));
    }
    let is_message_id = |value: &Value| value.as_str() == Some(MESSAGE_ID);
    if !arguments.get(deduplication::PROPERTY).is_none_or(is_message_id) {
        return Err(invalid("Invalid argument, 'x-deduplication-property' must be 'message_id'"));
    }
    match arguments.get(deduplication::PERSISTENCE).map(Value::as_str) {
        None | Some(Some("disk" | "memory")) => Ok(()),
        Some(_) => Err(invalid(
            "Invalid argument, 'x-cache-persistence' must be either 'disk' or 'memory'",
        )),
    }
}

// rabbitmq: x-federation-upstream, validate
fn max_hops(arguments: &Table) -> Result<(), BrokerError> {
    match arguments.get(federation::MAX_HOPS) {
        Some(Value::Long(_) | Value::LongUpper(_)) => Ok(()),
        Some(_) => Err(invalid("Argument x-max-hops must be of type long")),
        None => Err(invalid("Argument x-max-hops missing")),
    }
}

// rabbitmq: x-recent-history, validate
fn history_length(arguments: &Table) -> Result<(), BrokerError> {
    let Some(length) = arguments.get(history::LENGTH) else { return Ok(()) };
    if length.as_i64().is_some_and(|length| length > 0) {
        return Ok(());
    }
    let length = term::plain(length);
    Err(invalid(format!(
        "Invalid argument {length}, 'x-recent-history-length' must be a positive integer"
    )))
}

// rabbitmq: x-consistent-hash, validate
fn hash_arguments(arguments: &Table) -> Result<(), BrokerError> {
    let header = arguments.get(HASH_HEADER);
    let property = arguments.get(HASH_PROPERTY);
    for (name, value) in [(HASH_HEADER, header), (HASH_PROPERTY, property)] {
        if value.is_some_and(|value| value.as_str().is_none()) {
            return Err(invalid(format!("{name} must be a string")));
        }
    }
    match (header, property.and_then(Value::as_str)) {
        (Some(_), Some(_)) => Err(invalid("hash-header and hash-property are mutually exclusive")),
        (None, Some(name)) if HashOn::property(name).is_none() => {
            Err(invalid(format!("Unsupported property: {name}")))
        }
        _ => Ok(()),
    }
}

// rabbitmq: x-consistent-hash, validate_binding: Erlang's `list_to_integer`
fn weight(key: &[u8]) -> Result<(), BrokerError> {
    let (negative, digits) = match key {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        let key = term::binary(key);
        return Err(invalid(format!("The binding key must be an integer: {key}")));
    }
    if negative || digits.iter().all(|digit| *digit == b'0') {
        return Err(invalid("The binding key must be greater than 0"));
    }
    Ok(())
}

// rabbitmq: x-local-random, validate_binding
fn check_local_random_binding(binding: BindingCheck<'_>) -> Result<(), BrokerError> {
    if !binding.key.is_empty() {
        let key = String::from_utf8_lossy(binding.key);
        return Err(invalid(format!("Non empty binding '{key}' key not permitted")));
    }
    match binding.queue {
        Some(QueueKind::Classic) => Ok(()),
        Some(other) => {
            let module = other.module();
            Err(invalid(format!("Queue type {module} not valid for this exchange type")))
        }
        None => Err(invalid("Destination not found")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_text(result: Result<(), BrokerError>) -> String {
        result.map_or_else(|error| error.explain(), |()| "fine".into())
    }

    fn text(value: &str) -> Value {
        Value::LongString(value.into())
    }

    #[test]
    fn consistent_hash_accepts_one_hash_source() {
        let declare = |fields: &[(&str, Value)]| {
            let table = Table(fields.iter().map(|(k, v)| ((*k).into(), v.clone())).collect());
            error_text(declare_kind(ExchangeKind::ConsistentHash, &table))
        };
        assert_eq!(declare(&[]), "fine");
        assert_eq!(declare(&[("hash-header", text("h"))]), "fine");
        for property in ["message_id", "correlation_id", "timestamp"] {
            assert_eq!(declare(&[("hash-property", text(property))]), "fine");
        }
        assert_eq!(declare(&[("hash-property", text("app_id"))]), "Unsupported property: app_id");
        let both = [("hash-header", text("h")), ("hash-property", text("message_id"))];
        assert_eq!(declare(&both), "hash-header and hash-property are mutually exclusive");
        assert_eq!(declare(&[("hash-header", Value::Int(1))]), "hash-header must be a string");
    }

    #[test]
    fn weights_are_positive_integers() {
        for key in ["1", "20", "+3", "007", "99999999999999999999999999"] {
            assert_eq!(error_text(weight(key.as_bytes())), "fine", "{key}");
        }
        for key in ["0", "-1", "-0", "000"] {
            assert_eq!(
                error_text(weight(key.as_bytes())),
                "The binding key must be greater than 0"
            );
        }
        let integer = |key: &str| error_text(weight(key.as_bytes()));
        assert_eq!(integer("abc"), "The binding key must be an integer: <<\"abc\">>");
        assert_eq!(integer("1.5"), "The binding key must be an integer: <<\"1.5\">>");
        assert_eq!(integer(""), "The binding key must be an integer: <<>>");
        assert_eq!(integer("-"), "The binding key must be an integer: <<\"-\">>");
    }

    #[test]
    fn delayed_exchange_requires_an_underlying_type() {
        let declare = |kind: Option<Value>| {
            let fields = kind.into_iter().map(|kind| (DELAYED_TYPE.to_owned(), kind)).collect();
            error_text(declare_kind(ExchangeKind::DelayedMessage, &Table(fields)))
        };
        for kind in ["direct", "fanout", "topic", "headers", "x-consistent-hash", "x-random"] {
            assert_eq!(declare(Some(text(kind))), "fine");
        }
        let invalid = "Invalid argument, 'x-delayed-type' must be an existing exchange type";
        assert_eq!(declare(None), invalid);
        assert_eq!(declare(Some(Value::Int(1))), invalid);
        assert_eq!(declare(Some(text("x-delayed-message"))), invalid);
        assert_eq!(declare(Some(text("none"))), "unknown exchange type 'none'");
    }

    #[test]
    fn sizes_and_lengths_are_positive() {
        let one = |kind, name: &str, value| {
            error_text(declare_kind(kind, &Table(vec![(name.into(), value)])))
        };
        let history = |value| one(ExchangeKind::RecentHistory, history::LENGTH, value);
        assert_eq!(history(Value::Long(5)), "fine");
        let invalid = "'x-recent-history-length' must be a positive integer";
        assert_eq!(history(Value::Int(0)), format!("Invalid argument 0, {invalid}"));
        assert_eq!(history(text("5")), format!("Invalid argument <<\"5\">>, {invalid}"));
        let size = |value| one(ExchangeKind::Deduplication, deduplication::SIZE, value);
        assert_eq!(size(Value::Int(1)), "fine");
        assert_eq!(size(text("10")), "fine");
        for value in [Value::Int(0), text("ten")] {
            assert!(size(value).ends_with("'x-cache-size' must be an integer greater than 0"));
        }
        assert!(
            error_text(declare_kind(ExchangeKind::Deduplication, &Table::new()))
                .starts_with("Missing")
        );
    }

    #[test]
    fn local_random_binds_only_classic_queues() {
        let check = |key: &str, queue| {
            let (key, arguments) = (key.as_bytes(), &Table::new());
            error_text(check_binding_for_kind(
                ExchangeKind::LocalRandom,
                BindingCheck { key, arguments, queue },
            ))
        };
        assert_eq!(check("", Some(QueueKind::Classic)), "fine");
        assert_eq!(check("a", Some(QueueKind::Classic)), "Non empty binding 'a' key not permitted");
        assert_eq!(
            check("", Some(QueueKind::Quorum)),
            "Queue type rabbit_quorum_queue not valid for this exchange type"
        );
        assert_eq!(check("", None), "Destination not found");
    }
}
