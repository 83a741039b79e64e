//! Browsing: names the messages of a queue, and reads them without changing it.
//!
//! A scan visits the ready messages and delayed retries by priority, highest first, and then by
//! position. A [`MessageId`] names one message: an [`Era`], a position and a digest of the content.
//! Positions are not reused within an era, so an id never names another message.

mod selection;

use crate::dead_letter::{Death, first_death};
use crate::exchange::deduplication::KeySource;
use crate::ids::{QueueId, Seq};
use crate::queue::{ReturnCounts, with_returns};
use crate::queue_meta::QueueMeta;
use crate::record::Record;
use crate::settings::DeliveryLimitRules;
use crate::time::Timestamp;
use leveret_codec::Properties;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::fmt;
use std::ops::RangeInclusive;

pub use selection::{SELECTION_WORDS_MAX, Selection};

/// The position at which a scan of a whole queue starts.
pub const START: Seq = Seq::new(u8::MAX, 0);

/// The leading bytes of a body that its digest covers.
const DIGESTED_BODY_BYTES: usize = 256;

/// A period in the life of one queue during which no position is used twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Era(u32);

impl Era {
    /// Returns the era of a replicated queue. It outlasts restarts and failovers, because each
    /// leader numbers its messages after those of all earlier ones.
    #[must_use]
    pub fn replicated(queue: QueueId) -> Self {
        Self(digest(&[&queue.0.to_be_bytes()]))
    }

    /// Returns the era of an unreplicated queue in the process that started at `started`. A restart
    /// may reuse the positions of the messages that it did not find on disk.
    #[must_use]
    pub fn local(queue: QueueId, started: Timestamp) -> Self {
        Self(digest(&[&queue.0.to_be_bytes(), &started.0.to_be_bytes()]))
    }
}

/// The place at which a scan continues. It stays valid when the message there leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cursor {
    /// The era of the position.
    pub era: Era,
    /// The first position to visit.
    pub seq: Seq,
}

impl Cursor {
    /// Parses the text of a cursor or of a [`MessageId`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let whole =
            || hex(text, 24).map(|n| Self { era: Era((n >> 64) as u32), seq: Seq(n as u64) });
        MessageId::parse(text).map(|id| id.cursor).or_else(whole)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:016x}", self.era.0, self.seq.0)
    }
}

/// The identity of one message in one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MessageId {
    /// The message's place.
    pub cursor: Cursor,
    /// Guards against a history that was rewound within an era, as by restoring a backup.
    digest: u32,
}

impl MessageId {
    /// Parses the text that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let n = hex(text, 32)?;
        let cursor = Cursor { era: Era((n >> 96) as u32), seq: Seq((n >> 32) as u64) };
        Some(Self { cursor, digest: n as u32 })
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:08x}", self.cursor, self.digest)
    }
}

/// A message that a scan visits.
#[derive(Clone, Debug)]
pub struct BrowsedMessage<'a> {
    /// The message's place.
    pub cursor: Cursor,
    /// The message as it is stored.
    pub record: Record<'a>,
    /// Whether its next delivery is marked as redelivered.
    pub redelivered: bool,
    /// How often it was returned, if the queue counts deliveries.
    pub returns: ReturnCounts,
    /// The bounds of its arrival time. Only a stream records the exact time.
    pub arrived: RangeInclusive<Timestamp>,
    /// Whether the queue is a stream, in which the index of the position is the offset.
    pub from_stream: bool,
    /// The end of its delay, if it waits for a delayed retry instead of being ready.
    pub delayed_until: Option<Timestamp>,
}

impl<'a> BrowsedMessage<'a> {
    /// Computes the message's id.
    #[must_use]
    pub fn id(&self) -> MessageId {
        let body = self.record.body().bytes();
        let digest = digest(&[
            self.record.address(),
            self.record.properties(),
            &(body.len() as u64).to_be_bytes(),
            body.get(..DIGESTED_BODY_BYTES).unwrap_or(body),
        ]);
        MessageId { cursor: self.cursor, digest }
    }

    /// Returns the properties as a consumer would receive them.
    #[must_use]
    pub fn properties(&self) -> Cow<'a, [u8]> {
        with_returns(self.record.properties(), self.returns)
    }

    /// Returns the first death, if the message is a dead letter.
    #[must_use]
    pub fn death(&self) -> Option<Death<'a>> {
        first_death(self.record.properties())
    }

    /// Returns the bounds of the time from which the message's age counts: its first death, or else
    /// its `timestamp` property, or else its arrival.
    #[must_use]
    pub fn time(&self) -> RangeInclusive<Timestamp> {
        let stamped = || {
            let seconds = Properties::new(self.record.properties()).timestamp()?;
            Some(Timestamp(seconds.saturating_mul(1000)))
        };
        let exact = self.death().and_then(|death| death.at).or_else(stamped);
        exact.map_or_else(|| self.arrived.clone(), |at| at..=at)
    }

    /// Whether the message's TTL has run out. It stays ready until it reaches the head.
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        !self.from_stream && self.record.expires_at().is_some_and(|at| at <= now)
    }
}

/// Whether a deduplicating queue remembers a key for a message with these properties.
#[must_use]
pub fn has_deduplication_key(properties: &[u8]) -> bool {
    KeySource::Header.key_of(Properties::new(properties)).is_some()
}

/// Like [`has_deduplication_key`], for a queue that may take its keys from a property.
#[doc(hidden)]
#[must_use]
pub fn has_deduplication_key_in(queue: &QueueMeta, properties: &[u8]) -> bool {
    let settings = queue.effective_settings(DeliveryLimitRules::default());
    let source = KeySource::new(settings.deduplicates_message_id);
    source.key_of(Properties::new(properties)).is_some()
}

fn digest(parts: &[&[u8]]) -> u32 {
    let hash = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize();
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}

/// Parses exactly `n_digits` hexadecimal digits.
fn hex(text: &str, n_digits: usize) -> Option<u128> {
    if text.len() != n_digits || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_cursors_round_trip_through_text() {
        let cursor = Cursor { era: Era::replicated(QueueId(7)), seq: Seq::new(200, 1 << 41) };
        let id = MessageId { cursor, digest: 0xf000_0001 };
        assert_eq!(MessageId::parse(&id.to_string()), Some(id));
        assert_eq!(Cursor::parse(&id.to_string()), Some(cursor));
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        for wrong in ["", "1", &cursor.to_string(), &format!("+{}", "0".repeat(31))] {
            assert_eq!(MessageId::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn era_differs_by_queue_and_by_process() {
        let local = |queue, started| Era::local(QueueId(queue), Timestamp(started));
        assert_ne!(local(1, 5), local(2, 5));
        assert_ne!(local(1, 5), local(1, 6));
        assert_ne!(Era::replicated(QueueId(1)), Era::replicated(QueueId(2)));
    }
}
