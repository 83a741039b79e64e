//! The queues whose letters a disk alarm holds back, and what their grants have let through.
//! Replays, traces and events have an allowance of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_cluster::ids::NodeId;
use leveret_engine::{QueueId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use super::timers::{Armed, Timer, Timers};

/// The interval between two rounds of grants, in milliseconds.
const ROUND_MS: u64 = 50;

/// The bytes of letters that a node may add, during a disk alarm, to queues that are not drained.
const UNDRAINED_BYTES_MAX: u64 = 16 << 20;

/// The free disk space that no grant uses, in bytes. Acks and purges need it.
const DISK_FREE_MIN: u64 = 16 << 20;

/// The bytes of replays, traces and events that a node may add, during a disk alarm, to one queue
/// that is not drained, and to all of them.
const COPIED_QUEUE_BYTES_MAX: u64 = 1 << 20;
const COPIED_BYTES_MAX: u64 = 8 << 20;

/// The part of [`COPIED_BYTES_MAX`] that needs no spare disk space, so that events still arrive.
const COPIED_BYTES_MIN: u64 = 256 << 10;

/// Whether letters need grants, and the state of the rounds that give them.
#[derive(Default)]
pub(crate) struct LetterThrottle {
    is_on: AtomicBool,
    ledger: Mutex<GrantLedger>,
    armed: Armed,
}

/// The state that lasts from one round of grants to the next.
#[derive(Default)]
pub(crate) struct GrantLedger {
    /// The peers that have a disk alarm.
    pub(crate) alarmed_peers: BTreeSet<NodeId>,
    /// The free space of this node's disk in bytes, if known.
    pub(crate) disk_free: Option<u64>,
    /// The queues that want a grant, each with whether it is denied one.
    pub(crate) waiting: BTreeMap<QueueId, bool>,
    /// The queues that got a grant in the last round, in their order.
    pub(crate) granted: Vec<QueueId>,
    /// The bytes sent to each target since it was last drained, by source and target.
    sent: BTreeMap<(QueueId, QueueId), u64>,
    sent_bytes: u64,
    /// The bytes of replays, traces and events in each queue since it was last drained.
    pub(crate) copied: BTreeMap<QueueId, u64>,
}

impl LetterThrottle {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Whether there is a disk alarm and this node's disk has no space to spare.
    pub(crate) fn is_disk_exhausted(&self) -> bool {
        self.is_on() && self.ledger().spare() == 0
    }

    /// Whether a peer has a disk alarm.
    pub(crate) fn is_alarmed(&self, peer: NodeId) -> bool {
        self.is_on() && self.ledger().alarmed_peers.contains(&peer)
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, GrantLedger> {
        self.ledger.lock()
    }

    /// Sets the disk alarms. The next round notices their end.
    pub(crate) fn set_alarms(&self, is_own: bool, peers: BTreeSet<NodeId>) {
        let mut ledger = self.ledger();
        let is_on = is_own || !peers.is_empty();
        ledger.alarmed_peers = peers;
        if self.is_on.swap(is_on, Ordering::Relaxed) != is_on {
            ledger.forget_drained(|_| true);
            ledger.copied.clear();
        }
    }

    /// Lists a queue for the next round.
    #[cold]
    pub(crate) fn note_waiting(
        &self,
        id: QueueId,
        is_denied: bool,
        timers: &Timers,
        now: Timestamp,
    ) {
        self.ledger().waiting.insert(id, is_denied);
        self.schedule_round(timers, now);
    }

    pub(crate) fn schedule_round(&self, timers: &Timers, now: Timestamp) {
        timers.arm(Timer::Letters, &self.armed, Some(now.plus(ROUND_MS)));
    }

    /// Records that the timer has fired.
    pub(crate) fn begin_round(&self) {
        self.armed.reset();
    }
}

impl GrantLedger {
    pub(crate) fn note_sent(&mut self, source: QueueId, target: QueueId, bytes: u64) {
        *self.sent.entry((source, target)).or_default() += bytes;
        self.sent_bytes += bytes;
    }

    /// Returns the targets that have received letters, and were not drained since.
    pub(crate) fn targets(&self) -> BTreeSet<QueueId> {
        self.sent.keys().map(|(_, target)| *target).collect()
    }

    pub(crate) fn forget_drained(&mut self, is_drained: impl Fn(QueueId) -> bool) {
        self.sent.retain(|(_, target), _| !is_drained(*target));
        self.sent_bytes = self.sent.values().sum();
    }

    /// Whether any of those targets has letters of `source`.
    pub(crate) fn has_undrained_target(&self, source: QueueId) -> bool {
        self.sent.range((source, QueueId(0))..=(source, QueueId(u64::MAX))).next().is_some()
    }

    /// Returns the bytes of messages for which this node's disk has space. A message is written
    /// twice: to the commit log, and to a chunk.
    pub(crate) fn spare(&self) -> u64 {
        self.disk_free.map_or(u64::MAX, |free| free.saturating_sub(DISK_FREE_MIN) / 2)
    }

    /// Counts a replay, trace or event against the allowance, unless it does not fit.
    pub(crate) fn admit_copy(&mut self, target: QueueId, bytes: u64) -> bool {
        let own = self.copied.get(&target).map_or(bytes, |before| before + bytes);
        let all = self.copied.values().sum::<u64>() + bytes;
        let fits = own <= COPIED_QUEUE_BYTES_MAX
            && all <= self.spare().clamp(COPIED_BYTES_MIN, COPIED_BYTES_MAX);
        if fits {
            self.copied.insert(target, own);
        }
        fits
    }

    /// Returns what is left of [`UNDRAINED_BYTES_MAX`].
    pub(crate) fn room(&self) -> u64 {
        UNDRAINED_BYTES_MAX.saturating_sub(self.sent_bytes)
    }
}
