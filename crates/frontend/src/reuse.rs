//! Bounds the buffers that a connection reuses from one message to the next. No budget counts them,
//! and one message can reach thousands of connections.

use std::collections::VecDeque;

/// The capacity that such a buffer may keep, in bytes.
pub const KEPT_BYTES_MAX: usize = 4096;

/// Frees a buffer that a large message or a busy turn has grown. Its contents must be spent.
#[inline]
pub fn release<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() * size_of::<T>() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}

/// Frees a list that a burst has grown, once it is empty.
#[inline]
pub fn release_if_empty<T>(list: &mut VecDeque<T>) {
    if list.capacity() * size_of::<T>() > KEPT_BYTES_MAX && list.is_empty() {
        *list = VecDeque::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_list_is_freed_and_only_once_it_is_empty() {
        for (n, is_freed) in [(KEPT_BYTES_MAX / 8, false), (KEPT_BYTES_MAX / 8 + 1, true)] {
            let mut list = VecDeque::from(vec![0_u64; n]);
            release_if_empty(&mut list);
            assert_eq!(list.len(), n);
            list.clear();
            release_if_empty(&mut list);
            assert_eq!(list.capacity() == 0, is_freed);
        }
    }
}
