//! Stable sorts that are compiled once.
//!
//! The standard library compiles thousands of instructions for each pair of an item type and a
//! comparison. These functions sort indices instead, and then put each item in its place.

use std::cmp::Ordering;

/// Like [`slice::sort_by`].
pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let sources = sorted_indices(items.len(), &|a, b| compare(&items[a], &items[b]));
    permute(sources, &mut |a, b| items.swap(a, b));
}

/// Like [`slice::sort_by_key`].
pub(crate) fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |a, b| key(a).cmp(&key(b)));
}

fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indices = Vec::from_iter(0..len);
    indices.sort_by(|a, b| compare(*a, *b));
    indices
}

/// Moves the item at `sources[i]` to `i`, by following each cycle of the permutation.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        let mut place = start;
        loop {
            // A place that is its own source has its final item.
            let source = std::mem::replace(&mut sources[place], place);
            if source == start {
                break;
            }
            swap(place, source);
            place = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_gets_the_order_of_a_stable_sort() {
        for len in 0..=5 {
            for digits in 0..5_u32.pow(len) {
                let mut items = Vec::from_iter((0..len).map(|at| (digits / 5_u32.pow(at) % 5, at)));
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);
                by_key(&mut items, |(key, _)| *key);
                assert_eq!(items, expected);
            }
        }
    }
}
