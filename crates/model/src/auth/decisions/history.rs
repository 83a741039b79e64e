//! The checks that a backend has granted to one login, for use during an outage.

use super::AccessCheck;
use foldhash::HashSet;
use sha2::{Digest as _, Sha256};
use std::mem::take;

/// The maximum number of remembered grants. The older half is dropped when it is reached.
const GRANTS_MAX: usize = 14_000;

/// The start of a check's SHA-256, so that an entry's size does not depend on its names.
type Fingerprint = [u8; 16];

/// A set of checks, in two generations.
#[derive(Default)]
pub(super) struct GrantHistory {
    new: HashSet<Fingerprint>,
    old: HashSet<Fingerprint>,
}

impl GrantHistory {
    pub(super) fn contains(&self, check: &AccessCheck) -> bool {
        let key = fingerprint(check);
        self.new.contains(&key) || self.old.contains(&key)
    }

    pub(super) fn insert(&mut self, check: &AccessCheck) {
        if self.new.insert(fingerprint(check)) && self.new.len() >= GRANTS_MAX / 2 {
            self.old = take(&mut self.new);
        }
    }

    pub(super) fn remove(&mut self, check: &AccessCheck) {
        let key = fingerprint(check);
        self.new.remove(&key);
        self.old.remove(&key);
    }
}

/// Hashes a check in `Debug` form, whose quoting keeps the fields apart.
fn fingerprint(check: &AccessCheck) -> Fingerprint {
    let digest = Sha256::digest(format!("{check:?}"));
    std::array::from_fn(|at| digest[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_history_drops_the_older_half() {
        let check = |n: usize| AccessCheck::Vhost(n.to_string().into());
        let mut history = GrantHistory::default();
        (0..GRANTS_MAX).for_each(|n| history.insert(&check(n)));
        assert!(!history.contains(&check(GRANTS_MAX / 2 - 1)));
        assert!(history.contains(&check(GRANTS_MAX / 2)));
        history.remove(&check(GRANTS_MAX / 2));
        assert!(!history.contains(&check(GRANTS_MAX / 2)));
    }
}
