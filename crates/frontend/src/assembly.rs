//! Collects a large message in one buffer, which then holds its body without another copy.

use bytes::Bytes;

/// The most that a buffer exceeds the bytes received, as a factor. A message of up to this many
/// pieces is allocated once, and announcing a large one allocates nothing.
pub const GROWTH: usize = 16;

/// A body shares a buffer only if the rest of that is at most this fraction of it. The memory
/// budget counts only the body.
const OVERHEAD_DIVISOR: usize = 4;

/// Appends `piece` to a buffer that is expected to reach `expected_len` bytes.
#[inline]
pub fn append(buffer: &mut Vec<u8>, piece: &[u8], expected_len: usize) {
    let received = buffer.len() + piece.len();
    if received > buffer.capacity() && received <= expected_len {
        let capacity = expected_len.min(received.saturating_mul(GROWTH));
        buffer.reserve_exact(capacity - buffer.len());
    }
    buffer.extend_from_slice(piece);
}

/// Returns `body` as a slice of the `assembled` buffer if it is most of that, or else a copy.
/// The buffer must have no spare capacity, which `Bytes` hides and the body would keep.
#[must_use]
pub fn share(body: &[u8], assembled: Option<&Bytes>) -> Bytes {
    let holds_body = |buffer: &&Bytes| {
        let outer = buffer.as_ptr_range();
        let inner = body.as_ptr_range();
        let is_inside = outer.start <= inner.start && inner.end <= outer.end;
        is_inside && buffer.len() - body.len() <= body.len() / OVERHEAD_DIVISOR
    };
    match assembled.filter(holds_body) {
        Some(buffer) => buffer.slice_ref(body),
        None => Bytes::copy_from_slice(body),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_shares_only_a_buffer_that_it_mostly_fills() {
        let (buffer, other) = (Bytes::from(vec![1; 1000]), vec![1; 1000]);
        let is_shared = |body: &[u8]| {
            let shared = share(body, Some(&buffer));
            assert_eq!(shared, body);
            shared.as_ptr() == body.as_ptr()
        };
        assert!(is_shared(&buffer[200..]));
        assert!(!is_shared(&buffer[201..]));
        assert!(!is_shared(&other));
    }

    #[test]
    fn buffer_ends_at_the_expected_length_and_can_exceed_it() {
        let mut buffer = Vec::new();
        (0..50).for_each(|_| append(&mut buffer, &[0; 100], 5000));
        assert_eq!(buffer.capacity(), 5000);
        append(&mut buffer, &[0; 100], 5000);
        assert_eq!(buffer.len(), 5100);
    }
}
