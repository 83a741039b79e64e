//! The hash behind the placement of links and the names of their resources.

/// Returns the 64-bit FNV-1a hash. Nodes of different releases must agree on it, and upstreams
/// store it, so it must not change.
pub(crate) fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.fold(0xcbf2_9ce4_8422_2325, step)
}
