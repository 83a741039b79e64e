//! Message bodies that identify themselves and can be verified without a stored copy.

use std::sync::LazyLock;

use rand::rngs::StdRng;
use rand::{RngCore as _, SeedableRng as _};

/// The size of the ledger id and the message number at the start of a body.
const HEADER_BYTES: usize = 16;

/// The size of [`NOISE`]: a prime, so that misplaced blocks of a large body do not match.
const NOISE_BYTES: usize = 1_048_573;

/// Incompressible bytes. Each body repeats them from its own offset.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut noise = vec![0; NOISE_BYTES];
    StdRng::seed_from_u64(0).fill_bytes(&mut noise);
    noise
});

/// The identity of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Id {
    pub(super) ledger: u64,
    pub(super) number: u64,
}

impl Id {
    /// Returns the body of this message, of `size` bytes or at least the header.
    pub(super) fn body(self, size: usize) -> Vec<u8> {
        let mut body = Vec::with_capacity(size);
        body.extend_from_slice(&self.ledger.to_be_bytes());
        body.extend_from_slice(&self.number.to_be_bytes());
        for piece in self.filler(size.saturating_sub(HEADER_BYTES)) {
            body.extend_from_slice(piece);
        }
        body
    }

    /// Returns the identity of `body`, or `None` if its content is damaged. A truncated body is
    /// not detected here.
    pub(super) fn of(body: &[u8]) -> Option<Self> {
        let (ledger, rest) = body.split_first_chunk()?;
        let (number, mut rest) = rest.split_first_chunk()?;
        let id = Self { ledger: u64::from_be_bytes(*ledger), number: u64::from_be_bytes(*number) };
        for piece in id.filler(rest.len()) {
            rest = rest.strip_prefix(piece)?;
        }
        Some(id)
    }

    fn filler(self, mut left: usize) -> impl Iterator<Item = &'static [u8]> {
        let mixed = self.ledger ^ self.number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let mut start = (mixed % NOISE_BYTES as u64) as usize;
        std::iter::from_fn(move || {
            let piece = &NOISE[start..NOISE_BYTES.min(start + left)];
            (start, left) = (0, left - piece.len());
            (!piece.is_empty()).then_some(piece)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_is_detected_in_bodies_of_any_size() {
        let id = Id { ledger: 3, number: 9 };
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
