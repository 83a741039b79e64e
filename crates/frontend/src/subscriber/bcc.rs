//! Restores the `BCC` header for the link of a federated exchange. The downstream broker routes the
//! message by it, and removes it again.

use std::borrow::Cow;

use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};
use leveret_model::{Delivery, Record};

/// Returns whether any message of a delivery was published with `BCC` keys.
pub(super) fn is_in(delivery: &Delivery) -> bool {
    (delivery.first..delivery.first + delivery.n).any(|at| has_keys(&delivery.block.record(at)))
}

/// Adds the `BCC` keys of `record`, if it has any, to the properties with which it is delivered.
pub(super) fn restore<'p>(record: &Record<'_>, properties: Cow<'p, [u8]>) -> Cow<'p, [u8]> {
    if !has_keys(record) {
        return properties;
    }
    let mut headers =
        Properties::new(&properties).headers().unwrap_or_default().as_bytes().to_vec();
    TableWriter::new(&mut headers)
        .array("BCC", |keys| record.hidden_keys().for_each(|key| keys.string(key)));
    let changes = PropertyChanges { headers: Change::Set(&headers), ..PropertyChanges::default() };
    let mut restored = Vec::new();
    match rewrite(&properties, &changes, &mut restored) {
        Ok(()) => Cow::Owned(restored),
        // The link reports malformed properties, which a publish does not admit.
        Err(_) => properties,
    }
}

fn has_keys(record: &Record<'_>) -> bool {
    record.hidden_keys().next().is_some()
}
