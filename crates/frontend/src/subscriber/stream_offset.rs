//! Adds the `x-stream-offset` header to the properties of messages read from a stream.
//!
//! This is on the hot path. For consecutive messages with equal properties, only the offset is
//! rewritten.

use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};

/// The header's name. It replaces a header of that name from the publisher.
// rabbitmq: streams
const OFFSET: &str = "x-stream-offset";

/// The delivery mode added to a message that has none.
// rabbitmq: seen with 4.3
const TRANSIENT: &[u8] = &[1];

/// The size of the offset value, which ends the header table.
const OFFSET_BYTES: usize = 8;

/// A reusable buffer for properties with the offset header.
#[derive(Default)]
pub(super) struct OffsetProperties<'b> {
    /// The stored properties of the previous message.
    previous: Option<&'b [u8]>,
    /// `previous` with the header added.
    bytes: Vec<u8>,
    /// The position of the offset value in `bytes`.
    at: usize,
    /// A buffer for the header table.
    table: Vec<u8>,
}

impl<'b> OffsetProperties<'b> {
    /// Returns the properties to deliver for the message at `offset`.
    pub(super) fn put(&mut self, properties: &'b [u8], offset: u64) -> &[u8] {
        if self.previous != Some(properties) {
            if !self.rewrite(properties) {
                // Not expected: the properties were validated when they were published.
                self.previous = None;
                return properties;
            }
            self.previous = Some(properties);
        }
        if let Some(number) = self.bytes.get_mut(self.at..self.at + OFFSET_BYTES) {
            number.copy_from_slice(&offset.to_be_bytes());
        }
        &self.bytes
    }

    /// Rebuilds `bytes` with a placeholder offset. Returns `false` if the properties are malformed.
    fn rewrite(&mut self, properties: &[u8]) -> bool {
        let sent = Properties::new(properties);
        let headers = sent.headers().unwrap_or_default();
        self.table.clear();
        let mut writer = TableWriter::new(&mut self.table);
        let others = headers.fields().map_while(Result::ok);
        others.filter(|field| field.key != OFFSET.as_bytes()).for_each(|field| writer.copy(&field));
        writer.long(OFFSET, 0);
        let mode =
            if sent.delivery_mode().is_none() { Change::Set(TRANSIENT) } else { Change::Keep };
        let changes = PropertyChanges {
            headers: Change::Set(&self.table),
            delivery_mode: mode,
            ..PropertyChanges::default()
        };
        self.bytes.clear();
        if rewrite(properties, &changes, &mut self.bytes).is_err() {
            return false;
        }
        let headers = Properties::new(&self.bytes).headers().unwrap_or_default();
        let end = headers.as_bytes().as_ptr_range().end.addr();
        self.at = end.saturating_sub(self.bytes.as_ptr().addr() + OFFSET_BYTES);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::ValueView;

    fn properties(content_type: bool, headers: &[(&str, i64)]) -> Vec<u8> {
        let mut table = Vec::new();
        let mut writer = TableWriter::new(&mut table);
        headers.iter().for_each(|(key, value)| writer.long(key, *value));
        let changes =
            PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
        let mut out = Vec::new();
        let plain: &[u8] = if content_type { &[0x90, 0, 1, b'x', 2] } else { &[0, 0] };
        rewrite(plain, &changes, &mut out).unwrap();
        out
    }

    fn read(bytes: &[u8]) -> Vec<(String, i64)> {
        let headers = Properties::new(bytes).headers().unwrap();
        let field = |(key, value): (&[u8], ValueView<'_>)| {
            (String::from_utf8_lossy(key).into_owned(), value.as_i64().unwrap())
        };
        headers.iter().map(|pair| field(pair.unwrap())).collect()
    }

    #[test]
    fn each_message_gets_its_own_offset() {
        let (plain, typed) = (vec![0, 0], properties(true, &[("a", 1)]));
        let mut with = OffsetProperties::default();
        for (properties, offset) in [(&plain, 7), (&plain, 8), (&typed, 9), (&typed, 10)] {
            let bytes = with.put(properties, offset);
            assert!(Properties::new(bytes).check().is_ok());
            assert_eq!(read(bytes).last().unwrap(), &(OFFSET.to_owned(), offset as i64));
            assert_eq!(read(bytes).len(), if *properties == typed { 2 } else { 1 });
        }
        assert_eq!(Properties::new(with.put(&typed, 11)).delivery_mode(), Some(2));
        assert_eq!(Properties::new(with.put(&plain, 12)).delivery_mode(), Some(1));
    }

    #[test]
    fn publishers_own_header_is_replaced() {
        let sent = properties(false, &[(OFFSET, 99), ("b", 2)]);
        let mut with = OffsetProperties::default();
        assert_eq!(read(with.put(&sent, 3)), [("b".to_owned(), 2), (OFFSET.to_owned(), 3)]);
    }
}
