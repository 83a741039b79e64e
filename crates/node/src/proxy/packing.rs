//! Packs messages for a peer without an intermediate copy of their large bodies.

use std::ops::Range;
use std::sync::Arc;

use leveret_engine::{Block, Body};

/// The body bytes from which a block is packed in place.
const IN_PLACE_BYTES_MIN: u64 = 1 << 20;

/// Returns the bytes of [`Block::pack`], in the buffer that a frame needs.
pub(super) fn pack(block: &Block, records: Range<u32>) -> Arc<[u8]> {
    if block.body_bytes(records.clone()) < IN_PLACE_BYTES_MIN {
        return block.pack(records).into();
    }
    let mut head = Vec::new();
    block.write_records(records.clone(), std::slice::from_ref(&records), &mut head);
    let mut parts = vec![&head[..]];
    for at in records {
        if let Body::Shared(body) = block.record(at).body() {
            parts.push(body);
        }
    }
    let len = parts.iter().map(|part| part.len()).sum();
    let mut packed: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
    let buffer = Arc::make_mut(&mut packed);
    let mut start = 0;
    for part in parts {
        buffer[start..start + part.len()].copy_from_slice(part);
        start += part.len();
    }
    packed
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use leveret_engine::NewRecord;

    use super::*;

    #[test]
    fn every_range_has_the_bytes_of_a_packed_block() {
        let large = [1, 2].map(|byte| Bytes::from(vec![byte; IN_PLACE_BYTES_MIN as usize]));
        let mut block = Block::new();
        for body in [Body::Shared(&large[0]), Body::Inline(b"small"), Body::Shared(&large[1])] {
            block.push(&NewRecord {
                address: b"\x00\x01q",
                properties: &[0, 0],
                persistent: true,
                priority: 0,
                expires_at: None,
                body,
            });
        }
        for records in [0..1, 0..2, 0..3, 1..2, 1..3, 2..3] {
            assert!(*pack(&block, records.clone()) == block.pack(records.clone()), "{records:?}");
        }
    }
}
