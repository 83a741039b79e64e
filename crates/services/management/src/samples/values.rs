//! [`Values`]: the counters of one retained sample.

use leveret_model::wire::{Reader, put_varint};

/// Counters as varints, because most are 0 or small, and a node retains very many samples.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Values(Box<[u8]>);

impl Values {
    pub(super) fn new(values: &[u64]) -> Self {
        let mut bytes = Vec::with_capacity(values.len());
        for value in values {
            put_varint(&mut bytes, *value);
        }
        Self(bytes.into())
    }

    /// Returns the counter at `index`, or 0 if the sample has fewer.
    pub(super) fn get(&self, index: usize) -> u64 {
        let mut reader = Reader::new(&self.0);
        std::iter::from_fn(|| reader.varint().ok()).nth(index).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_counters_take_a_byte_and_all_keep_their_value() {
        let values = Values::new(&[0, u64::MAX, 127, 128]);
        assert_eq!([0, 1, 2, 3, 4].map(|at| values.get(at)), [0, u64::MAX, 127, 128, 0]);
        assert_eq!(values.0.len(), 1 + 10 + 1 + 2);
    }
}
