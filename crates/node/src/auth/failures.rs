//! Counts failed logins by address and user, in a table of fixed size.
//!
//! A full bucket replaces its lowest count, and the new entry inherits that count (the Space-Saving
//! algorithm). A count is therefore never too low, so a flood of other names cannot reset it. Only
//! a pair that has failed has an entry, so such a flood cannot block a client that never fails.

use std::hash::BuildHasher as _;

use foldhash::quality::RandomState;
use leveret_engine::Timestamp;

/// The window in which failed logins are counted, in milliseconds.
const WINDOW_MS: u64 = 60_000;

/// The size of the table: 65,536 entries in about 1 MiB, allocated at the first failure.
const BUCKETS: usize = 8192;
const WAYS: usize = 8;

/// The hash of an address and a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FailureKey(u64);

/// The recent failed logins.
#[derive(Default)]
pub(super) struct Failures {
    /// Randomly seeded, so that clients cannot aim at a bucket.
    hasher: RandomState,
    buckets: Vec<Bucket>,
}

#[derive(Clone, Copy, Default)]
struct Bucket {
    /// The start of the window of all entries.
    since: Timestamp,
    entries: [(FailureKey, u32); WAYS],
}

impl Failures {
    /// Returns the key of a pair. Case and white space are ignored, as by LDAP servers, so that
    /// other spellings of a name get no further guesses.
    pub(super) fn key(&self, address: &str, user: &str) -> FailureKey {
        let letters = user.chars().filter(|letter| !letter.is_whitespace());
        let user: String = letters.flat_map(char::to_lowercase).collect();
        FailureKey(self.hasher.hash_one((address, user)))
    }

    /// Returns the failures of a key in the current window.
    pub(super) fn count(&self, key: FailureKey, now: Timestamp) -> u32 {
        let bucket = self.buckets.get(key.0 as usize % BUCKETS);
        let current = bucket.filter(|bucket| now.since(bucket.since) < WINDOW_MS);
        let entry = current.and_then(|bucket| bucket.entries.iter().find(|(it, _)| *it == key));
        entry.map_or(0, |(_, n)| *n)
    }

    /// Counts a failure, and returns the new count.
    pub(super) fn add(&mut self, key: FailureKey, now: Timestamp) -> u32 {
        self.buckets.resize(BUCKETS, Bucket::default());
        let bucket = &mut self.buckets[key.0 as usize % BUCKETS];
        if now.since(bucket.since) >= WINDOW_MS {
            *bucket = Bucket { since: now, ..Bucket::default() };
        }
        let way = (0..WAYS).min_by_key(|way| {
            let (other, n) = bucket.entries[*way];
            (other != key, n)
        });
        let entry = &mut bucket.entries[way.unwrap_or(0)];
        *entry = (key, entry.1.saturating_add(1));
        entry.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp(1_000_000 + ms)
    }

    #[test]
    fn failures_are_counted_by_address_and_user_until_the_window_ends() {
        let mut failures = Failures::default();
        let key = failures.key("a", "anna");
        assert_eq!([0, 1, 2].map(|ms| failures.add(key, at(ms))), [1, 2, 3]);
        assert_eq!(failures.count(failures.key("a", " Anna"), at(59_999)), 3);
        assert_eq!(failures.count(failures.key("a", "bert"), at(3)), 0);
        assert_eq!(failures.count(failures.key("b", "anna"), at(3)), 0);
        assert_eq!(failures.count(key, at(60_000)), 0);
        assert_eq!(failures.add(key, at(60_001)), 1);
    }

    #[test]
    fn flood_of_other_keys_neither_lowers_a_count_nor_blocks_others() {
        let mut failures = Failures::default();
        let mut others = (1..).map(|n| FailureKey(n * BUCKETS as u64 + 7));
        for guesses in 1..50 {
            assert!(failures.add(FailureKey(7), at(0)) >= guesses);
            for other in others.by_ref().take(3 * WAYS) {
                failures.add(other, at(0));
            }
        }
        assert_eq!(failures.count(others.next().unwrap(), at(0)), 0);
        assert_eq!(failures.buckets.len(), BUCKETS);
    }
}
