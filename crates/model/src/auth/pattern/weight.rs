//! The cost of patterns in memory and in matching time.

use std::ops::{AddAssign, SubAssign};

/// The cost of one or more patterns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    /// The estimated memory.
    pub(crate) bytes: u64,
    /// The most automaton states that a search visits per character, or [`Self::BACKTRACKS`].
    pub(crate) states: u64,
}

impl Weight {
    /// The `states` of a pattern whose search is not known to take linear time.
    pub(crate) const BACKTRACKS: u64 = 1 << 32;
}

impl AddAssign for Weight {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.states += other.states;
    }
}

impl SubAssign for Weight {
    fn sub_assign(&mut self, other: Self) {
        self.bytes -= other.bytes;
        self.states -= other.states;
    }
}
