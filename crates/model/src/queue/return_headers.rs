//! The `x-acquired-count` and `x-delivery-count` headers that a quorum queue adds to a delivery.

use std::borrow::Cow;

use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};

use crate::queue::ReturnCounts;

/// The header that counts all returns of a message.
const ACQUIRED: &str = "x-acquired-count";
/// The header that counts its failed deliveries.
const DELIVERY: &str = "x-delivery-count";

/// Returns `properties` with a header for each non-zero count in `returns`. Such a header replaces
/// one of the same name that the publisher sent.
// rabbitmq: quorum queues, x-acquired-count and x-delivery-count
#[must_use]
pub fn with_returns(properties: &[u8], returns: ReturnCounts) -> Cow<'_, [u8]> {
    if returns == ReturnCounts::default() {
        return Cow::Borrowed(properties);
    }
    let headers = Properties::new(properties).headers().unwrap_or_default();
    // rabbitmq: until its first return here, a dead letter has its earlier failures in both headers
    let acquired = if returns.all == 0 { returns.failed } else { returns.all };
    let counts = [(ACQUIRED, acquired), (DELIVERY, returns.failed)];
    let counts = || counts.into_iter().filter(|(_, n)| *n > 0);
    let is_count = |key: &[u8]| counts().any(|(name, _)| name.as_bytes() == key);
    let mut table = Vec::with_capacity(headers.as_bytes().len() + 64);
    let mut writer = TableWriter::new(&mut table);
    for field in headers.fields().map_while(Result::ok).filter(|field| !is_count(field.key)) {
        writer.copy(&field);
    }
    counts().for_each(|(name, n)| writer.long(name, n.into()));
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut out = Vec::with_capacity(properties.len() + table.len() + 4);
    match rewrite(properties, &changes, &mut out) {
        Ok(()) => Cow::Owned(out),
        // Unreachable in practice: the properties were validated on publish.
        Err(_) => Cow::Borrowed(properties),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::ValueView;

    /// Returns properties with a string header and a delivery count written by another queue.
    fn properties() -> Vec<u8> {
        let mut table = Vec::new();
        let mut writer = TableWriter::new(&mut table);
        writer.string("a", b"b");
        writer.long(DELIVERY, 9);
        let changes =
            PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
        let mut out = Vec::new();
        rewrite(&[0, 0], &changes, &mut out).unwrap();
        out
    }

    #[test]
    fn first_delivery_keeps_its_properties() {
        let properties = properties();
        assert_eq!(*with_returns(&properties, ReturnCounts::default()), properties);
    }

    #[test]
    fn counts_replace_published_headers() {
        let properties = properties();
        let after = with_returns(&properties, ReturnCounts { all: 3, failed: 2 });
        let headers = Properties::new(&after).headers().unwrap();
        let keys: Vec<_> = headers.fields().map(|field| field.unwrap().key.to_vec()).collect();
        assert_eq!(keys, [&b"a"[..], ACQUIRED.as_bytes(), DELIVERY.as_bytes()]);
        let count = |key| headers.get(key).and_then(ValueView::as_i64);
        assert_eq!((count(ACQUIRED), count(DELIVERY)), (Some(3), Some(2)));
    }

    #[test]
    fn acquired_count_includes_earlier_failures_until_the_first_return() {
        let acquired = |returns| {
            let after = with_returns(&[0, 0], returns);
            Properties::new(&after).headers()?.get(ACQUIRED)?.as_i64()
        };
        assert_eq!(acquired(ReturnCounts { all: 0, failed: 2 }), Some(2));
        assert_eq!(acquired(ReturnCounts { all: 1, failed: 2 }), Some(1));
    }

    #[test]
    fn delivery_count_is_omitted_without_failures() {
        let after = with_returns(&[0, 0], ReturnCounts { all: 1, failed: 0 });
        let headers = Properties::new(&after).headers().unwrap();
        assert!(headers.get(ACQUIRED).is_some() && headers.get(DELIVERY).is_none());
    }
}
