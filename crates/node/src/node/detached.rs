//! Seals groups for a store that writes shared bodies from their own buffers.

use std::task::Waker;

use leveret_store::{Slot, StoreError};

use super::Node;
use crate::commit::SealedGroup;

impl Node {
    /// Like [`Node::seal_spliced`]; the caller also writes [`SealedGroup::take_chunk_tails`].
    #[doc(hidden)]
    pub fn seal_detached(
        &self,
        waker: &Waker,
        slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
    ) -> Result<Option<SealedGroup>, StoreError> {
        self.commit.seal_detached(waker, slot)
    }
}
