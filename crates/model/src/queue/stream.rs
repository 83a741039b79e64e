//! The options with which a consumer reads a stream.
// rabbitmq: streams

use crate::record::{Record, sequence};
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::sync::Arc;

/// The header that holds a message's filter value.
const FILTER_VALUE: &str = "x-stream-filter-value";

/// Where a stream consumer starts: `x-stream-offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamOffset {
    /// At the oldest retained message.
    First,
    /// At the most recently published batch.
    Last,
    /// At the next message to be published.
    #[default]
    Next,
    /// At this offset, or at the oldest retained message if that is later. The consumer waits for
    /// an offset that does not exist yet.
    At(u64),
    /// At the first message that arrived at or after this time, or else at the next one.
    Since(Timestamp),
    /// As `Since`, for this many milliseconds before now.
    Ago(u64),
}

/// A stream consumer's filter: `x-stream-filter`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFilter {
    /// The filter values to match.
    pub values: Vec<Vec<u8>>,
    /// Whether messages with a missing or empty filter value match too:
    /// `x-stream-match-unfiltered`.
    pub unfiltered: bool,
}

impl StreamFilter {
    /// The argument of a consumer whose client filters again, so that a run may include messages
    /// that do not match. A leader that does not know it filters exactly.
    #[doc(hidden)]
    pub const POST_FILTER_ARGUMENT: &'static str = "x-stream-post-filter";

    /// Returns whether a message passes the filter.
    #[doc(hidden)]
    #[inline]
    pub fn wants(&self, record: &Record<'_>) -> bool {
        let header =
            || Properties::new(record.properties()).headers()?.get(FILTER_VALUE)?.as_bytes();
        let value = sequence::filter_value(record.sections()).or_else(header);
        // rabbitmq: seen with 4.3
        let value = value.unwrap_or_default();
        self.unfiltered && value.is_empty() || self.values.iter().any(|wanted| wanted == value)
    }
}

/// A consumer's stream options. Other queue types ignore them.
#[derive(Clone, Debug, Default)]
pub struct StreamRead {
    /// The start offset.
    pub from: StreamOffset,
    /// The filter; `None` matches all messages.
    pub filter: Option<Arc<StreamFilter>>,
}
