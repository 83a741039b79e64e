//! Rewrites a message from a lax sender as the specification wants it.

use std::borrow::Cow;

use crate::composite::{Field, take_descriptor};
use crate::error::Result;
use crate::message::{ANNOTATIONS, DATA, DELIVERY_ANNOTATIONS, FOOTER, put_entries};
use crate::types::decode::{take_value, taken};
use crate::{Map, MapBuf, Message, Value, Writer, put_value};

/// The message annotation in which a sender's delivery annotations are stored. It is a binary with
/// an encoded map, because some clients fail on an annotation that is a map.
pub(crate) const CARRIED_ANNOTATION: &str = "x-opt-delivery-annotations";

/// Returns a message without the annotations whose names are `is_unwanted`, and with these changes:
///
/// - A missing body becomes a null value.
/// - A footer moves to the end.
/// - Delivery annotations, wherever they are, move into a message annotation; see
///   [`Additions::restore_delivery_annotations`](crate::Additions::restore_delivery_annotations).
///
/// A message with any other fault still fails to decode.
#[must_use]
pub fn repair_message(payload: &[u8], is_unwanted: fn(&str) -> bool) -> Cow<'_, [u8]> {
    let is_clean = Message::decode(payload).is_ok_and(|Message { head, .. }| {
        head.delivery_annotations.is_empty()
            && !head.annotations.named().any(|(name, _)| is_unwanted(name))
    });
    if is_clean {
        return Cow::Borrowed(payload);
    }
    rewrite(payload, is_unwanted).map_or(Cow::Borrowed(payload), Cow::Owned)
}

fn rewrite(mut rest: &[u8], is_unwanted: fn(&str) -> bool) -> Result<Vec<u8>> {
    let is_wanted = |key: Value<'_>| !key.as_text().is_some_and(is_unwanted);
    let mut carried = encode_delivery_annotations(rest, is_wanted)?;
    let mut put_annotations = |out: &mut Vec<u8>, sent: Map<'_>| {
        let carried = carried.take();
        let is_replaced =
            |key: Value<'_>| carried.is_some() && key.as_text() == Some(CARRIED_ANNOTATION);
        put_entries(out, ANNOTATIONS, |map| {
            write_entries(map, sent, |key| is_wanted(key) && !is_replaced(key));
            if let Some(encoded) = &carried {
                map.entry(CARRIED_ANNOTATION, Value::Binary(encoded));
            }
        });
    };
    let mut out = Vec::with_capacity(rest.len());
    let mut footer = Vec::new();
    let mut has_body = false;
    while !rest.is_empty() {
        let start = rest;
        let section = take_descriptor(&mut rest)?;
        if section == ANNOTATIONS {
            put_annotations(&mut out, Map::take(&mut rest)?);
            continue;
        }
        let content = take_value(&mut rest)?;
        // The JavaScript SDK of Service Bus writes a missing body as a data section with null.
        if section == DELIVERY_ANNOTATIONS || (section == DATA && content.is_null()) {
            continue;
        }
        // It also writes the footer before the body.
        if section == FOOTER {
            footer.extend_from_slice(taken(start, rest));
            continue;
        }
        if section > ANNOTATIONS {
            put_annotations(&mut out, Map::default());
        }
        has_body |= section >= DATA;
        out.extend_from_slice(taken(start, rest));
    }
    if !has_body {
        put_annotations(&mut out, Map::default());
        put_value(&mut out, |body| body.null());
    }
    out.append(&mut footer);
    Ok(out)
}

/// Returns the delivery annotations that are `is_wanted` as an encoded map, if there are any.
fn encode_delivery_annotations(
    mut rest: &[u8],
    is_wanted: impl Fn(Value<'_>) -> bool,
) -> Result<Option<Vec<u8>>> {
    while !rest.is_empty() {
        let section = take_descriptor(&mut rest)?;
        let content = take_value(&mut rest)?;
        if let (DELIVERY_ANNOTATIONS, Value::Map(sent)) = (section, content) {
            let wanted = MapBuf::new(|map| write_entries(map, sent, &is_wanted));
            let mut encoded = Vec::new();
            Writer::new(&mut encoded).value(wanted.view());
            return Ok(if wanted.view().is_empty() { None } else { Some(encoded) });
        }
    }
    Ok(None)
}

/// Writes the entries whose keys are `is_kept`.
pub(crate) fn write_entries(
    map: &mut Writer<'_>,
    entries: Map<'_>,
    is_kept: impl Fn(Value<'_>) -> bool,
) {
    for (key, value) in entries.iter().filter(|(key, _)| is_kept(*key)) {
        map.value(key);
        map.value(value);
    }
}
