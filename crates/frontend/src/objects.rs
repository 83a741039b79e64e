//! The memory of what clients create: channels, sessions, links, consumers, subscriptions, tokens
//! and open transactions. It is estimated, and bounded per connection, per vhost and per node.
//!
//! Each object owns an [`ObjectCharge`]. Unlike a message, an object does not wait for room: it is
//! refused, because nothing but its client would free any.
//!
//! Transactions have totals of their own, so that a large batch locks out no channel or consumer.
//! So have cached routes and counters, which are merely left out when they do not fit.
//!
//! Session states and scheduled messages outlast their connections, so they have no charge. The
//! node measures them in their queues, and [`admit_stored`] checks what is added. The client's node
//! may have no replica, so the queue's leader checks too. The stored offsets and publisher
//! references of streams count with them.

use std::sync::Arc;

use leveret_codec::Table;
use leveret_model::footprint;

use crate::broker::Broker;
use crate::client::ClientState;
use crate::ledger::{Entry, Kind, to_usize};

pub use crate::ledger::{
    ObjectLedger, ObjectRefusal, SCHEDULED_BYTES, SESSION_STATE_BYTES, StoredRefusal,
};

/// The estimate for an AMQP 0-9-1 channel.
pub const CHANNEL_BYTES: usize = 1536;

/// The estimate for a consumer, at its connection and at its queue, without tag and arguments.
pub const CONSUMER_BYTES: usize = 640;

/// The size up to which client properties need no charge, so that no ordinary login is refused.
const UNCOUNTED_PROPERTIES_BYTES: usize = 4096;

/// Returns the estimate for one copy of a connection's client properties.
#[must_use]
pub fn properties_bytes(properties: &Table) -> usize {
    to_usize(footprint::table(properties))
}

/// Counts session states or scheduled messages that are about to be sent to queues, until a
/// measurement includes them. The caller must hold no guard of the topology.
///
/// # Errors
/// A bound would be exceeded.
pub fn admit_stored<B: Broker>(
    bytes: usize,
    client: &ClientState,
    broker: &B,
) -> Result<(), StoredRefusal> {
    let Some(ledger) = broker.environment().objects.as_ref() else { return Ok(()) };
    let bounds = ledger.bounds(Kind::Object, &broker.topology());
    ledger.admit(&client.vhost, bytes, bounds)
}

/// The bytes of one object, which count until this is dropped. The default counts nothing and
/// refuses nothing.
#[derive(Debug, Default)]
pub struct ObjectCharge(pub(crate) Option<Box<Entry>>);

impl ObjectCharge {
    /// Creates a charge of no bytes for an object that grows. The caller must hold no guard of the
    /// topology.
    pub fn empty<B: Broker>(client: &ClientState, broker: &B) -> Self {
        Self::of_kind(Kind::Object, client, broker)
    }

    /// Like [`Self::empty`], for a transaction.
    #[doc(hidden)]
    pub fn for_transaction<B: Broker>(client: &ClientState, broker: &B) -> Self {
        Self::of_kind(Kind::Transaction, client, broker)
    }

    pub(crate) fn of_kind<B: Broker>(kind: Kind, client: &ClientState, broker: &B) -> Self {
        Self(broker.environment().objects.as_ref().map(|ledger| {
            Box::new(Entry {
                ledger: Arc::clone(ledger),
                vhost: Arc::clone(&client.vhost),
                connection: client.id,
                kind,
                bounds: ledger.bounds(kind, &broker.topology()),
                bytes: 0,
            })
        }))
    }

    /// Like [`Self::empty`], for an object of this size.
    ///
    /// # Errors
    /// A bound would be exceeded.
    pub fn new<B: Broker>(
        bytes: usize,
        client: &ClientState,
        broker: &B,
    ) -> Result<Self, ObjectRefusal> {
        let mut charge = Self::empty(client, broker);
        charge.grow_to(bytes)?;
        Ok(charge)
    }

    /// Returns the bytes that count.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |entry| entry.bytes)
    }

    /// Raises the charge to `bytes`, unless it is that high.
    ///
    /// # Errors
    /// A bound would be exceeded. The charge is unchanged.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), ObjectRefusal> {
        self.grow_beside(bytes, 0)
    }

    /// Like [`Self::grow_to`], while messages take `yielded` bytes of the node's bound.
    pub(crate) fn grow_beside(
        &mut self,
        bytes: usize,
        yielded: usize,
    ) -> Result<(), ObjectRefusal> {
        match &mut self.0 {
            Some(entry) if bytes > entry.bytes => entry.add(bytes - entry.bytes, yielded),
            _ => Ok(()),
        }
    }

    /// Like [`Self::grow_to`] under today's bounds, also for a default charge.
    ///
    /// # Errors
    /// A bound would be exceeded.
    pub fn grow_for<B: Broker>(
        &mut self,
        bytes: usize,
        client: &ClientState,
        broker: &B,
    ) -> Result<(), ObjectRefusal> {
        if bytes <= self.bytes() {
            return Ok(());
        }
        match &mut self.0 {
            Some(entry) => entry.read_bounds(&broker.topology()),
            None => *self = Self::empty(client, broker),
        }
        self.grow_to(bytes)
    }

    /// Raises the charge to cover a connection's client properties, if they are unusually large.
    ///
    /// # Errors
    /// A bound would be exceeded.
    pub fn grow_for_properties<B: Broker>(
        &mut self,
        properties: &Table,
        client: &ClientState,
        broker: &B,
    ) -> Result<(), ObjectRefusal> {
        let bytes = properties_bytes(properties);
        if bytes <= UNCOUNTED_PROPERTIES_BYTES {
            return Ok(());
        }
        // The connection and the node's description of it each have a copy.
        self.grow_for(2 * bytes, client, broker)
    }

    /// Lowers the charge to `bytes`, unless it is that low.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(entry) = self.0.as_mut().filter(|entry| bytes < entry.bytes) {
            entry.remove(entry.bytes - bytes);
        }
    }
}
