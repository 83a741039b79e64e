//! Tells the peer transport when to read more slowly.

use leveret_frontend::memory::MemoryUse;

use super::Node;

impl Node {
    /// Returns whether the memory budget is exhausted, and writing, paging or checkpoints fall
    /// behind, or peers have taken it beyond its overdraft.
    #[doc(hidden)]
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let memory = self.state.memory();
        let limits = memory.limits();
        memory.is_exhausted()
            && (self.state.journal().is_congested()
                || memory.used_for(MemoryUse::Messages) > limits.total + limits.overdraft
                || self.commit.checkpoints().is_behind())
    }
}
