//! Decides which copies fit on this node's disk. A *copy* is the data that an out-of-sync replica
//! receives, as entries or as a snapshot. *Room* is the free space above the disk limit.

use std::collections::BTreeMap;

use leveret_engine::{QueueId, Timestamp};

/// The size up to which a copy is stored even without room. An empty queue needs no more.
pub(super) const NEGLIGIBLE_BYTES: u64 = 4 << 10;

/// The size from which a copy is measured.
const MEASURED_FROM_BYTES: u64 = 1 << 20;

/// The divisor of the room that a copy may use before its size is known.
const UNMEASURED_DIVISOR: u64 = 64;

/// The most space that a copy is expected to take twice for a while, in the commit log and in
/// chunks, together with [`HEADROOM_BYTES_MAX`].
const OVERHEAD_BYTES_MAX: u64 = 64 << 20;

/// The most room that a running copy leaves for writes that no reading shows yet.
const HEADROOM_BYTES_MAX: u64 = 16 << 20;

/// The delay before an abandoned copy is tried in the same room, in milliseconds. It doubles with
/// each attempt, [`DOUBLINGS_MAX`] times.
const RETRY_MS: u64 = 30_000;
const DOUBLINGS_MAX: u32 = 7;

/// The room of this node, and the copies that use it or wait for it.
#[derive(Debug, Default)]
pub(super) struct RoomLedger {
    /// The room at the last reading; `None` if it is unknown, and so unlimited.
    room: Option<u64>,
    /// The bytes that have been accepted, and that the last reading may not show.
    unread_bytes: u64,
    /// The bytes that the running copies have yet to receive.
    reserved_bytes: u64,
    copies: BTreeMap<QueueId, CopyState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The copy runs within a small allowance, until the leader has told its size.
    Unmeasured,
    Running,
    /// The copy does not fit, and the follower ignores its leader.
    Waiting,
}

#[derive(Clone, Copy, Debug)]
struct CopyState {
    stage: Stage,
    /// The leader's last estimate; `None` until one has arrived since the copy began or stopped.
    size: Option<u64>,
    /// The bytes of this attempt.
    received: u64,
    /// The bytes that this attempt has reserved and not received.
    remaining: u64,
    last_failure: Option<Failure>,
}

/// An attempt that had been admitted and ran out of room.
#[derive(Clone, Copy, Debug)]
struct Failure {
    /// The number of failures before it, up to [`DOUBLINGS_MAX`].
    n_earlier: u32,
    at: Timestamp,
    bytes: u64,
}

impl RoomLedger {
    /// Records a reading. `waiting_bytes` have been accepted but not written.
    pub(super) fn set_room(&mut self, room: Option<u64>, waiting_bytes: u64) {
        self.room = room;
        self.unread_bytes = waiting_bytes;
    }

    pub(super) fn room(&self) -> Option<u64> {
        self.room
    }

    pub(super) fn stage(&self, queue: QueueId) -> Option<Stage> {
        self.copies.get(&queue).map(|copy| copy.stage)
    }

    pub(super) fn begin(&mut self, queue: QueueId, stage: Stage) {
        let copy = CopyState { stage, size: None, received: 0, remaining: 0, last_failure: None };
        self.copies.entry(queue).or_insert(copy);
    }

    pub(super) fn end(&mut self, queue: QueueId) {
        self.reserved_bytes -= self.copies.remove(&queue).map_or(0, |copy| copy.remaining);
    }

    /// Returns whether a copy may store a message of `bytes`, and counts it if so.
    pub(super) fn admit(&mut self, queue: QueueId, bytes: u64, now: Timestamp) -> bool {
        self.check(queue, bytes, now);
        let allowance = NEGLIGIBLE_BYTES.max(self.free_bytes() / UNMEASURED_DIVISOR);
        let Some(copy) = self.copies.get_mut(&queue) else { return true };
        let is_admitted = match copy.stage {
            Stage::Unmeasured => copy.received + bytes <= allowance,
            Stage::Running => true,
            Stage::Waiting => false,
        };
        if is_admitted {
            let reserved = copy.remaining.min(bytes);
            copy.remaining -= reserved;
            copy.received += bytes;
            self.reserved_bytes -= reserved;
            self.unread_bytes += bytes;
        }
        is_admitted
    }

    /// Stops a running copy that has no room for its rest, or for a message of `bytes`.
    pub(super) fn check(&mut self, queue: QueueId, bytes: u64, now: Timestamp) {
        let (Some(room), Some(copy)) = (self.room, self.copies.get_mut(&queue)) else { return };
        let total = copy.received + copy.remaining.max(bytes);
        if copy.stage != Stage::Running || total <= NEGLIGIBLE_BYTES {
            return;
        }
        let headroom = HEADROOM_BYTES_MAX.min(total / 2);
        let can_finish = self.reserved_bytes + self.unread_bytes <= room;
        if can_finish && 2 * (self.unread_bytes + bytes) + headroom <= room {
            return;
        }
        let n_earlier = copy.last_failure.map_or(0, |last| DOUBLINGS_MAX.min(last.n_earlier + 1));
        copy.last_failure = Some(Failure { n_earlier, at: now, bytes: total });
        copy.stage = Stage::Waiting;
        copy.size = None;
        self.reserved_bytes -= std::mem::take(&mut copy.remaining);
    }

    /// Returns whether a copy needs the leader's estimate.
    pub(super) fn needs_size(&self, queue: QueueId) -> bool {
        self.copies.get(&queue).is_some_and(|copy| match copy.stage {
            // During a disk alarm the leader sends no chunks, so none would prompt the query.
            Stage::Unmeasured => copy.received >= MEASURED_FROM_BYTES || self.room == Some(0),
            Stage::Running => false,
            Stage::Waiting => true,
        })
    }

    /// Handles the leader's estimate: starts the copy if it fits, and has it wait otherwise.
    pub(super) fn set_size(&mut self, queue: QueueId, bytes: u64, now: Timestamp) {
        let free = self.free_bytes();
        let Some(copy) = self.copies.get_mut(&queue) else { return };
        if copy.stage == Stage::Running {
            return;
        }
        copy.size = Some(bytes);
        if copy.needed_bytes(now) > free {
            copy.stage = Stage::Waiting;
            return;
        }
        if copy.stage == Stage::Waiting {
            copy.received = 0;
        }
        copy.stage = Stage::Running;
        copy.remaining = bytes;
        self.reserved_bytes += bytes;
    }

    /// Returns the room that a waiting copy needs.
    pub(super) fn needed_bytes(&self, queue: QueueId, now: Timestamp) -> u64 {
        self.copies.get(&queue).map_or(0, |copy| copy.needed_bytes(now))
    }

    /// Returns whether a copy has stored enough to be worth freeing.
    pub(super) fn has_received(&self, queue: QueueId) -> bool {
        self.copies.get(&queue).is_some_and(|copy| copy.received > NEGLIGIBLE_BYTES)
    }

    /// Records that the data of a copy has been discarded.
    pub(super) fn forget_received(&mut self, queue: QueueId) {
        self.copies.entry(queue).and_modify(|copy| copy.received = 0);
    }

    /// Returns the room that no copy has used or reserved.
    fn free_bytes(&self) -> u64 {
        let taken = self.reserved_bytes + self.unread_bytes;
        self.room.map_or(u64::MAX, |room| room.saturating_sub(taken))
    }
}

impl CopyState {
    /// Returns the room in which the copy may start. After a failure that is twice as much, until
    /// a delay has passed, so that a wrong estimate cannot cause a loop.
    fn needed_bytes(&self, now: Timestamp) -> u64 {
        let size = self.size.unwrap_or(0);
        match self.last_failure {
            Some(failure) if now.since(failure.at) < RETRY_MS << failure.n_earlier => {
                cost(size.max(failure.bytes)).saturating_mul(2 << failure.n_earlier)
            }
            _ => cost(size),
        }
    }
}

/// Returns the room in which a copy of `bytes` is expected to finish.
fn cost(bytes: u64) -> u64 {
    if bytes <= NEGLIGIBLE_BYTES {
        return 0;
    }
    let overhead = OVERHEAD_BYTES_MAX.min(bytes.saturating_mul(2));
    bytes.saturating_add(bytes / 16).saturating_add(overhead)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const FIRST: QueueId = QueueId(1);
    const SECOND: QueueId = QueueId(2);
    const NOW: Timestamp = Timestamp(0);

    fn with_room(room: u64) -> RoomLedger {
        let mut ledger = RoomLedger::default();
        ledger.set_room(Some(room), 0);
        ledger.begin(FIRST, Stage::Unmeasured);
        ledger.begin(SECOND, Stage::Unmeasured);
        ledger
    }

    #[test]
    fn copy_of_unknown_size_stays_within_its_allowance() {
        let mut ledger = with_room(128 * MIB);
        assert!(ledger.admit(FIRST, MIB, NOW) && ledger.needs_size(FIRST));
        assert!(!ledger.admit(FIRST, MIB, NOW));
        let mut ledger = with_room(0);
        assert!(ledger.admit(FIRST, NEGLIGIBLE_BYTES, NOW) && !ledger.admit(FIRST, 1, NOW));
    }

    #[test]
    fn two_copies_do_not_count_on_the_same_room() {
        let mut ledger = with_room(1_000 * MIB);
        [FIRST, SECOND].into_iter().for_each(|queue| ledger.set_size(queue, 600 * MIB, NOW));
        assert!(ledger.admit(FIRST, MIB, NOW) && !ledger.admit(SECOND, 0, NOW));
        ledger.end(FIRST);
        ledger.set_size(SECOND, 600 * MIB, NOW);
        assert!(ledger.admit(SECOND, MIB, NOW));
    }

    #[test]
    fn underestimated_copy_stops_above_the_limit_and_is_retried_ever_more_rarely() {
        let mut ledger = with_room(200 * MIB);
        let mut attempts = Vec::new();
        for second in 0..4 * 3_600 {
            let now = Timestamp(second * 1_000);
            let mut room = 200 * MIB;
            ledger.set_room(Some(room), 0);
            ledger.set_size(FIRST, 10 * MIB, now);
            attempts.extend((ledger.stage(FIRST) == Some(Stage::Running)).then_some(second));
            while ledger.admit(FIRST, MIB, now) {
                room -= MIB;
                ledger.set_room(Some(room), 0);
            }
            assert!(room >= HEADROOM_BYTES_MAX);
        }
        assert_eq!(attempts, [0, 30, 90, 210, 450, 930, 1_890, 3_810, 7_650, 11_490]);
    }

    #[test]
    fn abandoned_copy_starts_at_once_in_much_more_room() {
        let mut ledger = with_room(200 * MIB);
        ledger.set_size(FIRST, 100 * MIB, NOW);
        ledger.set_room(Some(90 * MIB), 0);
        ledger.check(FIRST, 0, NOW);
        for (room, stage) in [(200 * MIB, Stage::Waiting), (400 * MIB, Stage::Running)] {
            ledger.set_room(Some(room), 0);
            ledger.set_size(FIRST, 100 * MIB, NOW);
            assert_eq!(ledger.stage(FIRST), Some(stage));
        }
    }
}
