//! Messages that an exchange retains in its history or until they are due.

use crate::block::Block;
use crate::record::hops::Hops;
use crate::record::{NewRecord, Record};
use crate::time::Timestamp;
use leveret_codec::Properties;
use smallvec::SmallVec;
use std::sync::Arc;

/// Builds the block that republishes a message from a backing queue. The backing queue keeps every
/// message, so persistence and TTL are taken from `properties` again.
pub(super) fn republish_block(message: &Record<'_>, properties: &[u8], now: Timestamp) -> Block {
    let given = Properties::new(properties);
    let ttl = given.expiration().and_then(|text| str::from_utf8(text).ok()?.parse().ok());
    let new = NewRecord {
        address: message.whole_address(),
        properties,
        persistent: given.delivery_mode() == Some(2),
        priority: message.priority(),
        expires_at: ttl.map(|ttl| now.plus(ttl)),
        body: message.body(),
    };
    let sections = Hops::keep(message.sections());
    let mut block = Block::with_capacity(new.stored_len() + sections.view().as_bytes().len(), 1);
    block.push_with(&new, sections.view());
    block
}

/// A retained message and its publish time.
#[derive(Clone, Debug)]
pub struct RetainedMessage {
    /// A block with one record.
    block: Arc<Block>,
    at: Timestamp,
}

impl RetainedMessage {
    /// Retains the single record of `block`. Returns `None` if the block is empty.
    pub(super) fn new(block: Block, at: Timestamp) -> Option<Self> {
        (!block.is_empty()).then(|| Self { block: Arc::new(block), at })
    }

    /// Returns the message as it was published.
    #[must_use]
    pub fn record(&self) -> Record<'_> {
        self.block.record(0)
    }

    /// Returns the publish time.
    #[must_use]
    pub fn published_at(&self) -> Timestamp {
        self.at
    }

    /// Returns the memory used, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.block.memory()
    }

    /// Returns the routing key, followed by the keys of the CC and BCC headers.
    #[must_use]
    pub fn routing_keys(&self) -> SmallVec<[&[u8]; 4]> {
        self.record().routing_keys()
    }

    /// Returns the expiry time if the message is enqueued now. A message's TTL starts when it
    /// reaches its queue.
    pub(super) fn expires_at(&self, now: Timestamp) -> Option<Timestamp> {
        let ttl = self.record().expires_at()?.since(self.at);
        Some(now.plus(ttl))
    }

    /// Builds the block that replays the message now.
    #[must_use]
    pub fn to_replay_block(&self, now: Timestamp) -> Block {
        let mut block = Block::clone(&self.block);
        let expires_at = self.expires_at(now);
        if expires_at.is_some() {
            block.set_expiry(0, expires_at);
        }
        block
    }
}
