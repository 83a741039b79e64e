//! A map from borrowed keys that allocates only when it is large, and stays fast when it is.

use std::collections::BTreeMap;

use smallvec::SmallVec;

/// The number of keys that are searched linearly, without an allocation.
const INLINE: usize = 16;

#[derive(Default)]
pub(super) struct Keys<'a, V = ()> {
    first: SmallVec<[(&'a [u8], V); INLINE]>,
    further: BTreeMap<&'a [u8], V>,
}

impl<'a, V: Copy> Keys<'a, V> {
    pub(super) fn get(&self, key: &[u8]) -> Option<V> {
        let found = self.first.iter().find(|(known, _)| *known == key).map(|(_, value)| value);
        found.or_else(|| self.further.get(key)).copied()
    }

    /// Adds a key unless it is present, and returns whether it is new.
    pub(super) fn insert(&mut self, key: &'a [u8], value: V) -> bool {
        if self.get(key).is_some() {
            return false;
        }
        if self.first.len() < INLINE {
            self.first.push((key, value));
        } else {
            self.further.insert(key, value);
        }
        true
    }
}

impl<'a> Keys<'a> {
    /// Adds a key, and returns whether it is new.
    pub(super) fn add(&mut self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> bool {
        self.insert(key.as_ref(), ())
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.get(key).is_some()
    }
}
