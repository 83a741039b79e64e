//! The source of randomness for the crates that have none of their own.

/// Returns cryptographically secure random bytes, for salts, ids and the seed of generated names.
#[expect(clippy::disallowed_methods, reason = "the server is the source of randomness")]
pub(crate) fn random<const N: usize>() -> [u8; N] {
    rand::random()
}
