//! [`DamageTable`]: the chunks that await their repair, and when each is tried next.
//!
//! It has at most one small entry per stored chunk. Only attempts hold messages, and their number
//! is limited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_engine::Timestamp;
use leveret_frontend::memory::Charge;
use leveret_store::{ChunkKey, ReadFault};

use super::attempt::{Attempt, EXHAUSTIVE_RESPONSE_MS_MAX};
use crate::state::{AT_ONCE, QueueCell};

/// The most attempts of a node that wait for peers. Further chunks wait for their turn.
pub(in crate::replication) const ATTEMPTS_MAX: usize = 8;

/// How long an attempt waits for responses, in milliseconds. It doubles with each timeout of the
/// chunk, at most [`TIMEOUT_DOUBLINGS_MAX`] times, so that a slow connection gets through.
const ATTEMPT_TIMEOUT_MS: u64 = 2_000;
const TIMEOUT_DOUBLINGS_MAX: u32 = 5;

/// The pause between two attempts, in milliseconds. It is [`SLOW_RETRY_MS`] for a chunk that
/// nothing waits for and that has been damaged for that long.
const RETRY_MS: u64 = 1_000;
const SLOW_RETRY_MS: u64 = 8_000;

/// The pause between two timer steps after a chunk has found no memory, in milliseconds.
const MEMORY_WAIT_MS: u64 = 100;

/// For how long the reads of a chunk must fail before it counts as lost, in milliseconds.
const READ_PATIENCE_MS: u64 = 5_000;
const _: () = assert!(READ_PATIENCE_MS > EXHAUSTIVE_RESPONSE_MS_MAX, "see `Damage::is_lasting`");

/// The same for a chunk that nothing waits for, where waiting costs nothing.
pub(in crate::replication) const UNNEEDED_READ_PATIENCE_MS: u64 = 300_000;

/// The age of a damage at which its wait for other nodes is logged, in milliseconds. Healthy
/// nodes have given their final answer by then.
const WARN_AFTER_MS: u64 = READ_PATIENCE_MS + 3 * RETRY_MS;

/// The state of one chunk that could not be read.
#[derive(Clone)]
pub(super) struct Damage {
    pub(super) cell: Arc<QueueCell>,
    pub(super) fault: ReadFault,
    /// The followers whose snapshots wait for the chunk, and which therefore lack it.
    pub(super) lacking: Vec<NodeId>,
    /// The first and the last failed read.
    first_failure: Timestamp,
    last_failure: Timestamp,
    /// The time of the next visit; `None` during a visit or an attempt.
    due: Option<Timestamp>,
    /// The epoch in which the chunk has held this leader up, and since when.
    blocked: Option<(Epoch, Timestamp)>,
    n_timeouts: u32,
    /// Whether the queue leads, and waits for the chunk.
    pub(super) is_awaited: bool,
    /// Whether a retry is with the store's readers.
    is_reading: bool,
    has_warned: bool,
}

impl Damage {
    /// Returns whether a delivery, a snapshot or other work waits for the chunk.
    pub(super) fn is_needed(&self) -> bool {
        self.is_awaited || !self.lacking.is_empty()
    }

    /// Returns whether another read is unlikely to succeed, and the damage is older than any
    /// attempt of a peer that would accept this as an exhaustive response.
    pub(super) fn is_lasting(&self, now: Timestamp) -> bool {
        self.has_failed_for(READ_PATIENCE_MS) && now.since(self.first_failure) >= READ_PATIENCE_MS
    }

    /// Returns whether to give up on the local copy.
    pub(super) fn is_permanent(&self) -> bool {
        let patience_ms =
            if self.is_needed() { READ_PATIENCE_MS } else { UNNEEDED_READ_PATIENCE_MS };
        self.has_failed_for(patience_ms)
    }

    fn has_failed_for(&self, ms: u64) -> bool {
        match self.fault {
            ReadFault::Corrupt => true,
            ReadFault::Unreadable => self.last_failure.since(self.first_failure) >= ms,
            ReadFault::Transient => false,
        }
    }
}

/// The damaged chunks of a node.
#[derive(Default)]
pub(super) struct DamageTable {
    damaged: BTreeMap<ChunkKey, Damage>,
    schedule: BTreeSet<(Timestamp, ChunkKey)>,
    /// The attempts that wait for peers, by number.
    attempts: BTreeMap<u64, OpenAttempt>,
    last_number: u64,
    /// The earliest time of the next timer step, so that chunks do not spin while they lack memory.
    paused_until: Timestamp,
}

struct OpenAttempt {
    attempt: Attempt,
    expires_at: Timestamp,
    /// Counts one copy of the chunk's bodies, because a complete one ends the attempt.
    _charge: Charge,
}

impl DamageTable {
    pub(super) fn get(&self, key: ChunkKey) -> Option<Damage> {
        self.damaged.get(&key).cloned()
    }

    /// Records a failed read. Returns whether it is the first, or the first that shows damage.
    pub(super) fn note_failure(
        &mut self,
        cell: &Arc<QueueCell>,
        key: ChunkKey,
        fault: ReadFault,
        now: Timestamp,
    ) -> bool {
        let Some(damage) = self.damaged.get_mut(&key) else {
            let damage = Damage {
                cell: Arc::clone(cell),
                fault,
                lacking: Vec::new(),
                first_failure: now,
                last_failure: now,
                due: None,
                blocked: None,
                n_timeouts: 0,
                is_awaited: false,
                is_reading: false,
                has_warned: false,
            };
            self.damaged.insert(key, damage);
            self.schedule_at(key, now);
            return true;
        };
        let is_retry = std::mem::take(&mut damage.is_reading);
        let is_news = damage.fault == ReadFault::Transient && fault != ReadFault::Transient;
        if is_news {
            damage.first_failure = now;
        }
        if fault != ReadFault::Transient {
            damage.fault = fault;
            damage.last_failure = now;
        }
        if !is_retry {
            self.hurry(key);
        }
        is_news
    }

    /// Records a successful read. Returns the chunk's entry if it must still be replaced.
    pub(super) fn note_success(&mut self, key: ChunkKey) -> Option<Damage> {
        let damage = self.damaged.get_mut(&key)?;
        damage.is_reading = false;
        if damage.fault == ReadFault::Transient {
            self.remove(key);
        }
        self.get(key)
    }

    /// Records that a follower's snapshot waits for a chunk. Returns whether the chunk is damaged.
    pub(super) fn note_lacking(&mut self, key: ChunkKey, follower: NodeId) -> bool {
        let Some(damage) = self.damaged.get_mut(&key) else { return false };
        if !damage.lacking.contains(&follower) {
            damage.lacking.push(follower);
            self.hurry(key);
        }
        true
    }

    pub(super) fn note_awaited(&mut self, key: ChunkKey, is_awaited: bool) {
        if let Some(damage) = self.damaged.get_mut(&key) {
            damage.is_awaited = is_awaited;
        }
    }

    /// Returns whether to read a chunk again, and then expects the result of that read.
    pub(super) fn begin_read(&mut self, key: ChunkKey) -> bool {
        let damage = self.damaged.get_mut(&key).filter(|damage| damage.fault != ReadFault::Corrupt);
        damage.is_some_and(|damage| !std::mem::replace(&mut damage.is_reading, true))
    }

    /// Returns for how long a chunk has held up the leader of `epoch`, in milliseconds.
    pub(super) fn blocked_ms(&mut self, key: ChunkKey, epoch: Epoch, now: Timestamp) -> u64 {
        let Some(damage) = self.damaged.get_mut(&key) else { return 0 };
        damage.blocked.take_if(|(earlier, _)| *earlier != epoch);
        let (_, since) = damage.blocked.get_or_insert((epoch, now));
        now.since(*since)
    }

    /// Returns true once for a chunk that has waited long enough to be logged.
    pub(super) fn take_warning(&mut self, key: ChunkKey, now: Timestamp) -> bool {
        let Some(damage) = self.damaged.get_mut(&key) else { return false };
        now.since(damage.first_failure) >= WARN_AFTER_MS
            && !std::mem::replace(&mut damage.has_warned, true)
    }

    pub(super) fn remove(&mut self, key: ChunkKey) {
        if let Some(due) = self.damaged.remove(&key).and_then(|damage| damage.due) {
            self.schedule.remove(&(due, key));
        }
    }

    /// Takes the next chunk to visit. The visit ends with [`Self::retry_later`] or
    /// [`Self::remove`].
    pub(super) fn take_due(&mut self, now: Timestamp) -> Option<(ChunkKey, Damage)> {
        self.next_visit().filter(|due| *due <= now)?;
        let (_, key) = self.schedule.pop_first()?;
        let damage = self.damaged.get_mut(&key)?;
        damage.due = None;
        Some((key, damage.clone()))
    }

    pub(super) fn retry_later(&mut self, key: ChunkKey, now: Timestamp) {
        let Some(damage) = self.damaged.get(&key) else { return };
        let is_slow = !damage.is_needed() && now.since(damage.first_failure) >= SLOW_RETRY_MS;
        self.schedule_at(key, now.plus(if is_slow { SLOW_RETRY_MS } else { RETRY_MS }));
    }

    /// Ends a visit that lacks the memory for an attempt.
    pub(super) fn wait_for_memory(&mut self, key: ChunkKey, now: Timestamp) {
        self.paused_until = now.plus(MEMORY_WAIT_MS);
        self.schedule_at(key, self.paused_until);
    }

    pub(super) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(super) fn has_needed_attempts(&self) -> bool {
        let is_needed = |key| self.damaged.get(key).is_some_and(Damage::is_needed);
        self.attempts.values().any(|open| is_needed(&open.attempt.key))
    }

    /// Adds an attempt, and returns its number.
    pub(super) fn add_attempt(&mut self, attempt: Attempt, charge: Charge, now: Timestamp) -> u64 {
        let n_timeouts = self.damaged.get(&attempt.key).map_or(0, |damage| damage.n_timeouts);
        let expires_at = now.plus(ATTEMPT_TIMEOUT_MS << n_timeouts.min(TIMEOUT_DOUBLINGS_MAX));
        self.last_number += 1;
        self.attempts
            .insert(self.last_number, OpenAttempt { attempt, expires_at, _charge: charge });
        self.last_number
    }

    pub(super) fn attempt_mut(&mut self, number: u64) -> Option<&mut Attempt> {
        self.attempts.get_mut(&number).map(|open| &mut open.attempt)
    }

    /// Removes an attempt, and returns whether it was still open.
    pub(super) fn end_attempt(&mut self, number: u64) -> bool {
        self.attempts.remove(&number).is_some()
    }

    pub(super) fn take_expired(&mut self, now: Timestamp) -> Vec<Attempt> {
        let expired = self.attempts.extract_if(.., |_, open| open.expires_at <= now);
        let expired = Vec::from_iter(expired.map(|(_, open)| open.attempt));
        for attempt in &expired {
            if let Some(damage) = self.damaged.get_mut(&attempt.key) {
                damage.n_timeouts = damage.n_timeouts.saturating_add(1);
            }
        }
        expired
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let visit = self.next_visit().map(|due| due.max(self.paused_until));
        self.attempts.values().map(|open| open.expires_at).chain(visit).min()
    }

    #[cfg(test)]
    pub(super) fn n_damaged_and_attempts(&self) -> (usize, usize) {
        (self.damaged.len(), self.attempts.len())
    }

    fn next_visit(&self) -> Option<Timestamp> {
        if self.attempts.len() >= ATTEMPTS_MAX {
            return None;
        }
        self.schedule.first().map(|(due, _)| *due)
    }

    /// Moves a scheduled chunk before all others.
    fn hurry(&mut self, key: ChunkKey) {
        if self.damaged.get(&key).is_some_and(|damage| damage.due.is_some()) {
            self.schedule_at(key, AT_ONCE);
        }
    }

    fn schedule_at(&mut self, key: ChunkKey, due: Timestamp) {
        let Some(damage) = self.damaged.get_mut(&key) else { return };
        if let Some(earlier) = damage.due.replace(due) {
            self.schedule.remove(&(earlier, key));
        }
        self.schedule.insert((due, key));
    }
}
