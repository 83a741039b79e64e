//! Throttles letters, which are dead letters and due messages, during a disk alarm.
//!
//! A letter is written to its targets before its old copy is freed, so moving a backlog would fill
//! the disk. A throttled queue sends letters only within the grants that the node gives it.
//!
//! Expired and excess messages stay ready until a grant covers them, so that they can be purged.
//! While the node denies a grant they are delivered too, because nothing else would free their
//! space.

use crate::limits::LETTER_GRANT_MESSAGES;
use crate::queue::stats::Amount;

/// Whether a queue may send letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum LetterFlow {
    /// There is no disk alarm.
    Free,
    /// Letters need a grant, and none has lacked one.
    Throttled,
    /// A letter waits for a grant.
    Waiting,
    /// A letter waits for a grant, and none is in sight.
    Denied,
}

impl LetterFlow {
    /// Notes that a letter lacks a grant.
    pub(in crate::queue) fn block(&mut self) {
        if *self == Self::Throttled {
            *self = Self::Waiting;
        }
    }

    pub(in crate::queue) fn is_throttled(self) -> bool {
        self != Self::Free
    }

    /// Whether a letter waits for a grant.
    pub(in crate::queue) fn wants_grant(self) -> bool {
        matches!(self, Self::Waiting | Self::Denied)
    }

    /// Starts or ends the throttling.
    pub(in crate::queue) fn set_throttled(&mut self, is_throttled: bool) {
        if is_throttled != self.is_throttled() {
            *self = if is_throttled { Self::Throttled } else { Self::Free };
        }
    }
}

/// Returns the grant for letters of up to `bytes` in all.
pub(in crate::queue) fn grant_of(bytes: u64) -> Amount {
    Amount { n: if bytes == 0 { 0 } else { LETTER_GRANT_MESSAGES }, bytes }
}
