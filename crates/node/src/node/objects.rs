//! The node's methods for the memory of what its clients create.

use super::Node;

impl Node {
    /// Derives the bounds on what clients create from the memory of the container or machine. They
    /// are unlimited until then.
    #[doc(hidden)]
    pub fn set_client_object_memory(&self, memory_bytes: u64) {
        self.state.objects().set_memory(memory_bytes);
    }

    /// Returns the bytes of what clients have created, and the node's bound on them.
    #[doc(hidden)]
    #[must_use]
    pub fn client_object_bytes(&self) -> (usize, usize) {
        let objects = self.state.objects();
        let limit = objects.limit(&self.state.topology().read());
        (objects.used(), limit)
    }
}
