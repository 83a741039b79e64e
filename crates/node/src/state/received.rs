//! Decodes the messages that peers send, and counts their large bodies in the memory budget.

use std::sync::Arc;

use bytes::Bytes;
use leveret_engine::queue::storage::ops::QueueOp;
use leveret_engine::{Block, Corrupt};
use leveret_frontend::memory::MemoryBudget;

/// The size from which bodies are slices of the bytes that they came in. A slice keeps the small
/// messages beside it alive, which then matters little.
pub(super) const SHARED_BYTES_MIN: usize = 1 << 20;

/// Returns `bytes` for a decoder to take slices of, if they are large enough for that.
pub(super) fn shareable(bytes: &Arc<[u8]>) -> Option<Bytes> {
    (bytes.len() >= SHARED_BYTES_MIN).then(|| Bytes::from_owner(Arc::clone(bytes)))
}

/// Replaces each shared body of a newly decoded op by the result of `wrap`.
pub(crate) fn wrap_bodies(op: &mut QueueOp, wrap: impl FnMut(Bytes) -> Bytes) {
    if let QueueOp::Publish { block, .. } | QueueOp::Refuse { block, .. } = op {
        Arc::make_mut(block).wrap_bodies(wrap);
    }
}

/// Decodes a packed block from a peer.
pub(crate) fn unpack_received(
    packed: &Arc<[u8]>,
    memory: &Arc<MemoryBudget>,
) -> Result<Block, Corrupt> {
    let mut block = match shareable(packed) {
        Some(shared) => Block::unpack_sharing(&shared)?,
        None => Block::unpack(packed)?,
    };
    block.wrap_bodies(|body| memory.track(body));
    Ok(block)
}
