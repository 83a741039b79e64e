//! Amendments: headers that a consumer merges into a message as it requeues or rejects it, from
//! feature level 2 on.
//!
//! The stored record never changes. The queue keeps the headers beside it, and builds a merged copy
//! for each redelivery and for the dead letter.

use crate::annotation::{Annotation, DEFER_MS};
use crate::block::Block;
use crate::ids::{ChannelKey, ConsumerId};
use crate::limits::{AMENDED_HEADER_BYTES_MAX, DELAY_MS_MAX, QUEUE_REASON_BYTES_MAX};
use crate::record::hops::Hops;
use crate::record::{NewRecord, Record};
use leveret_codec::{Change, Properties, PropertyChanges, TableView, TableWriter, rewrite};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The changes to a message that accompany its requeue or rejection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// The reason and the delay.
    pub annotation: Annotation,
    /// The fields of a table. Each replaces the message's header of the same name.
    pub headers: Vec<u8>,
    /// The consumer that is told of a refusal. `None` for a plain annotation, which has no headers.
    pub author: Option<(ChannelKey, ConsumerId)>,
}

/// Why an amendment is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AmendError {
    /// The headers are no valid table.
    #[error("the annotations are malformed")]
    Malformed,
    /// A header would route the dead letter by keys for which no permission is checked.
    #[error("an annotation cannot add routing keys")]
    RoutingHeader,
    /// The delay exceeds [`DELAY_MS_MAX`].
    #[error("the delay exceeds {DELAY_MS_MAX} ms")]
    DelayTooLong,
    /// The queue is a stream.
    #[error("the messages of a stream cannot be modified")]
    Stream,
    /// The message's merged headers would exceed their limit.
    #[error("the annotations of a message exceed {AMENDED_HEADER_BYTES_MAX} bytes")]
    MessageFull,
    /// The queue's reasons and merged headers would exceed [`QUEUE_REASON_BYTES_MAX`].
    #[error("the annotations of the queue's messages exceed {QUEUE_REASON_BYTES_MAX} bytes")]
    QueueFull,
}

impl Amendment {
    /// Checks the rules that do not depend on the queue.
    ///
    /// # Errors
    /// The headers are malformed, too large or `CC` or `BCC`, or the delay is too long.
    pub fn check(&self) -> Result<(), AmendError> {
        let headers = TableView::new(&self.headers);
        if self.headers.len() > AMENDED_HEADER_BYTES_MAX {
            Err(AmendError::MessageFull)
        } else if headers.check().is_err() {
            Err(AmendError::Malformed)
        } else if headers.get("CC").or_else(|| headers.get("BCC")).is_some() {
            Err(AmendError::RoutingHeader)
        } else if self.annotation.delay_ms.is_some_and(|ms| ms > DELAY_MS_MAX && ms != DEFER_MS) {
            Err(AmendError::DelayTooLong)
        } else {
            Ok(())
        }
    }
}

impl From<Annotation> for Amendment {
    fn from(annotation: Annotation) -> Self {
        Self { annotation, ..Self::default() }
    }
}

/// Returns the fields of `old` that `new` does not replace, followed by those of `new`.
pub fn merge(old: &[u8], new: &[u8]) -> Vec<u8> {
    let fields = |table| TableView::new(table).fields().map_while(Result::ok);
    let replaced: BTreeSet<_> = fields(new).map(|field| field.key).collect();
    let mut merged = Vec::with_capacity(old.len() + new.len());
    let mut writer = TableWriter::new(&mut merged);
    for field in fields(old).filter(|field| !replaced.contains(field.key)).chain(fields(new)) {
        writer.copy(&field);
    }
    merged
}

/// Like [`with_headers`], for a message that stays in its queue and so keeps its times.
#[cold]
pub fn delivered(record: &Record<'_>, headers: &[u8]) -> Block {
    let mut amended = with_headers(record, headers);
    amended.set_expiry(0, record.expires_at());
    let Some(at) = record.sections().arrival() else { return amended };
    let mut stamped = Block::new();
    stamped.append_arrived(&amended, 0..1, at);
    stamped
}

/// Returns a block with a copy of `record`, into which `headers` are merged.
pub fn with_headers(record: &Record<'_>, headers: &[u8]) -> Block {
    let own = Properties::new(record.properties()).headers().unwrap_or_default();
    let table = merge(own.as_bytes(), headers);
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut properties = Vec::with_capacity(record.properties().len() + headers.len() + 4);
    match rewrite(record.properties(), &changes, &mut properties) {
        Ok(()) => with_properties(record, &properties),
        // Unreachable in practice: the properties were validated on publish.
        Err(_) => with_properties(record, record.properties()),
    }
}

/// Returns a block with a copy of `record` that has other properties and no expiry.
pub(crate) fn with_properties(record: &Record<'_>, properties: &[u8]) -> Block {
    let new = NewRecord {
        address: record.whole_address(),
        properties,
        persistent: record.persistent(),
        priority: record.priority(),
        expires_at: None,
        body: record.body(),
    };
    let mut block = Block::new();
    block.push_with(&new, Hops::keep(record.sections()).view());
    if record.failed_before() {
        block.mark_redelivered(0, record.failures());
    }
    if record.cc_spent() {
        block.mark_cc_spent(0);
    }
    block
}
