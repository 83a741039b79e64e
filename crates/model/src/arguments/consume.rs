//! Parses the `basic.consume` arguments that control how a stream is read.
// rabbitmq: streams, x-stream-offset and x-stream-filter

use super::row::kind_bit;
use super::{invalid, max_age_ms};
use crate::error::{ArgumentError, BrokerError, ResourceName, term};
use crate::limits::STREAM_FILTER_VALUES_MAX;
use crate::queue::{StreamFilter, StreamOffset, StreamRead};
use crate::settings::QueueKind;
use crate::time::Timestamp;
use leveret_codec::{Table, Value};
use std::sync::Arc;

const OFFSET: &str = "x-stream-offset";
const FILTER: &str = "x-stream-filter";
const UNFILTERED: &str = "x-stream-match-unfiltered";

/// The type-specific consumer arguments, each with the queue types that accept it.
const TYPE_SPECIFIC: [(&str, u8); 4] = [
    ("x-priority", kind_bit(QueueKind::Classic) | kind_bit(QueueKind::Quorum)),
    (OFFSET, kind_bit(QueueKind::Stream)),
    (FILTER, kind_bit(QueueKind::Stream)),
    (UNFILTERED, kind_bit(QueueKind::Stream)),
];

impl StreamRead {
    /// Parses the arguments of a consumer on a queue of type `kind`.
    ///
    /// # Errors
    /// [`BrokerError::InvalidArgument`] for an argument of another queue type, an invalid offset,
    /// or too many filter values.
    pub fn from_arguments(
        arguments: &Table,
        kind: QueueKind,
        queue: &ResourceName,
    ) -> Result<Self, BrokerError> {
        let requested = if kind == QueueKind::Stream { arguments.get(OFFSET) } else { None };
        let from = match requested {
            None => StreamOffset::default(),
            Some(value) => offset(value).ok_or_else(|| {
                let reason = format!("{{invalid_stream_offset_arg,{}}}", term::typed(value));
                invalid(OFFSET, queue, reason)
            })?,
        };
        let foreign =
            |name: &str, kinds: u8| kinds & kind_bit(kind) == 0 && arguments.contains_key(name);
        if let Some((argument, _)) =
            TYPE_SPECIFIC.iter().find(|(name, kinds)| foreign(name, *kinds))
        {
            return Err(BrokerError::InvalidArgument(Box::new(ArgumentError::NotForType {
                argument: (*argument).into(),
                resource: queue.clone(),
                kind,
            })));
        }
        let filter = filter(arguments);
        if filter.as_ref().is_some_and(|filter| filter.values.len() > STREAM_FILTER_VALUES_MAX) {
            return Err(invalid(
                FILTER,
                queue,
                format!("{{max_value_exceeded,{STREAM_FILTER_VALUES_MAX}}}"),
            ));
        }
        Ok(Self { from, filter: filter.map(Arc::new) })
    }
}

/// Parses a keyword, an age such as `1h`, a timestamp in seconds or a numeric offset.
fn offset(value: &Value) -> Option<StreamOffset> {
    Some(match value {
        Value::LongString(text) => match &text[..] {
            b"first" => StreamOffset::First,
            b"last" => StreamOffset::Last,
            b"next" => StreamOffset::Next,
            age => StreamOffset::Ago(max_age_ms(age)?),
        },
        Value::Timestamp(seconds) => StreamOffset::Since(Timestamp(seconds.saturating_mul(1000))),
        // rabbitmq: a negative offset starts at the first message
        other => StreamOffset::At(u64::try_from(other.as_i64()?).unwrap_or(0)),
    })
}

/// Parses the filter, a string or an array of strings. Other types are ignored.
fn filter(arguments: &Table) -> Option<StreamFilter> {
    let values = match arguments.get(FILTER)? {
        Value::LongString(one) => vec![one.clone()],
        Value::Array(several) => {
            several.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect()
        }
        _ => return None,
    };
    let unfiltered = arguments.get(UNFILTERED).and_then(Value::as_bool).unwrap_or(false);
    Some(StreamFilter { values, unfiltered })
}
