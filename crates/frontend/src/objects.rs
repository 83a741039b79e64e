//! The memory of what clients create: channels, sessions, links, consumers, subscriptions, tokens
//! and open transactions. It is estimated, and bounded per connection, per vhost and per node.
//!
//! Each object owns an [`ObjectCharge`]. Unlike a message, an object does not wait for room: it is
//! refused, because nothing but its client would free any.
//!
//! Transactions have totals of their own, so that a large batch locks out no channel or consumer.
//!
//! Session states and scheduled messages outlast their connections, so they have no charge. The
//! node measures them in their queues, and [`admit_stored`] checks what is added. The client's node
//! may have no replica, so the queue's leader checks too. The stored offsets and publisher
//! references of streams count with them.

mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leveret_codec::{ReplyCode, Table};
use leveret_model::topology::{ClientBound, VHOST_BOUNDS};
use leveret_model::{ConnectionId, QueueId, Topology, footprint};

use self::stored::StoredTotals;
pub use self::stored::{SCHEDULED_BYTES, SESSION_STATE_BYTES, StoredRefusal};
use crate::broker::Broker;
use crate::client::ClientState;
use crate::error::ErrorReply;

/// The estimate for an AMQP 0-9-1 channel.
pub const CHANNEL_BYTES: usize = 1536;

/// The estimate for a consumer, at its connection and at its queue, without tag and arguments.
pub const CONSUMER_BYTES: usize = 640;

/// The size up to which client properties need no charge, so that no ordinary login is refused.
const UNCOUNTED_PROPERTIES_BYTES: usize = 4096;

/// The bytes up to which a connection may use the reserve of a bound.
const MODEST_BYTES: usize = 64 * 1024;

/// The divisor of a shared bound that gives its reserve. A few greedy connections therefore cannot
/// lock out the others.
const RESERVE_SHARE: usize = 8;

/// The divisor of a shared bound that gives the share of session states and scheduled messages. The
/// rest stays open to the receivers that remove them.
const STORED_SHARE: usize = 2;

/// The divisor of a shared bound that gives the room which each stream keeps for its own offsets
/// and publishers, whatever the others have taken.
const STREAM_SHARE: usize = 1024;

/// The objects get a seventh of this much memory, and a third of the rest.
const SMALL_MEMORY_BYTES: u64 = 512 << 20;

/// The divisor of the memory that gives the node's default bound on transactions.
const TRANSACTION_SHARE: u64 = 5;

/// The totals of one node.
#[derive(Debug)]
pub struct ObjectLedger {
    /// The node's bound, unless an administrator has set one.
    default_limit: AtomicUsize,
    /// The same for transactions.
    default_transaction_limit: AtomicUsize,
    /// No other lock is taken under this one. Unlike that of `parking_lot`, this mutex keeps the
    /// owners of a charge `UnwindSafe`.
    totals: Mutex<Totals>,
}

#[derive(Debug, Default)]
struct Totals {
    objects: Pool,
    transactions: Pool,
    /// They share the bounds of `objects`.
    stored: StoredTotals,
}

/// The pool in which a charge counts.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Object,
    Transaction,
}

/// The maps have no entry of zero bytes.
#[derive(Debug, Default)]
struct Pool {
    node: usize,
    by_vhost: BTreeMap<Arc<str>, usize>,
    by_connection: BTreeMap<ConnectionId, usize>,
}

impl Totals {
    fn pool(&mut self, kind: Kind) -> &mut Pool {
        match kind {
            Kind::Object => &mut self.objects,
            Kind::Transaction => &mut self.transactions,
        }
    }
}

/// The bounds that apply to one connection, in bytes.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    connection: usize,
    vhost: usize,
    node: usize,
}

impl Default for ObjectLedger {
    fn default() -> Self {
        Self {
            default_limit: AtomicUsize::new(usize::MAX),
            default_transaction_limit: AtomicUsize::new(usize::MAX),
            totals: Mutex::default(),
        }
    }
}

impl ObjectLedger {
    /// Derives the default bounds from the memory of the container or machine. They do not follow
    /// the watermark, so that an operator who lowers it to stop publishers refuses no consumer.
    pub fn set_memory(&self, memory_bytes: u64) {
        let small = memory_bytes.min(SMALL_MEMORY_BYTES);
        let limit = small / 7 + (memory_bytes - small) / 3;
        self.default_limit.store(to_usize(limit), Ordering::Relaxed);
        let transaction_limit = to_usize(memory_bytes / TRANSACTION_SHARE);
        self.default_transaction_limit.store(transaction_limit, Ordering::Relaxed);
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes of all objects and transactions, and the measured ones of queues.
    #[must_use]
    pub fn used(&self) -> usize {
        let totals = self.totals();
        totals.objects.node + totals.transactions.node + totals.stored.measured()
    }

    /// Records the memory that a queue has for session states and scheduled messages.
    pub fn set_stored(&self, queue: QueueId, vhost: &Arc<str>, bytes: usize) {
        self.totals().stored.set(queue, vhost, bytes);
    }

    /// Records that a queue is deleted.
    pub fn forget_stored(&self, queue: QueueId) {
        self.totals().stored.forget(queue);
    }

    /// Reports that all changed queues have been measured.
    pub fn end_measurement(&self) {
        self.totals().stored.end_measurement();
    }

    fn admit(&self, vhost: &Arc<str>, added: usize, bounds: Bounds) -> Result<(), StoredRefusal> {
        let mut totals = self.totals();
        let check = |bound, limit: usize, objects: usize, stored: usize| {
            let left = (limit - limit / RESERVE_SHARE).saturating_sub(objects);
            let room = left.min(limit / STORED_SHARE);
            if stored + added > room { Err(StoredRefusal { bound, limit }) } else { Ok(()) }
        };
        let objects = totals.objects.by_vhost.get(vhost).copied().unwrap_or(0);
        check(ClientBound::Vhost, bounds.vhost, objects, totals.stored.of_vhost(vhost))?;
        check(ClientBound::Node, bounds.node, totals.objects.node, totals.stored.of_node())?;
        totals.stored.accept(vhost, added);
        Ok(())
    }

    /// Like [`admit_stored`] on a queue's leader, for a client of another node.
    ///
    /// # Errors
    /// A bound would be exceeded.
    #[doc(hidden)]
    pub fn admit_forwarded(
        &self,
        queue: QueueId,
        bytes: usize,
        topology: &Topology,
    ) -> Result<(), StoredRefusal> {
        let Some(queue) = topology.queue_by_id(queue) else { return Ok(()) };
        self.admit(&queue.vhost, bytes, self.bounds(Kind::Object, topology))
    }

    /// Returns the memory of a stream's references below which it may get another, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn reference_room(&self, stream: QueueId, topology: &Topology) -> usize {
        if self.admit_forwarded(stream, 0, topology).is_ok() {
            usize::MAX
        } else if topology.is_memory_full() {
            0
        } else {
            let Bounds { vhost, node, .. } = self.bounds(Kind::Object, topology);
            vhost.min(node) / STREAM_SHARE
        }
    }

    /// Returns the node's bound.
    #[must_use]
    pub fn limit(&self, topology: &Topology) -> usize {
        self.node_bound(Kind::Object, topology)
    }

    fn node_bound(&self, kind: Kind, topology: &Topology) -> usize {
        let default = match kind {
            Kind::Object => &self.default_limit,
            Kind::Transaction => &self.default_transaction_limit,
        };
        let given = topology.client_bound(ClientBound::Node);
        given.map_or_else(|| default.load(Ordering::Relaxed), to_usize)
    }

    fn bounds(&self, kind: Kind, topology: &Topology) -> Bounds {
        let given = |bound| topology.client_bound(bound).map(to_usize);
        let node = self.node_bound(kind, topology);
        let vhost_default = if topology.has_several_vhosts() { node / 4 * 3 } else { usize::MAX };
        let vhost = given(ClientBound::Vhost).unwrap_or(vhost_default);
        let connection = given(ClientBound::Connection).unwrap_or_else(|| vhost.min(node) / 2);
        Bounds { connection, vhost, node }
    }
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
    let Some(ledger) = broker.object_ledger() else { return Ok(()) };
    let bounds = ledger.bounds(Kind::Object, &broker.topology());
    ledger.admit(&client.vhost, bytes, bounds)
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The bytes of one object, which count until this is dropped. The default counts nothing and
/// refuses nothing.
#[derive(Debug, Default)]
pub struct ObjectCharge(Option<Box<Entry>>);

#[derive(Debug)]
struct Entry {
    ledger: Arc<ObjectLedger>,
    vhost: Arc<str>,
    connection: ConnectionId,
    kind: Kind,
    /// As they were when the object was created.
    bounds: Bounds,
    bytes: usize,
}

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

    fn of_kind<B: Broker>(kind: Kind, client: &ClientState, broker: &B) -> Self {
        Self(broker.object_ledger().map(|ledger| {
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
        match &mut self.0 {
            Some(entry) if bytes > entry.bytes => entry.add(bytes - entry.bytes),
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
            Some(entry) => entry.bounds = entry.ledger.bounds(entry.kind, &broker.topology()),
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
        let bytes = to_usize(footprint::table(properties));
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

impl Entry {
    fn add(&mut self, added: usize) -> Result<(), ObjectRefusal> {
        let mut totals = self.ledger.totals();
        let Bounds { connection, vhost, node } = self.bounds;
        // Queues can exceed their share through replication, or after a bound was lowered.
        let stored_of_vhost = match self.kind {
            Kind::Object => totals.stored.of_vhost(&self.vhost).min(vhost / STORED_SHARE),
            Kind::Transaction => 0,
        };
        let stored_of_node = match self.kind {
            Kind::Object => totals.stored.of_node().min(node / STORED_SHARE),
            Kind::Transaction => 0,
        };
        let pool = totals.pool(self.kind);
        let own = pool.by_connection.get(&self.connection).unwrap_or(&0) + added;
        let of_vhost = pool.by_vhost.get(&self.vhost).unwrap_or(&0) + added;
        let of_node = pool.node + added;
        let usable = |limit| if own > MODEST_BYTES { limit - limit / RESERVE_SHARE } else { limit };
        if own > connection {
            return Err(ObjectRefusal { bound: ClientBound::Connection, limit: connection });
        }
        if of_vhost + stored_of_vhost > usable(vhost) {
            return Err(ObjectRefusal { bound: ClientBound::Vhost, limit: vhost });
        }
        if of_node + stored_of_node > usable(node) {
            return Err(ObjectRefusal { bound: ClientBound::Node, limit: node });
        }
        pool.by_connection.insert(self.connection, own);
        pool.by_vhost.insert(Arc::clone(&self.vhost), of_vhost);
        pool.node = of_node;
        self.bytes += added;
        Ok(())
    }

    fn remove(&mut self, removed: usize) {
        let mut totals = self.ledger.totals();
        let pool = totals.pool(self.kind);
        subtract(&mut pool.by_connection, &self.connection, removed);
        subtract(&mut pool.by_vhost, &self.vhost, removed);
        pool.node -= removed;
        self.bytes -= removed;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.remove(self.bytes);
        }
    }
}

fn subtract<K: Ord>(totals: &mut BTreeMap<K, usize>, key: &K, bytes: usize) {
    let Some(total) = totals.get_mut(key) else { unreachable!("a charge has its totals") };
    *total -= bytes;
    if *total == 0 {
        totals.remove(key);
    }
}

/// The bound that an object would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the limit {} of {limit} bytes for channels, links, consumers, subscriptions and transactions \
     is reached; an administrator can change it in the global parameter {VHOST_BOUNDS}",
    .bound.key()
)]
pub struct ObjectRefusal {
    bound: ClientBound,
    limit: usize,
}

impl From<ObjectRefusal> for ErrorReply {
    fn from(refusal: ObjectRefusal) -> Self {
        Self::new(ReplyCode::RESOURCE_ERROR, &refusal.to_string())
    }
}
