//! Detects a follower that makes progress but sets the pace of a quorum queue or stream.
//!
//! The leader follows one entry at a time, and measures how long a follower *holds* it: the time
//! from when a majority has fsynced the entry until this follower has. Followers that are equally
//! slow are part of that majority, and hold little. A follower that is slow for several periods in
//! a row leaves the ISR. It rejoins once it has kept up for a while, or at once if the queue needs
//! it for a majority.
//!
//! A load that is spread over many queues is light for each, so [`PeerPace`] adds up their holds.
//!
//! Only the timing of ISR changes depends on this module; rules R8 to R11 keep them safe.

mod peer;

use leveret_model::{OpIndex, Timestamp};

use self::peer::Hold;
pub use self::peer::PeerPace;

/// The least time over which a follower is judged, in milliseconds.
const PERIOD_MS: u64 = 1_000;

/// The number of consecutive slow periods after which a follower leaves the ISR. A shorter burst
/// leaves it alone.
const SLOW_PERIODS: u32 = 3;

/// The least mean time per entry that a slow follower holds, in milliseconds. It is above the usual
/// difference between two disks or two availability zones.
const HELD_MIN_MS: u64 = 10;

/// How long a slow follower must keep up before it rejoins, in milliseconds. The time doubles with
/// each removal, [`DOUBLINGS_MAX`] times at most.
pub(super) const KEEP_UP_MS: u64 = 5_000;

const DOUBLINGS_MAX: u32 = 4;

/// The time without a removal after which earlier ones no longer count, in milliseconds.
const FORGET_AFTER_MS: u64 = 600_000;

/// The progress of the fastest majority of a queue's replicas.
#[derive(Clone, Copy, Debug)]
pub(super) struct Majority {
    /// The last index of the leader's log.
    pub(super) end: OpIndex,
    pub(super) received: OpIndex,
    pub(super) durable: OpIndex,
}

/// The leader's measurement of one follower against the majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pace {
    observed_at: Timestamp,
    /// The entry that is being followed.
    sample: Option<Sample>,
    /// The last one that the follower has fsynced, until it is reported to the [`PeerPace`].
    finished: Option<Hold>,
    period: Period,
    n_slow_periods: u32,
    /// Whether the follower is out of the ISR for being slow, or its removal is proposed.
    is_removed: bool,
    /// The earliest time at which it may rejoin, unless that has passed.
    rejoin_at: Option<Timestamp>,
    n_removals: u32,
    removed_at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    index: OpIndex,
    /// Whether a majority has fsynced the entry.
    is_held: bool,
    /// Whether a majority has received the whole log.
    is_majority_idle: bool,
    held_ms: u64,
    hold: Hold,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Period {
    elapsed_ms: u64,
    n_samples: u64,
    held_ms: u64,
    /// The part of `held_ms` in which the majority's connections had nothing to carry.
    idle_ms: u64,
    /// Whether one entry has been held for a whole period.
    has_long_hold: bool,
}

impl Period {
    /// Returns whether the queue would be much faster without the follower. A follower that fell
    /// behind once stays behind on a connection that is as fast as the others, if they are all
    /// saturated; the majority is then never idle.
    fn is_slow(&self) -> bool {
        3 * self.held_ms >= 2 * self.elapsed_ms
            && self.held_ms >= HELD_MIN_MS * self.n_samples
            && (3 * self.idle_ms >= self.held_ms || self.has_long_hold)
    }

    /// Returns whether the follower is clearly not slow. The gap to [`Self::is_slow`] prevents
    /// flapping.
    fn keeps_up(&self) -> bool {
        2 * self.held_ms < self.elapsed_ms || 2 * self.held_ms < HELD_MIN_MS * self.n_samples
    }
}

impl Pace {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { observed_at: now, ..Self::default() }
    }

    /// Accounts for the time since the last call, and records that the follower has fsynced the log
    /// up to `durable`. Call it whenever that index or the majority changes.
    pub(super) fn observe(&mut self, durable: OpIndex, majority: Majority, now: Timestamp) {
        let elapsed_ms = now.0.saturating_sub(self.observed_at.0);
        self.observed_at = self.observed_at.max(now);
        self.period.elapsed_ms += elapsed_ms;
        if let Some(sample) = &mut self.sample {
            sample.hold.total_ms += elapsed_ms;
        }
        if let Some(sample) = self.sample.as_mut().filter(|sample| sample.is_held) {
            sample.held_ms += elapsed_ms;
            self.period.held_ms += elapsed_ms;
            if sample.is_majority_idle {
                self.period.idle_ms += elapsed_ms;
                sample.hold.held_ms += elapsed_ms;
            }
            self.period.has_long_hold |= sample.held_ms >= PERIOD_MS;
        }
        if self.period.elapsed_ms >= PERIOD_MS {
            self.end_period(now);
        }
        if let Some(sample) = self.sample.take_if(|sample| sample.index <= durable) {
            self.finished = Some(sample.hold);
        }
        if self.sample.is_none() && durable < majority.end {
            self.sample = Some(Sample { index: majority.end, ..Sample::default() });
            self.period.n_samples += 1;
        }
        if let Some(sample) = &mut self.sample {
            sample.is_held = sample.index <= majority.durable;
            sample.is_majority_idle = majority.received >= majority.end;
        }
    }

    fn end_period(&mut self, now: Timestamp) {
        let period = std::mem::take(&mut self.period);
        self.n_slow_periods = if period.is_slow() { self.n_slow_periods + 1 } else { 0 };
        if self.is_removed && !period.keeps_up() {
            self.postpone_rejoin(now);
        }
    }

    /// Adds the last finished hold to `peer`. Returns whether the follower now counts as slow,
    /// because its node is slow and has held up this queue too.
    pub(super) fn report_to(&mut self, peer: &mut PeerPace, now: Timestamp) -> bool {
        let Some(hold) = self.finished.take() else { return false };
        peer.add(hold, now);
        let is_slow = peer.is_slow(now) && hold.held_ms >= HELD_MIN_MS && !self.is_removed;
        if is_slow {
            self.n_slow_periods = SLOW_PERIODS;
        }
        is_slow
    }

    pub(super) fn postpone_rejoin(&mut self, now: Timestamp) {
        let doublings = self.n_removals.saturating_sub(1).min(DOUBLINGS_MAX);
        self.rejoin_at = Some(now.plus(KEEP_UP_MS << doublings));
    }

    /// Returns whether the follower should leave the ISR.
    pub(super) fn is_slow(&self) -> bool {
        self.n_slow_periods >= SLOW_PERIODS
    }

    /// Records that the follower's removal is proposed.
    pub(super) fn on_removal(&mut self, now: Timestamp) {
        let is_recent = now < self.removed_at.plus(FORGET_AFTER_MS);
        self.n_removals = if is_recent { self.n_removals + 1 } else { 1 };
        (self.is_removed, self.removed_at) = (true, now);
        self.postpone_rejoin(now);
    }

    /// Starts afresh, because the follower has joined the ISR or its removal has failed.
    pub(super) fn on_in_sync(&mut self, now: Timestamp) {
        *self = Self { n_removals: self.n_removals, removed_at: self.removed_at, ..Self::new(now) };
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Returns the time before which the follower should not rejoin.
    pub(super) fn rejoin_at(&self) -> Option<Timestamp> {
        self.rejoin_at
    }

    /// Clears that time once it has come, and returns whether it did.
    pub(super) fn tick(&mut self, now: Timestamp) -> bool {
        self.rejoin_at.take_if(|at| *at <= now).is_some()
    }
}
