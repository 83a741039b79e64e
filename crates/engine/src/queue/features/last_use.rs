//! [`LastUse`]: the time from which `x-expires` counts.

use crate::time::Timestamp;

/// An expiry that is this many milliseconds late is postponed by as long again.
const OVERDUE_MS: u64 = 50;

/// The longest postponement, in milliseconds.
const GRACE_MS_MAX: u64 = 30_000;

/// Marks a postponement. A queue has no byte to spare, and no time has this bit.
const POSTPONED: u64 = 1 << 63;

/// Marks a use whose time may be too early, until the next tick corrects it.
const PROVISIONAL: u64 = 1 << 62;

const FLAGS: u64 = POSTPONED | PROVISIONAL;

/// The last use of a queue, and whether its expiry has been postponed since.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct LastUse(u64);

impl LastUse {
    #[inline]
    pub(in crate::queue) fn at(time: Timestamp) -> Self {
        Self(time.0 & !FLAGS)
    }

    #[inline]
    pub(in crate::queue) fn time(self) -> Timestamp {
        Timestamp(self.0 & !FLAGS)
    }

    /// Records a use, which never brings the expiry forward. `time` may precede the last use: a
    /// committed command has the time of its proposal, and a waiting declare that of its arrival.
    #[inline]
    pub(in crate::queue) fn advance(&mut self, time: Timestamp) {
        self.0 = Self::at(self.time().max(time)).0 | (self.0 & PROVISIONAL);
    }

    pub(in crate::queue) fn mark_provisional(&mut self) {
        self.0 |= PROVISIONAL;
    }

    #[inline]
    pub(in crate::queue) fn is_provisional(self) -> bool {
        self.0 & PROVISIONAL != 0
    }

    /// Moves a provisional use to `now`, which comes from this node's clock.
    pub(in crate::queue) fn finalize(&mut self, now: Timestamp) {
        if self.is_provisional() {
            *self = Self::at(self.time().max(now));
        }
    }

    /// Postpones an expiry that is overdue. It does so once for each use, or a node whose timers
    /// are always late would keep the queue for ever.
    pub(in crate::queue) fn postpone_if_overdue(&mut self, expires_ms: u64, now: Timestamp) {
        let overdue_ms = now.since(self.time().plus(expires_ms));
        if overdue_ms >= OVERDUE_MS && self.0 & FLAGS == 0 {
            let grace_ms = overdue_ms.min(expires_ms).min(GRACE_MS_MAX);
            self.0 = self.time().plus(overdue_ms + grace_ms).0 | POSTPONED;
        }
    }
}
