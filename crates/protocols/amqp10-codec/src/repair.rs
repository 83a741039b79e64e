//! Rewrites a message from a lax sender as the specification wants it.

use std::borrow::Cow;

use crate::composite::{Field, take_descriptor};
use crate::error::Result;
use crate::message::{ANNOTATIONS, DATA, DELIVERY_ANNOTATIONS, FOOTER, put_entries};
use crate::types::decode::{take_value, taken};
use crate::{Map, Message, Value, put_value};

/// Returns a message without the annotations whose names are `is_unwanted`, and with two faults
/// repaired: a missing body becomes a null value, and delivery annotations are dropped wherever
/// they are. A message with any other fault still fails to decode.
#[must_use]
pub fn repair_message(payload: &[u8], is_unwanted: fn(&str) -> bool) -> Cow<'_, [u8]> {
    let is_clean = Message::decode(payload)
        .is_ok_and(|message| !message.head.annotations.named().any(|(name, _)| is_unwanted(name)));
    if is_clean {
        return Cow::Borrowed(payload);
    }
    rewrite(payload, is_unwanted).map_or(Cow::Borrowed(payload), Cow::Owned)
}

fn rewrite(mut rest: &[u8], is_unwanted: fn(&str) -> bool) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(rest.len());
    let mut has_body = false;
    while !rest.is_empty() {
        let start = rest;
        let section = take_descriptor(&mut rest)?;
        if section == ANNOTATIONS {
            let annotations = Map::take(&mut rest)?;
            put_annotations(&mut out, annotations, |key, _| {
                !key.as_text().is_some_and(is_unwanted)
            });
            continue;
        }
        let content = take_value(&mut rest)?;
        // The JavaScript SDK of Service Bus writes a missing body as a data section with null.
        if section == DELIVERY_ANNOTATIONS || (section == DATA && content.is_null()) {
            continue;
        }
        if section == FOOTER && !has_body {
            put_value(&mut out, |body| body.null());
        }
        has_body |= section >= DATA;
        out.extend_from_slice(taken(start, rest));
    }
    if !has_body {
        put_value(&mut out, |body| body.null());
    }
    Ok(out)
}

/// Appends a section with the annotations that are `is_kept`, unless there are none.
pub(crate) fn put_annotations(
    out: &mut Vec<u8>,
    annotations: Map<'_>,
    is_kept: impl Fn(Value<'_>, Value<'_>) -> bool,
) {
    put_entries(out, ANNOTATIONS, |map| {
        for (key, value) in annotations.iter().filter(|(key, value)| is_kept(*key, *value)) {
            map.value(key);
            map.value(value);
        }
    });
}
