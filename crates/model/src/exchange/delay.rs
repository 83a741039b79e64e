//! The delayed message exchange. A delayed message waits in the exchange's backing queue and is
//! routed when it is due.
//!
//! The backing queue is an ordinary queue, so waiting messages survive a restart and can be paged
//! out. This module reads the header and builds the message that is released.
// rabbitmq: x-delayed-message (community plugin)

use super::retained::republish_block;
use crate::annotation::number;
use crate::block::Block;
use crate::ids::{QueueId, Seq};
use crate::limits::DELAY_MS_MAX;
use crate::record::Record;
use crate::time::Timestamp;
use leveret_codec::{
    Change, Properties, PropertyChanges, TableView, TableWriter, ValueView, rewrite,
};
use smallvec::SmallVec;
use std::sync::Arc;

pub use crate::renamed::delay::*;

/// The prefix of a backing queue's name. The exchange name follows it.
pub const PREFIX: &str = crate::names::DELAYED_QUEUE_PREFIX;
const DELAY: &[u8] = b"x-delay";

/// Returns the name of an exchange's backing queue.
#[must_use]
pub fn queue_name(exchange: &str) -> String {
    format!("{PREFIX}{exchange}")
}

/// A delayed message that is due. The backing queue keeps it until
/// `Queue::confirm_dead_letter` reports that its
/// targets have it.
#[derive(Clone, Debug)]
pub struct DueMessage {
    /// The block that holds the message.
    pub block: Arc<Block>,
    /// The index of its record in the block.
    pub record: u32,
    /// The backing queue.
    pub source: QueueId,
    /// The message's position in the backing queue.
    pub position: Seq,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The exchange that routes the message.
    pub exchange: Arc<str>,
}

impl DueMessage {
    fn record(&self) -> Record<'_> {
        self.block.record(self.record)
    }

    /// Returns the routing key, followed by the keys of the CC and BCC headers.
    #[must_use]
    pub fn routing_keys(&self) -> SmallVec<[&[u8]; 4]> {
        self.record().routing_keys()
    }

    /// Builds the record to publish now. Its `x-delay` header is negated, so that consumers can see
    /// that it was delayed and no exchange delays it again. Its TTL starts now.
    #[must_use]
    pub fn released(&self, now: Timestamp) -> Block {
        let record = self.record();
        let before = Properties::new(record.properties());
        let mut block = republish_block(&record, &negated(before), now);
        if record.redelivered() {
            block.mark_redelivered(0, record.failures());
        }
        if record.cc_spent() {
            block.mark_cc_spent(0);
        }
        block
    }
}

/// Returns the requested delay in milliseconds, at most [`DELAY_MS_MAX`], or `None` if the header
/// is missing, not a number or not positive.
#[doc(hidden)]
pub fn delay_of(headers: Option<TableView<'_>>) -> Option<u64> {
    let delay = u64::try_from(number(headers?.get(DELAY)?)?).ok()?;
    (delay > 0).then_some(delay.min(DELAY_MS_MAX))
}

/// Returns the properties with `x-delay` negated.
fn negated(properties: Properties<'_>) -> Vec<u8> {
    let headers = properties.headers().unwrap_or_default();
    let mut table = Vec::with_capacity(headers.as_bytes().len() + 8);
    let mut writer = TableWriter::new(&mut table);
    for field in headers.fields().map_while(Result::ok) {
        match (field.key, number(field.value)) {
            (DELAY, Some(delay)) => writer.value(DELAY, opposite(delay)),
            _ => writer.copy(&field),
        }
    }
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut out = Vec::new();
    match rewrite(properties.as_bytes(), &changes, &mut out) {
        Ok(()) => out,
        // The properties were validated when the message was published.
        Err(_) => properties.as_bytes().to_vec(),
    }
}

fn opposite(delay: i64) -> ValueView<'static> {
    let opposite = delay.saturating_neg();
    i32::try_from(opposite).map_or(ValueView::Long(opposite), ValueView::Int)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_codec::{PropertiesWriter, Table, Value};

    fn delay(value: Value) -> Option<u64> {
        let table = Table(vec![("x-delay".into(), value)]).to_bytes();
        delay_of(Some(TableView::new(&table)))
    }

    #[test]
    fn a_delay_may_be_any_kind_of_number() {
        for value in [
            Value::Int(5000),
            Value::Long(5000),
            Value::UnsignedShort(5000),
            Value::Double(5000.9),
            Value::Float(5000.0),
            Value::Decimal { scale: 1, value: 50_009 },
            "5000".into(),
        ] {
            assert_eq!(delay(value.clone()), Some(5000), "{value:?}");
        }
        assert_eq!(delay(Value::Long(u32::MAX.into())), Some(u32::MAX.into()));
        for value in [
            Value::Int(0),
            Value::Int(-1),
            Value::Double(f64::NAN),
            Value::Double(0.5),
            Value::Decimal { scale: 255, value: 1 },
            "soon".into(),
            Value::Bool(true),
            Value::Void,
        ] {
            assert_eq!(delay(value.clone()), None, "{value:?}");
        }
        assert_eq!(delay_of(None), None);
    }

    #[test]
    fn long_delays_are_honoured_up_to_the_maximum() {
        let sixty_days = 60 * 86_400_000;
        assert_eq!(delay(Value::Long(sixty_days)), Some(sixty_days as u64));
        for value in [Value::Long(i64::MAX), Value::Double(1e300), "99999999999999999999".into()] {
            assert_eq!(delay(value.clone()), Some(DELAY_MS_MAX), "{value:?}");
        }
    }

    #[test]
    fn delay_header_is_negated_and_other_headers_are_unchanged() {
        let negate = |value| {
            let headers = Table(vec![
                ("a".into(), Value::Int(1)),
                ("x-delay".into(), value),
                ("b".into(), "x".into()),
            ]);
            let bytes = PropertiesWriter {
                content_type: Some(b"text/plain"),
                headers: Some(&headers.to_bytes()),
                message_id: Some(b"m"),
                ..PropertiesWriter::default()
            };
            let out = negated(Properties::new(&bytes.to_bytes().unwrap()));
            let out = Properties::new(&out);
            assert_eq!(out.message_id(), Some(&b"m"[..]));
            assert_eq!(out.content_type(), Some(&b"text/plain"[..]));
            Table::try_from(out.headers().unwrap()).unwrap()
        };
        let expected = |delay| {
            Table(vec![
                ("a".into(), Value::Int(1)),
                ("x-delay".into(), delay),
                ("b".into(), "x".into()),
            ])
        };
        assert_eq!(negate(Value::Short(7)), expected(Value::Int(-7)));
        assert_eq!(negate("700".into()), expected(Value::Int(-700)));
        assert_eq!(negate(Value::Long(1 << 32)), expected(Value::Long(-(1 << 32))));
    }
}
