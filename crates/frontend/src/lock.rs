//! The locks on deliveries, as connections and the node pass them to each other.

use std::sync::Arc;

use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::{
    Amendment, ChannelKey, ConnectionId, ConsumerId, QueueId, Seq, Settlement, Timestamp,
};

use crate::ledger::Entry;

/// Names a lock in the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockId {
    /// The connection that has received the message. Its node has the lock.
    pub connection: ConnectionId,
    /// The delivery tag plus a random number of its subscriber. A restarted node uses the same
    /// connection ids again, but not the same numbers.
    pub number: u64,
}

/// A request to the keeper of a lock. Its sender has checked the permission to read `queue`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The queue. The request fails if the lock is one of another queue.
    pub queue: QueueId,
    /// The lock.
    pub lock: LockId,
    /// `None` renews the lock.
    pub settlement: Option<LockSettlement>,
}

/// The end of a lock that a client asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockSettlement {
    /// The settlement.
    pub how: Settlement,
    /// The changes to the message, which are valid and permitted. It has no author yet.
    pub amendment: Amendment,
}

/// [`Found::LockedUntil`] after a renewal, and [`Found::Done`] after a settlement.
pub type LockResult = Result<Found, LookupError>;

impl LockRequest {
    /// Returns the result for a lock that does not exist.
    ///
    /// # Errors
    /// Always [`LookupError::LockLost`].
    pub fn lost(&self) -> LockResult {
        Err(LookupError::LockLost(self.lock.number))
    }
}

impl LockSettlement {
    /// Returns the amendment that must precede the settlement, if it changes anything.
    pub(crate) fn amendment_by(&self, channel: ChannelKey, id: ConsumerId) -> Option<Amendment> {
        let author = Some((channel, id));
        let has_effect = self.how != Settlement::Ack && self.amendment != Amendment::default();
        has_effect.then(|| Amendment { author, ..self.amendment.clone() })
    }
}

/// The locks that a consumer leaves behind; see [`Call::KeepLocks`](crate::contract::Call).
#[derive(Clone, Debug)]
pub struct LockHandOver {
    pub(crate) consumer: Arc<FormerConsumer>,
    pub(crate) locks: Vec<DetachedLock>,
}

#[derive(Debug)]
pub(crate) struct FormerConsumer {
    pub(crate) channel: ChannelKey,
    pub(crate) id: ConsumerId,
    pub(crate) queue: QueueId,
    /// It covers all of its locks until the last has ended.
    pub(crate) _charge: Option<Box<Entry>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DetachedLock {
    pub(crate) number: u64,
    pub(crate) position: Seq,
    pub(crate) until: Timestamp,
    /// Whether it is a visibility timeout. Any other lock may be very long, and ends with its
    /// connection.
    pub(crate) outlasts_connection: bool,
}
