//! The arguments in which a binding stores a subscription's filter and options.

use leveret_model::{BindingSpec, Table, Value};

use crate::codec::Options;
use crate::codec::encode::REMAINING_MAX;

/// The binding argument with the options of a persistent session's subscription.
pub(super) const OPTIONS: &str = "x-mqtt-subscription-opts";

/// The binding argument with a filter that the binding key does not determine.
pub(super) const FILTER: &str = "x-mqtt-filter";

pub(super) fn options_table(options: Options) -> Table {
    let mut table = Table::new();
    table.insert("id", i64::from(options.id));
    table.insert("no-local", options.no_local);
    table.insert("qos", i64::from(options.qos));
    table.insert("retain-as-published", options.retain_as_published);
    table.insert("retain-handling", i64::from(options.retain_handling));
    table
}

/// Reads the options in a binding's arguments. Without them it has QoS 1, like its queue.
pub(super) fn options_of(arguments: &Table) -> Options {
    let get = |name| arguments.get(OPTIONS)?.as_table()?.get(name);
    let number = |name, max: i64| get(name)?.as_i64().filter(|n| (0..=max).contains(n));
    let flag = |name| get(name).and_then(Value::as_bool).unwrap_or(false);
    Options {
        qos: number("qos", 2).unwrap_or(1) as u8,
        no_local: flag("no-local"),
        retain_as_published: flag("retain-as-published"),
        retain_handling: number("retain-handling", 2).unwrap_or(0) as u8,
        id: number("id", REMAINING_MAX as i64).unwrap_or(0) as u32,
    }
}

/// Returns whether RabbitMQ or an operator has created a binding, so that its filter is a guess.
pub(super) fn is_foreign(spec: &BindingSpec) -> bool {
    let has = |name| spec.arguments.contains_key(name);
    !has(FILTER) && (!has(OPTIONS) || spec.arguments.0.len() > 1)
}
