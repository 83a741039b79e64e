//! The idle LDAP connections, each with the identity that it is bound as.

use super::connection::Connection;
use super::identity::{Identity, Owner};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct Pool {
    size: usize,
    idle_timeout: Duration,
    /// Least recently used first.
    idle: Mutex<Vec<Pooled>>,
    /// Each open connection, idle or busy, has a reference.
    open: Arc<()>,
}

/// A connection that counts towards the pool's size.
pub(super) struct Pooled {
    pub(super) connection: Connection,
    pub(super) owner: Owner,
    /// When it last became idle.
    pub(super) used: Instant,
    _seat: Seat,
}

/// A place in the pool, for a connection that is open or being opened.
pub(super) struct Seat {
    _open: Arc<()>,
}

impl Seat {
    pub(super) fn fill(self, connection: Connection) -> Pooled {
        Pooled { connection, owner: Owner::default(), used: now(), _seat: self }
    }
}

impl Pool {
    pub(super) fn new(size: usize, idle_timeout: Duration) -> Self {
        Self { size, idle_timeout, idle: Mutex::default(), open: Arc::default() }
    }

    /// Takes a connection that is bound as `identity`.
    pub(super) fn take_bound(&self, identity: &Identity) -> Option<Pooled> {
        let mut idle = self.idle.lock();
        idle.retain(|it| now() - it.used < self.idle_timeout);
        let at = idle.iter().rposition(|it| identity.owns(&it.owner))?;
        Some(idle.remove(at))
    }

    /// Takes a connection to bind anew, or returns the seat for a new one. The last connection of
    /// an identity is taken only if the pool is full.
    pub(super) fn take_spare(&self) -> Result<Pooled, Seat> {
        let mut idle = self.idle.lock();
        let mut owners = HashSet::new();
        idle.retain(|it| now() - it.used < self.idle_timeout);
        let spare =
            idle.iter().rposition(|it| it.owner.key().is_none_or(|key| !owners.insert(key)));
        let is_full = Arc::strong_count(&self.open) > self.size && !idle.is_empty();
        let at = spare.or_else(|| is_full.then_some(0)).ok_or_else(|| self.seat())?;
        Ok(Pooled { owner: Owner::default(), ..idle.remove(at) })
    }

    pub(super) fn seat(&self) -> Seat {
        Seat { _open: Arc::clone(&self.open) }
    }

    pub(super) fn release(&self, mut pooled: Pooled) {
        pooled.used = now();
        let mut idle = self.idle.lock();
        pooled.owner.notify_release();
        if !self.idle_timeout.is_zero() {
            idle.push(pooled);
        }
    }

    /// Closes the connections that have been idle since `time` or longer.
    pub(super) fn close_idle_since(&self, time: Instant) {
        self.idle.lock().retain(|it| it.used > time);
    }
}

#[expect(clippy::disallowed_methods, reason = "network timeouts run in real time")]
pub(super) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_connection_of_an_identity_is_rebound_only_in_a_full_pool() {
        let pool = Pool::new(3, Duration::from_secs(3600));
        let [a, b, c] = ["a", "b", "c"].map(|it| Identity::configured(it.into(), String::new()));
        let open = |identity: &Identity| {
            let pooled = pool.seat().fill(Connection::new(Box::new(tokio::io::empty())));
            pool.release(Pooled { owner: identity.owner(), ..pooled });
        };
        [&a, &b, &b].into_iter().for_each(open);
        assert!(pool.take_spare().is_ok() && pool.take_spare().is_err());
        assert!(a.has_connection() && b.has_connection() && pool.take_bound(&c).is_none());
        open(&c);
        assert!(pool.take_spare().is_ok() && !a.has_connection());
        drop(b);
        assert!(pool.take_spare().is_ok() && pool.take_bound(&c).is_some());
    }
}
