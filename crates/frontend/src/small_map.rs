//! An ordered map that allocates nothing for its first entry.
//!
//! Most connections have one consumer and one queue, and a `BTreeMap` has room for eleven entries
//! from the first one on. This is on the hot path: the first entry is found with one comparison.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// Invariant: `first` has the least key, and is empty only if the map is.
#[derive(Debug)]
pub(crate) struct SmallMap<K, V> {
    first: Option<(K, V)>,
    rest: BTreeMap<K, V>,
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self { first: None, rest: BTreeMap::new() }
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    #[inline]
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (least, value) = self.first.as_ref()?;
        if least.borrow() == key { Some(value) } else { self.rest.get(key) }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (least, value) = self.first.as_mut()?;
        if least == key { Some(value) } else { self.rest.get_mut(key) }
    }

    /// Adds an entry with a new key, and returns its value.
    pub(crate) fn insert(&mut self, key: K, value: V) -> &mut V {
        assert!(self.get(&key).is_none(), "a key is used twice");
        self.rest.extend(self.first.take_if(|(least, _)| key < *least));
        match &mut self.first {
            Some(_) => self.rest.entry(key).or_insert(value),
            empty => &mut empty.insert((key, value)).1,
        }
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Some((_, value)) = self.first.take_if(|(least, _)| K::borrow(least) == key) else {
            return self.rest.remove(key);
        };
        self.first = self.rest.pop_first();
        Some(value)
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&K) -> bool) {
        self.rest.retain(|key, _| is_kept(key));
        self.first = self.first.take().filter(|(key, _)| is_kept(key));
        if self.first.is_none() {
            self.first = self.rest.pop_first();
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.first.iter().map(|(key, value)| (key, value)).chain(&self.rest)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.first.iter_mut().map(|(key, value)| (&*key, value)).chain(&mut self.rest)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec((0..8_u8, 0..6_u8), 0..60)) {
            let (mut small, mut tree) = (SmallMap::default(), BTreeMap::new());
            for (step, key) in steps {
                if step == 0 {
                    small.retain(|known| *known > key);
                    tree.retain(|known, _| *known > key);
                } else if tree.contains_key(&key) {
                    prop_assert_eq!(small.get_mut(&key), tree.get_mut(&key));
                    prop_assert_eq!(small.remove(&key), tree.remove(&key));
                } else {
                    prop_assert_eq!(small.insert(key, step), tree.entry(key).or_insert(step));
                }
                prop_assert!(small.iter().eq(&tree) && small.len() == tree.len());
                prop_assert_eq!(small.get(&key), tree.get(&key));
            }
        }
    }
}
