//! Message bodies that identify themselves and can be verified without a stored copy.

use std::fmt;
use std::sync::LazyLock;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// The size of [`NOISE`]: a prime, so that misplaced blocks of a large body do not match.
const NOISE_BYTES: usize = 1_048_573;

/// Incompressible bytes. Each body repeats them from its own offset.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; NOISE_BYTES];
    StdRng::seed_from_u64(0).fill_bytes(&mut noise);
    noise
});

/// The identity of a message.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Id {
    pub(crate) publisher: u64,
    pub(crate) number: u64,
}

impl Id {
    /// The size of the id at the start of a body.
    pub const BYTES: usize = 16;

    /// Returns the id of a publisher's message `number`.
    #[must_use]
    pub fn new(publisher: u64, number: u64) -> Self {
        Self { publisher, number }
    }

    /// Returns the id at the start of `bytes`, whatever follows it.
    #[must_use]
    pub fn at_start_of(bytes: &[u8]) -> Option<Self> {
        let (publisher, rest) = bytes.split_first_chunk()?;
        Some(Self::new(u64::from_be_bytes(*publisher), u64::from_be_bytes(*rest.first_chunk()?)))
    }

    /// Returns the body of this message, of `size` bytes or at least the id.
    pub(crate) fn body(self, size: usize) -> Vec<u8> {
        let mut body = Vec::with_capacity(size);
        body.extend_from_slice(&self.publisher.to_be_bytes());
        body.extend_from_slice(&self.number.to_be_bytes());
        for piece in self.filler(size.saturating_sub(Self::BYTES)) {
            body.extend_from_slice(piece);
        }
        body
    }

    /// Returns the identity of `body`, or `None` if its content is damaged. A truncated body is
    /// not detected here.
    pub(crate) fn of(body: &[u8]) -> Option<Self> {
        let id = Self::at_start_of(body)?;
        let mut rest = &body[Self::BYTES..];
        for piece in id.filler(rest.len()) {
            rest = rest.strip_prefix(piece)?;
        }
        Some(id)
    }

    fn filler(self, mut left: usize) -> impl Iterator<Item = &'static [u8]> {
        let mixed = self.publisher ^ self.number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut start = (mixed % NOISE_BYTES as u64) as usize;
        std::iter::from_fn(move || {
            let piece = &NOISE[start..NOISE_BYTES.min(start + left)];
            (start, left) = (0, left - piece.len());
            (!piece.is_empty()).then_some(piece)
        })
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.publisher, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_is_detected_in_bodies_of_any_size() {
        let id = Id::new(3, 9);
        for size in [64, 5_000, 3 * NOISE_BYTES] {
            let body = id.body(size);
            assert_eq!((body.len(), Id::of(&body)), (size, Some(id)));
            for at in [0, 15, 16, size / 2, size - 1] {
                let mut damaged = body.clone();
                damaged[at] ^= 1;
                assert_eq!(Id::of(&damaged), None, "byte {at} of {size}");
            }
        }
    }
}
