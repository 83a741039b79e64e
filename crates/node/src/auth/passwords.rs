//! Checks passwords. One with a slow hash is checked with no lock held, and remembered in memory by a quick hash, since
//! clients that come back and every request of the HTTP API show it again.

use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use leveret_engine::User;
use leveret_engine::auth::PasswordHash;
use parking_lot::Mutex;

/// Users whose passwords are remembered, at most; some two hundred bytes each. With more, all are checked anew.
const CACHED_MAX: usize = 10_000;

/// Does work that takes long, so that nothing else has to wait for it.
pub type BlockingRunner = fn(&mut dyn FnMut());

/// The last right password of each user with a slow hash, and how such a hash is made.
#[derive(Default)]
pub(crate) struct Passwords(Mutex<HashMap<Arc<str>, Verified>>, OnceLock<BlockingRunner>);

struct Verified {
    /// What it was checked with: another password has another.
    slow: PasswordHash,
    quick: PasswordHash,
}

impl Passwords {
    /// Sets the function that runs slow hashes. Only the first call has an effect.
    pub(super) fn set_blocking_runner(&self, runner: BlockingRunner) {
        let _ = self.1.set(runner);
    }

    pub(super) fn is_cached(&self, user: &User, password: &[u8]) -> bool {
        let remembered = self.0.lock();
        let right = remembered.get(&user.name);
        right.is_some_and(|r| user.password.as_ref() == Some(&r.slow) && r.quick.verify(password))
    }

    /// Checks a password with a slow hash.
    pub(super) fn verify(&self, hash: &PasswordHash, password: &[u8]) -> bool {
        let mut fits = false;
        let mut check = || fits = hash.verify(password);
        match self.1.get() {
            Some(aside) => aside(&mut check),
            None => check(),
        }
        fits
    }

    pub(super) fn remember(&self, user: &User, slow: &PasswordHash, quick: PasswordHash) {
        let mut remembered = self.0.lock();
        if remembered.len() >= CACHED_MAX {
            remembered.clear();
        }
        remembered.insert(Arc::clone(&user.name), Verified { slow: slow.clone(), quick });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use leveret_engine::auth::HashAlgorithm;

    use super::*;

    #[test]
    fn a_slow_hash_is_made_aside() {
        static ASIDE: AtomicBool = AtomicBool::new(false);
        fn aside(work: &mut dyn FnMut()) {
            work();
            ASIDE.store(true, Ordering::Relaxed);
        }
        let passwords = Passwords::default();
        assert!(passwords.1.set(aside).is_ok());
        let hash = PasswordHash::new(HashAlgorithm::Sha256, b"old", [1; 4]);
        assert!(passwords.verify(&hash, b"old") && !passwords.verify(&hash, b"new"));
        assert!(ASIDE.load(Ordering::Relaxed));
    }

    #[test]
    fn a_password_is_remembered_until_the_user_has_another() {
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
