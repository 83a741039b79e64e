//! The written groups that wait for an fsync, and the decision when that fsync is due.
//!
//! A group that a client waits for is synced at once. A group of acks is synced with the next such
//! group, or after [`ACK_SYNC_DELAY_MS`]. Its own fsync would otherwise be in progress when the
//! publisher's next message arrives, and double the time to each confirm.

use leveret_engine::Timestamp;

/// The longest time for which the fsync of acks is deferred, in milliseconds. It exceeds a round
/// trip to a publisher in the same data centre.
const ACK_SYNC_DELAY_MS: u64 = 2;

/// Written groups, oldest first.
pub(super) struct Unsynced<G> {
    groups: Vec<G>,
    /// Whether any of the groups wrote data.
    has_data: bool,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Empty,
    /// The fsync may wait until this time.
    Deferred(Timestamp),
    Due,
}

impl<G> Default for Unsynced<G> {
    fn default() -> Self {
        Self { groups: Vec::new(), has_data: false, state: State::Empty }
    }
}

/// The properties of a group that decide its fsync.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) has_data: bool,
    pub(super) is_awaited: bool,
}

impl<G> Unsynced<G> {
    pub(super) fn push(&mut self, group: G, written: Written, now: Timestamp) {
        self.groups.push(group);
        self.has_data |= written.has_data;
        if written.is_awaited || !self.has_data {
            self.state = State::Due;
        } else if self.state == State::Empty {
            self.state = State::Deferred(now.plus(ACK_SYNC_DELAY_MS));
        }
        self.expire(now);
    }

    /// Makes a deferred fsync due if its time has come, and returns whether it did.
    pub(super) fn expire(&mut self, now: Timestamp) -> bool {
        let has_expired = matches!(self.state, State::Deferred(until) if until <= now);
        if has_expired {
            self.state = State::Due;
        }
        has_expired
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    /// Takes the groups, and returns whether they need an fsync.
    pub(super) fn take(&mut self) -> (Vec<G>, bool) {
        let Self { groups, has_data, .. } = std::mem::take(self);
        (groups, has_data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1000);
    const ACKS: Written = Written { has_data: true, is_awaited: false };

    #[test]
    fn acks_are_synced_with_the_next_awaited_group() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, ACKS, NOW);
        assert_eq!(unsynced.state(), State::Deferred(NOW.plus(ACK_SYNC_DELAY_MS)));
        unsynced.push(2, Written { has_data: false, is_awaited: true }, NOW);
        unsynced.push(3, ACKS, NOW);
        assert_eq!(unsynced.state(), State::Due);
        assert_eq!((unsynced.take(), unsynced.state()), ((vec![1, 2, 3], true), State::Empty));
    }

    #[test]
    fn further_acks_do_not_extend_the_delay() {
        let mut unsynced = Unsynced::default();
        let end = NOW.plus(ACK_SYNC_DELAY_MS);
        unsynced.push(1, ACKS, NOW);
        unsynced.push(2, ACKS, Timestamp(end.0 - 1));
        assert!(!unsynced.expire(Timestamp(end.0 - 1)));
        assert_eq!([unsynced.expire(end), unsynced.expire(end)], [true, false]);
        assert_eq!(unsynced.state(), State::Due);
    }

    #[test]
    fn group_without_data_completes_at_once() {
        let mut unsynced = Unsynced::default();
        unsynced.push(1, Written { has_data: false, ..ACKS }, NOW);
        assert_eq!((unsynced.state(), unsynced.take()), (State::Due, (vec![1], false)));
    }
}
