//! [`DetachedLocks`]: the locks of a node whose consumers have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_model::limits::LOCK_DEFAULT_MS;
use leveret_model::queue::lookup::Found;
use leveret_model::{
    Amendment, ConnectionId, QueueId, SeqRange, Settle, Settlement, Timestamp, Topology,
};

use super::visibility;
use crate::lock::{DetachedLock, FormerConsumer, LockHandOver, LockId, LockRequest, LockResult};

/// A settlement that the node must pass to a queue.
#[derive(Debug)]
pub struct EndedLock {
    /// The queue.
    pub queue: QueueId,
    /// The settlement, of one message.
    pub settle: Settle,
    /// The amendment that precedes it.
    pub amendment: Option<Amendment>,
}

/// The locks of one node that have no subscriber. Their charges bound them.
#[derive(Debug, Default)]
pub struct DetachedLocks {
    by_id: BTreeMap<LockId, Entry>,
    expiries: BTreeSet<(Timestamp, LockId)>,
}

#[derive(Debug)]
struct Entry {
    lock: DetachedLock,
    consumer: Arc<FormerConsumer>,
}

/// Returns the milliseconds for which a renewal extends a lock of a queue.
#[must_use]
pub fn lock_duration_ms(topology: &Topology, queue: QueueId) -> u64 {
    visibility::current_timeout_ms(topology, queue).unwrap_or(LOCK_DEFAULT_MS)
}

impl DetachedLocks {
    /// Takes over the locks of a consumer.
    pub fn keep(&mut self, LockHandOver { consumer, locks }: LockHandOver) {
        for lock in locks {
            self.insert(Entry { lock, consumer: Arc::clone(&consumer) });
        }
    }

    /// Renews a lock for `duration_ms`, or settles it and adds it to `ended`.
    ///
    /// # Errors
    /// The request's queue has no such lock, or it has expired.
    pub fn serve(
        &mut self,
        request: &LockRequest,
        duration_ms: u64,
        now: Timestamp,
        ended: &mut Vec<EndedLock>,
    ) -> LockResult {
        let is_held =
            |entry: &Entry| entry.consumer.queue == request.queue && now < entry.lock.until;
        if !self.by_id.get(&request.lock).is_some_and(is_held) {
            return request.lost();
        }
        let mut entry = self.remove(request.lock);
        let Some(settlement) = &request.settlement else {
            let until = now.plus(duration_ms);
            entry.lock.until = until;
            self.insert(entry);
            return Ok(Found::LockedUntil(until));
        };
        let amendment = settlement.amendment_by(entry.consumer.channel, entry.consumer.id);
        ended.push(EndedLock { amendment, ..entry.ended(settlement.how) });
        Ok(Found::Done)
    }

    /// Lets the locks of a closed connection expire now, unless they outlast it.
    pub fn on_disconnect(&mut self, connection: ConnectionId, now: Timestamp) {
        let ids = LockId { connection, number: 0 }..=LockId { connection, number: u64::MAX };
        for (id, Entry { lock, .. }) in self.by_id.range_mut(ids) {
            if !lock.outlasts_connection {
                self.expiries.remove(&(lock.until, *id));
                lock.until = lock.until.min(now);
                self.expiries.insert((lock.until, *id));
            }
        }
    }

    /// Removes up to `n_max` locks that have expired, and returns them as failed deliveries.
    pub fn expire(&mut self, n_max: usize, now: Timestamp) -> Vec<EndedLock> {
        let mut ended = Vec::new();
        while ended.len() < n_max
            && let Some(&(_, id)) = self.expiries.first().filter(|(until, _)| *until <= now)
        {
            ended.push(self.remove(id).ended(Settlement::RequeueFailed));
        }
        ended
    }

    /// Removes all locks, and returns them as deliveries that have not failed.
    pub fn end_all(&mut self) -> Vec<EndedLock> {
        let all = std::mem::take(self).by_id;
        all.values().map(|entry| entry.ended(Settlement::Requeue)).collect()
    }

    /// Returns when [`Self::expire`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(until, _)| *until)
    }

    fn insert(&mut self, entry: Entry) {
        let connection = entry.consumer.channel.connection;
        let id = LockId { connection, number: entry.lock.number };
        self.expiries.insert((entry.lock.until, id));
        assert!(self.by_id.insert(id, entry).is_none(), "two locks have the same id");
    }

    fn remove(&mut self, id: LockId) -> Entry {
        let Some(entry) = self.by_id.remove(&id) else { unreachable!("the lock was just found") };
        assert!(self.expiries.remove(&(entry.lock.until, id)), "each lock has its expiry");
        entry
    }
}

impl Entry {
    fn ended(&self, how: Settlement) -> EndedLock {
        let range = SeqRange { first: self.lock.position, n: 1 };
        let settle = Settle { consumer: Some(self.consumer.id), range, how };
        EndedLock { queue: self.consumer.queue, settle, amendment: None }
    }
}
