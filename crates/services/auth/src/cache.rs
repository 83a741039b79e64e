//! The cache backend: reuses the responses of a remote backend for a fixed time.
// rabbitmq: rabbit_auth_backend_cache

use super::remote::{Account, RemoteBackend};
use crate::Clock;
use leveret_config::AuthCache;
use leveret_model::Timestamp;
use leveret_model::auth::{AccessCheck, Authorizer, LoginClient, Subject, Unavailable};
use leveret_model::view::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum number of cached logins, and of cached checks. The older half is dropped when it is
/// reached.
const ENTRIES_MAX: usize = 100_000;

/// A hash of a request, so that an entry's size is fixed and its key holds no password.
type Key = [u8; 32];

/// A remote backend behind a cache.
pub(super) struct Cache {
    backend: Arc<dyn RemoteBackend>,
    logins: Table<Option<Account>>,
    checks: Arc<Table<bool>>,
}

struct CachedAuthorizer {
    authorizer: Arc<dyn Authorizer>,
    checks: Arc<Table<bool>>,
    client_id: Option<Arc<str>>,
}

/// Cached responses of one kind.
struct Table<T> {
    ttl_ms: u64,
    caches_refusals: bool,
    clock: Arc<dyn Clock>,
    generations: Mutex<Generations<T>>,
}

/// Entries with their expiry time. Dropping the old generation as a whole needs no scan.
struct Generations<T> {
    new: HashMap<Key, (Timestamp, T)>,
    old: HashMap<Key, (Timestamp, T)>,
    /// The time by which all entries of `old` have expired.
    old_until: Timestamp,
}

impl Cache {
    pub(super) fn new(
        backend: &Arc<dyn RemoteBackend>,
        config: &AuthCache,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let logins = Table::new(config, clock);
        let checks = Arc::new(Table::new(config, clock));
        Self { backend: Arc::clone(backend), logins, checks }
    }
}

impl RemoteBackend for Cache {
    fn log_in<'a>(
        &'a self,
        name: &'a str,
        password: Option<&'a [u8]>,
        client: Option<&'a LoginClient>,
    ) -> BoxFuture<'a, Result<Option<Account>, Unavailable>> {
        Box::pin(async move {
            let key = key(&format!("{name:?} {password:?} {client:?}"));
            if let Some(account) = self.logins.get(&key) {
                return Ok(account);
            }
            let account = self.backend.log_in(name, password, client).await?.map(|account| {
                let authorizer = account.authorizer;
                let client_id = client.map(|it| Arc::clone(&it.id));
                let authorizer = Arc::new(CachedAuthorizer {
                    authorizer,
                    checks: Arc::clone(&self.checks),
                    client_id,
                });
                Account { tags: account.tags, authorizer }
            });
            if account.is_some() || self.logins.caches_refusals {
                self.logins.insert(key, account.clone());
            }
            Ok(account)
        })
    }

    fn authorizes_tags(&self) -> bool {
        self.backend.authorizes_tags()
    }
}

impl Authorizer for CachedAuthorizer {
    fn allows<'a>(
        &'a self,
        subject: &'a Subject,
        check: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(async move {
            // A backend sees the address only in a vhost check.
            let ip = matches!(check, AccessCheck::Vhost(_)).then_some(&subject.ip);
            let asker = (&subject.name, &subject.tags, ip, &self.client_id);
            let key = key(&format!("{asker:?} {check:?}"));
            if let Some(allowed) = self.checks.get(&key) {
                return Ok(allowed);
            }
            let allowed = self.authorizer.allows(subject, check).await?;
            if allowed || self.checks.caches_refusals {
                self.checks.insert(key, allowed);
            }
            Ok(allowed)
        })
    }
}

/// Hashes a request in `Debug` form, whose quoting keeps the fields apart.
fn key(request: &str) -> Key {
    Sha256::digest(request).into()
}

impl<T: Clone> Table<T> {
    fn new(config: &AuthCache, clock: &Arc<dyn Clock>) -> Self {
        Self {
            ttl_ms: config.cache_ttl,
            caches_refusals: config.cache_refusals,
            clock: Arc::clone(clock),
            generations: Mutex::new(Generations::new()),
        }
    }

    fn get(&self, key: &Key) -> Option<T> {
        self.generations.lock().get(key, self.clock.now()).cloned()
    }

    fn insert(&self, key: Key, value: T) {
        self.generations.lock().insert(key, value, self.clock.now(), self.ttl_ms);
    }
}

impl<T> Generations<T> {
    fn new() -> Self {
        Self { new: HashMap::new(), old: HashMap::new(), old_until: Timestamp(0) }
    }

    fn get(&self, key: &Key, now: Timestamp) -> Option<&T> {
        let (until, value) = self.new.get(key).or_else(|| self.old.get(key))?;
        (now < *until).then_some(value)
    }

    fn insert(&mut self, key: Key, value: T, now: Timestamp, ttl_ms: u64) {
        let until = now.plus(ttl_ms);
        if now >= self.old_until || self.new.len() >= ENTRIES_MAX / 2 {
            (self.old, self.old_until) = (std::mem::take(&mut self.new), until);
        }
        self.new.insert(key, (until, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(n: usize) -> Key {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(n as u64).to_le_bytes());
        key
    }

    #[test]
    fn entry_lives_for_exactly_its_ttl() {
        let mut cache = Generations::new();
        for ms in 0..50 {
            cache.insert(numbered(ms), ms, Timestamp(ms as u64), 10);
            let alive =
                (0..=ms).filter(|n| cache.get(&numbered(*n), Timestamp(ms as u64)).is_some());
            assert!(alive.eq(ms.saturating_sub(9)..=ms));
        }
        assert!(cache.new.len() + cache.old.len() <= 20, "expired entries are dropped");
    }

    #[test]
    fn full_cache_drops_the_older_entries() {
        let mut cache = Generations::new();
        for n in 0..=ENTRIES_MAX {
            cache.insert(numbered(n), n, Timestamp(1), 10);
        }
        assert!(cache.new.len() + cache.old.len() <= ENTRIES_MAX);
        assert_eq!(cache.get(&numbered(0), Timestamp(1)), None);
        assert_eq!(cache.get(&numbered(ENTRIES_MAX), Timestamp(1)), Some(&ENTRIES_MAX));
    }
}
