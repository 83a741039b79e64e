//! Bounds the buffers that a connection reuses from one message to the next. No budget counts them,
//! and one message can reach thousands of connections.

/// The capacity that such a buffer may keep, in bytes.
pub const KEPT_BYTES_MAX: usize = 4096;

/// Frees a buffer that a large message has grown.
#[inline]
pub fn release(buffer: &mut Vec<u8>) {
    if buffer.capacity() > KEPT_BYTES_MAX {
        *buffer = Vec::new();
    }
}
