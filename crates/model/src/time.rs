//! Timestamps. The core takes time as an argument and never reads a clock.

use serde::{Deserialize, Serialize};

/// Milliseconds since the Unix epoch. Within one process, timestamps never go backwards.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns the time `ms` milliseconds later, saturating at the maximum.
    #[must_use]
    #[inline]
    pub fn plus(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds since `earlier`, or 0 if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the earlier of two optional deadlines. It is cheaper than an iterator's `min`.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn earliest(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        match (a, b) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (only, None) | (None, only) => only,
        }
    }

    /// Returns whole seconds since the Unix epoch, the unit of AMQP timestamps.
    #[must_use]
    #[inline]
    pub fn seconds(self) -> u64 {
        self.0 / 1000
    }
}
