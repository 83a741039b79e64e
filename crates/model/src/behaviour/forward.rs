//! The arguments with which a queue asks to forward its messages.

use super::asks_for_numbers;
use crate::arguments::table::{
    DEAD_LETTER_EXCHANGE, DEAD_LETTER_STRATEGY, FORWARD_EXCHANGE, FORWARD_ROUTING_KEY,
};
use crate::error::BrokerError;
use crate::settings::DeadLetterTarget;
use leveret_codec::{Table, Value};
use std::sync::Arc;

/// Returns the forwarding target in a queue's arguments. Only a numbered queue has one.
pub(crate) fn target_of(arguments: &Table) -> Option<DeadLetterTarget> {
    let text = |name| arguments.get(name).and_then(Value::as_str).map(Arc::from);
    let exchange = text(FORWARD_EXCHANGE.name())?;
    asks_for_numbers(arguments)
        .then(|| DeadLetterTarget { exchange, routing_key: text(FORWARD_ROUTING_KEY.name()) })
}

/// Refuses forwarding that could lose a message, or that would have no effect.
pub(crate) fn check_arguments(arguments: &Table) -> Result<(), BrokerError> {
    let exchange = FORWARD_EXCHANGE.name();
    let key = FORWARD_ROUTING_KEY.name();
    if !arguments.contains_key(exchange) && !arguments.contains_key(key) {
        return Ok(());
    }
    let strategy = arguments.get(DEAD_LETTER_STRATEGY.name()).and_then(Value::as_str);
    let fits = |name: &str| u8::try_from(name.len()).is_ok();
    let is_valid = |it: DeadLetterTarget| {
        fits(&it.exchange) && it.routing_key.as_deref().map_or(!it.exchange.is_empty(), fits)
    };
    if target_of(arguments).is_some_and(is_valid)
        && arguments.contains_key(DEAD_LETTER_EXCHANGE.name())
        && strategy == Some("at-least-once")
    {
        return Ok(());
    }
    let text = format!(
        "forwarding needs {exchange}, {key} for the default exchange, each of at most 255 bytes, \
         and x-service-bus, x-dead-letter-exchange and x-dead-letter-strategy at-least-once"
    );
    Err(BrokerError::Validation(text.into()))
}
