//! [`ObjectLedger`]: the totals of the [objects](crate::objects) of a node, and their bounds.

mod stored;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leveret_codec::ReplyCode;
use leveret_model::topology::{ClientBound, VHOST_BOUNDS};
use leveret_model::{ConnectionId, QueueId, Topology};

use self::stored::StoredTotals;
pub use self::stored::{SCHEDULED_BYTES, SESSION_STATE_BYTES, StoredRefusal};
use crate::error::ErrorReply;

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

/// The divisor of the memory that gives the node's default bound on transactions, and that on
/// cached routes and counters.
const TRANSACTION_SHARE: u64 = 5;

/// The divisor of the bound on cached routes and counters that gives the part which they keep while
/// messages need the memory.
const OPTIONAL_KEPT_SHARE: usize = 3;

/// The totals of one node.
#[derive(Debug)]
pub struct ObjectLedger {
    /// The node's bound, unless an administrator has set one.
    default_limit: AtomicUsize,
    /// The same for transactions, and for cached routes and counters.
    default_transaction_limit: AtomicUsize,
    /// No other lock is taken under this one. Unlike that of `parking_lot`, this mutex keeps the
    /// owners of a charge `UnwindSafe`.
    totals: Mutex<Totals>,
}

#[derive(Debug, Default)]
struct Totals {
    objects: Pool,
    transactions: Pool,
    optional: Pool,
    /// They share the bounds of `objects`.
    stored: StoredTotals,
}

/// The pool in which a charge counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Object,
    Transaction,
    /// Cached routes, and counters by exchange and queue.
    Optional,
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
            Kind::Optional => &mut self.optional,
        }
    }
}

/// The bounds that apply to one connection, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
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

    #[cfg(test)]
    pub(crate) fn optional_bytes(&self) -> usize {
        self.totals().optional.node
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

    pub(crate) fn admit(
        &self,
        vhost: &Arc<str>,
        added: usize,
        bounds: Bounds,
    ) -> Result<(), StoredRefusal> {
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

    /// Like `admit_stored` on a queue's leader, for a client of another node.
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
            Kind::Transaction | Kind::Optional => &self.default_transaction_limit,
        };
        let given = topology.client_bound(ClientBound::Node);
        given.map_or_else(|| default.load(Ordering::Relaxed), to_usize)
    }

    pub(crate) fn bounds(&self, kind: Kind, topology: &Topology) -> Bounds {
        let given = |bound| topology.client_bound(bound).map(to_usize);
        let node = self.node_bound(kind, topology);
        let vhost_default = if topology.has_several_vhosts() { node / 4 * 3 } else { usize::MAX };
        let vhost = given(ClientBound::Vhost).unwrap_or(vhost_default);
        let connection = given(ClientBound::Connection).unwrap_or_else(|| vhost.min(node) / 2);
        Bounds { connection, vhost, node }
    }
}

pub(crate) fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The bytes of one object, which count until this is dropped.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) ledger: Arc<ObjectLedger>,
    pub(crate) vhost: Arc<str>,
    pub(crate) connection: ConnectionId,
    pub(crate) kind: Kind,
    /// As they were when the object was created.
    pub(crate) bounds: Bounds,
    pub(crate) bytes: usize,
}

impl Entry {
    pub(crate) fn read_bounds(&mut self, topology: &Topology) {
        self.bounds = self.ledger.bounds(self.kind, topology);
    }

    /// Counts further bytes. The node's bound is lower by `yielded`, the memory that this kind
    /// leaves to messages.
    pub(crate) fn add(&mut self, added: usize, yielded: usize) -> Result<(), ObjectRefusal> {
        let mut totals = self.ledger.totals();
        let Bounds { connection, vhost, node } = self.bounds;
        // Queues can exceed their share through replication, or after a bound was lowered.
        let (stored_of_vhost, stored_of_node) = match self.kind {
            Kind::Object => (
                totals.stored.of_vhost(&self.vhost).min(vhost / STORED_SHARE),
                totals.stored.of_node().min(node / STORED_SHARE),
            ),
            Kind::Transaction | Kind::Optional => (0, 0),
        };
        let others_of_node = stored_of_node + yielded.min(node - node / OPTIONAL_KEPT_SHARE);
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
        if of_node + others_of_node > usable(node) {
            return Err(ObjectRefusal { bound: ClientBound::Node, limit: node });
        }
        pool.by_connection.insert(self.connection, own);
        pool.by_vhost.insert(Arc::clone(&self.vhost), of_vhost);
        pool.node = of_node;
        self.bytes += added;
        Ok(())
    }

    pub(crate) fn remove(&mut self, removed: usize) {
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
