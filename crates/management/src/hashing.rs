//! Hashes new passwords. Slow algorithms run on blocking threads with limited concurrency, so they
//! delay neither clients nor other requests.

use crate::work::finished;
use leveret_engine::auth::{HashAlgorithm, PasswordHash, SALT_BYTES};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Maximum number of concurrent slow hashes. Each takes about 100 ms of CPU time.
const AT_ONCE: usize = 2;

/// Hashes new passwords with the configured algorithm.
#[derive(Clone)]
pub struct Hashing {
    algorithm: HashAlgorithm,
    salt: fn() -> [u8; SALT_BYTES],
    turns: Arc<Semaphore>,
}

impl Hashing {
    /// Creates a hasher that uses `algorithm` and calls `salt` for a random salt per password.
    #[must_use]
    pub fn new(algorithm: HashAlgorithm, salt: fn() -> [u8; SALT_BYTES]) -> Self {
        Self { algorithm, salt, turns: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// Hashes a password. With a slow algorithm, first waits for a permit.
    pub(crate) async fn hash(&self, password: &str) -> PasswordHash {
        let (algorithm, salt, password) = (self.algorithm, (self.salt)(), password.to_owned());
        let make = move || PasswordHash::new(algorithm, password.as_bytes(), salt);
        if !algorithm.is_slow() {
            return make();
        }
        let turn = Arc::clone(&self.turns).acquire_owned().await;
        // The closure holds the permit, so it lasts until the hash is done even if the request is
        // cancelled.
        let work = spawn_blocking(move || {
            let _turn = turn;
            make()
        });
        finished(work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_hash_waits_for_its_turn_and_a_quick_one_does_not() {
        let slow = Hashing::new(HashAlgorithm::Pbkdf2Sha256, || [1; SALT_BYTES]);
        let quick = Hashing { algorithm: HashAlgorithm::Sha256, ..slow.clone() };
        let turns = Arc::clone(&slow.turns).acquire_many_owned(AT_ONCE as u32).await.unwrap();
        let waiting = tokio::spawn(async move { slow.hash("other").await.verify(b"other") });
        assert!(quick.hash("secret").await.verify(b"secret"));
        // Let time pass: a hasher with its own permits computes two hashes.
        let others = Hashing::new(HashAlgorithm::Pbkdf2Sha256, || [1; SALT_BYTES]);
        for _ in 0..2 {
            assert!(others.hash("third").await.verify(b"third"));
        }
        assert!(!waiting.is_finished());
        drop(turns);
        assert!(waiting.await.unwrap());
    }
}
