//! Hashes new passwords. Slow algorithms run on blocking threads with limited concurrency, so they
//! delay neither clients nor other requests.

use crate::task::run_blocking;
use leveret_model::auth::{HashAlgorithm, PasswordHash, SALT_BYTES};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum number of concurrent slow hashes. Each takes about 100 ms of CPU time.
const CONCURRENT_MAX: usize = 2;

/// Hashes new passwords with the configured algorithm.
#[derive(Clone)]
pub struct PasswordHasher {
    algorithm: HashAlgorithm,
    salt: fn() -> [u8; SALT_BYTES],
    permits: Arc<Semaphore>,
}

impl PasswordHasher {
    /// Creates a hasher that uses `algorithm` and calls `salt` for a random salt per password.
    #[must_use]
    pub fn new(algorithm: HashAlgorithm, salt: fn() -> [u8; SALT_BYTES]) -> Self {
        Self { algorithm, salt, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) }
    }

    /// Hashes a password on the current thread, whose owner limits the concurrency.
    pub(crate) fn hash_blocking(&self, password: &str) -> PasswordHash {
        PasswordHash::new(self.algorithm, password.as_bytes(), (self.salt)())
    }

    /// Hashes a password. With a slow algorithm, first waits for a permit.
    pub(crate) async fn hash(&self, password: &str) -> PasswordHash {
        let algorithm = self.algorithm;
        let salt = (self.salt)();
        let password = password.to_owned();
        let make = move || PasswordHash::new(algorithm, password.as_bytes(), salt);
        if !algorithm.is_slow() {
            return make();
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        // The closure holds the permit, so it lasts until the hash is done even if the request is
        // cancelled.
        run_blocking(move || {
            let _permit = permit;
            make()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_slow_hashes_wait_for_a_permit() {
        let slow = PasswordHasher::new(HashAlgorithm::Pbkdf2Sha256, || [1; SALT_BYTES]);
        let quick = PasswordHasher { algorithm: HashAlgorithm::Sha256, ..slow.clone() };
        let permits =
            Arc::clone(&slow.permits).acquire_many_owned(CONCURRENT_MAX as u32).await.unwrap();
        let waiting = tokio::spawn(async move { slow.hash("other").await.verify(b"other") });
        assert!(quick.hash("secret").await.verify(b"secret"));
        // Let time pass: a hasher with its own permits computes two hashes.
        let separate = PasswordHasher::new(HashAlgorithm::Pbkdf2Sha256, || [1; SALT_BYTES]);
        for _ in 0..2 {
            assert!(separate.hash("third").await.verify(b"third"));
        }
        assert!(!waiting.is_finished());
        drop(permits);
        assert!(waiting.await.unwrap());
    }
}
