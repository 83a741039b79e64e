//! The publishers and consumers of the stream protocol's connections, and the tracking of streams.

use crate::ids::{ConsumerId, QueueId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// How often a node has sent each response code of the stream protocol.
#[derive(Debug, Default)]
pub struct ErrorCounts([AtomicU64; 32]);

impl ErrorCounts {
    /// Counts one response. The protocol has no code from 32 on.
    pub fn count(&self, code: u16) {
        if let Some(count) = self.0.get(usize::from(code)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the count of a code.
    #[must_use]
    pub fn get(&self, code: u16) -> u64 {
        self.0.get(usize::from(code)).map_or(0, |count| count.load(Ordering::Relaxed))
    }
}

/// The publishers and consumers of one connection at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamClients {
    /// The publishers, ordered by id.
    pub publishers: Vec<StreamPublisherView>,
    /// The consumers, ordered by id.
    pub consumers: Vec<StreamConsumerView>,
}

/// A publisher. Its counters count entries, so a sub-entry batch is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPublisherView {
    /// The id that the client gave it.
    pub publisher_id: u8,
    /// The stream.
    pub stream: QueueId,
    /// The reference for deduplication, or empty.
    pub reference: Arc<str>,
    /// The entries received.
    pub n_published: u64,
    /// The entries confirmed.
    pub n_confirmed: u64,
    /// The entries refused.
    pub n_errored: u64,
}

/// A subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamConsumerView {
    /// The id that the client gave it.
    pub subscription_id: u8,
    /// The stream.
    pub stream: QueueId,
    /// The chunks that the broker may send.
    pub credits: u64,
    /// The messages sent.
    pub n_consumed: u64,
    /// The offset of the next message to send, once its start is known.
    pub next_offset: Option<u64>,
    /// Its id, if a filter may have taken it beyond `next_offset`. Only the leader knows how far.
    pub filtered_consumer: Option<ConsumerId>,
    /// Whether it gets messages.
    pub activity: Activity,
    /// The properties of the subscription, as the client sent them.
    pub properties: Vec<(String, String)>,
}

/// Whether a consumer gets messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    /// It is in no group.
    Up,
    /// It is the active member of its group.
    SingleActive,
    /// Another member of its group is active.
    Waiting,
}
