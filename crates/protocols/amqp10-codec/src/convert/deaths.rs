//! Converts a message's deaths between the annotation `x-opt-deaths` and the header `x-death`.
//!
//! Clients can write both, so any field may be missing. `x-death` has one time per entry, which
//! gives both `first-time` and `last-time`.

use leveret_codec::{ArrayView, TableView, TableWriter, ValueView};

use super::DEATHS_HEADER;
use super::values::{FIELD_LEVELS, Slot, digits, milliseconds, put_value, symbol, text, ttl};
use crate::{Map, Value, Writer};

/// The fields of `x-death` with their names in `x-opt-deaths`.
const FIELDS: [(&str, &str); 6] = [
    ("count", "count"),
    ("reason", "reason"),
    ("queue", "queue"),
    ("time", "first-time"),
    ("exchange", "exchange"),
    ("routing-keys", "routing-keys"),
];

/// Whether an annotation has the form of `x-opt-deaths`.
pub(super) fn are_deaths(value: Value<'_>) -> bool {
    value.as_items().is_some_and(|mut items| items.all(|item| item.as_map().is_some()))
}

/// Appends the header for the annotation `deaths`.
pub(super) fn put_header(headers: &mut TableWriter<'_>, deaths: Value<'_>) {
    headers.array(DEATHS_HEADER, |array| {
        for death in deaths.as_items().unwrap_or_default().filter_map(Value::as_map) {
            array.table(|table| put_death(table, death));
        }
    });
}

fn put_death(table: &mut TableWriter<'_>, death: Map<'_>) {
    if let Some(ms) = death.get("ttl").and_then(Value::as_u64) {
        table.string("original-expiration", digits(ms, &mut [0; 20]));
    }
    for (field, name) in FIELDS {
        if let Some(value) = death.get(name) {
            put_value(Slot::Field(table, field.as_bytes()), value, FIELD_LEVELS - 2);
        }
    }
}

/// Writes the annotation's value for the header `deaths`.
pub(super) fn write_annotation(out: &mut Writer<'_>, deaths: ArrayView<'_>) {
    out.array(|array| {
        for death in deaths.iter().map_while(Result::ok) {
            if let ValueView::Table(death) = death {
                array.map(|map| write_death(map, death));
            }
        }
    });
}

fn write_death(map: &mut Writer<'_>, death: TableView<'_>) {
    let bytes = |key: &str| death.get(key).and_then(ValueView::as_bytes);
    if let Some(ms) = bytes("original-expiration").and_then(ttl) {
        map.entry("ttl", ms);
    }
    if let Some(queue) = bytes("queue") {
        map.entry("queue", &*text(queue));
    }
    if let Some(reason) = bytes("reason") {
        map.entry("reason", Value::Symbol(&symbol(reason)));
    }
    if let Some(count) = death.get("count").and_then(ValueView::as_i64) {
        map.entry("count", u64::try_from(count).unwrap_or(0));
    }
    if let Some(ValueView::Timestamp(seconds)) = death.get("time") {
        map.entry("first-time", Value::Timestamp(milliseconds(seconds)));
        map.entry("last-time", Value::Timestamp(milliseconds(seconds)));
    }
    if let Some(exchange) = bytes("exchange") {
        map.entry("exchange", &*text(exchange));
    }
    if let Some(ValueView::Array(keys)) = death.get("routing-keys") {
        let keys = keys.iter().map_while(Result::ok).filter_map(ValueView::as_bytes);
        map.symbol("routing-keys");
        map.array(|array| keys.for_each(|key| array.string(&text(key))));
    }
}
