//! Verifies passwords that have a slow hash, without holding a lock. A verified password is cached
//! in memory under a fast hash, because reconnecting clients and every HTTP API request present it
//! again.

use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use leveret_engine::User;
use leveret_engine::auth::PasswordHash;
use parking_lot::Mutex;

/// The maximum number of cached passwords, about 200 bytes each. A full cache is cleared.
const CACHED_MAX: usize = 10_000;

/// Runs blocking work in a way that does not stall other tasks.
pub type BlockingRunner = fn(&mut dyn FnMut());

/// The last verified password of each user with a slow hash, and the runner for slow hashes.
#[derive(Default)]
pub(crate) struct Passwords(Mutex<HashMap<Arc<str>, Verified>>, OnceLock<BlockingRunner>);

struct Verified {
    /// The stored hash that the password was verified against. A password change replaces that
    /// hash, which invalidates this entry.
    slow: PasswordHash,
    fast: PasswordHash,
}

impl Passwords {
    /// Sets the function that runs slow hashes. Only the first call has an effect.
    pub(super) fn set_blocking_runner(&self, runner: BlockingRunner) {
        let _ = self.1.set(runner);
    }

    pub(super) fn is_cached(&self, user: &User, password: &[u8]) -> bool {
        let cache = self.0.lock();
        let verified = cache.get(&user.name);
        verified.is_some_and(|r| user.password.as_ref() == Some(&r.slow) && r.fast.verify(password))
    }

    /// Checks a password with a slow hash.
    pub(super) fn verify(&self, hash: &PasswordHash, password: &[u8]) -> bool {
        let mut is_valid = false;
        let mut check = || is_valid = hash.verify(password);
        match self.1.get() {
            Some(runner) => runner(&mut check),
            None => check(),
        }
        is_valid
    }

    pub(super) fn remember(&self, user: &User, slow: &PasswordHash, fast: PasswordHash) {
        let mut cache = self.0.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.insert(Arc::clone(&user.name), Verified { slow: slow.clone(), fast });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use leveret_engine::auth::HashAlgorithm;

    use super::*;

    #[test]
    fn slow_hash_runs_on_the_blocking_runner() {
        static RUNNER_CALLED: AtomicBool = AtomicBool::new(false);
        fn runner(work: &mut dyn FnMut()) {
            work();
            RUNNER_CALLED.store(true, Ordering::Relaxed);
        }
        let passwords = Passwords::default();
        assert!(passwords.1.set(runner).is_ok());
        let hash = PasswordHash::new(HashAlgorithm::Sha256, b"old", [1; 4]);
        assert!(passwords.verify(&hash, b"old") && !passwords.verify(&hash, b"new"));
        assert!(RUNNER_CALLED.load(Ordering::Relaxed));
    }

    #[test]
    fn password_is_cached_until_it_changes() {
        let hash =
            |password: &[u8], salt| PasswordHash::new(HashAlgorithm::Sha256, password, [salt; 4]);
        let (old, new) = (hash(b"old", 1), hash(b"new", 1));
        let mut user =
            User { name: "anna".into(), password: Some(old.clone()), ..User::operator() };
        let passwords = Passwords::default();
        assert!(!passwords.is_cached(&user, b"old"));
        passwords.remember(&user, &old, hash(b"old", 2));
        assert!(passwords.is_cached(&user, b"old") && !passwords.is_cached(&user, b"new"));
        user.password = Some(new);
        assert!(!passwords.is_cached(&user, b"old"));
    }
}
