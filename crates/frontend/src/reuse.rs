//! Bounds the buffers that a connection reuses from one message to the next. No budget counts them,
//! and one message can reach thousands of connections.

/// The capacity that such a buffer may keep, in bytes.
pub const KEPT_BYTES_MAX: usize = 4096;

/// Frees a buffer that a large message or a busy turn has grown. Its contents must be spent.
#[inline]
pub fn release<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() * size_of::<T>() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}
