//! Tells the peer transport when to read more slowly.

use super::Node;

impl Node {
    /// Returns whether the memory budget is exhausted, and writing or paging falls behind. Only the
    /// disk has to work for that to end.
    #[doc(hidden)]
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.state.memory().is_exhausted() && self.state.journal().is_congested()
    }
}
