//! Keeps a message that is moved to one queue from also reaching those that its headers name.

use leveret_codec::{Change, Field, Properties, PropertyChanges, TableWriter, rewrite};

/// Copies a header in a form by which no broker routes: `CC` is renamed, and `BCC` left out.
pub(crate) fn copy_unrouted(field: &Field<'_>, out: &mut TableWriter<'_>) {
    match field.key {
        b"CC" => out.value("x-original-cc", field.value),
        b"BCC" => {}
        _ => out.copy(field),
    }
}

/// Applies [`copy_unrouted`] to encoded properties. Returns `None` if they need no change, or are
/// malformed, in which case the destination refuses them.
pub(super) fn hide(properties: &[u8]) -> Option<Vec<u8>> {
    let old = Properties::new(properties).headers()?;
    old.get("CC").or_else(|| old.get("BCC"))?;
    let mut headers = Vec::new();
    let mut hidden = Vec::new();
    let mut out = TableWriter::new(&mut headers);
    for field in old.fields() {
        copy_unrouted(&field.ok()?, &mut out);
    }
    let changes = PropertyChanges { headers: Change::Set(&headers), ..PropertyChanges::default() };
    rewrite(properties, &changes, &mut hidden).ok()?;
    Some(hidden)
}
