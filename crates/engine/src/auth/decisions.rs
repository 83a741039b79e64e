//! The permissions of a user whom an external backend authorises.
//!
//! Permission checks are synchronous, but a backend responds later. A check without a known
//! decision therefore fails and is recorded. Its caller then runs [`Decisions::inquire`] and
//! repeats the operation. A caller that does not is refused, so no path can skip the backend.

use super::{Grant, Unavailable, User};
use crate::error::{Permission, ResourceKind};
use crate::view::BoxFuture;
use foldhash::{HashMap, HashSet};
use std::fmt;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of granted checks that one login caches, each up to 600 bytes. A full cache
/// is cleared.
const CACHED_MAX: usize = 256;

/// The maximum number of checks in one inquiry. An operation with more needs several inquiries.
const UNDECIDED_MAX: usize = 1024;

/// One permission check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AccessCheck {
    /// Access to a vhost.
    Vhost(Arc<str>),
    /// A permission on a queue or exchange.
    Resource {
        /// The vhost.
        vhost: Arc<str>,
        /// Queue or exchange.
        kind: ResourceKind,
        /// The name; `amq.default` for the default exchange.
        name: Arc<str>,
        /// The permission.
        permission: Permission,
    },
    /// A permission for a routing key or binding key of a topic exchange.
    Topic {
        /// The vhost.
        vhost: Arc<str>,
        /// The exchange.
        exchange: Arc<str>,
        /// The key.
        key: Arc<str>,
        /// The permission.
        permission: Permission,
    },
}

/// The client on whose behalf a backend is asked.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The user name.
    pub name: Arc<str>,
    /// The user's tags.
    pub tags: Vec<Arc<str>>,
    /// The client's IP address.
    pub ip: Arc<str>,
}

/// An external backend that decides a user's permissions.
pub trait Authorizer: Send + Sync {
    /// Returns whether the check is granted. The future must complete within a bounded time.
    fn allows<'a>(
        &'a self,
        subject: &'a Subject,
        check: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>>;
}

/// The backend of one login, and its decisions so far.
pub struct Decisions {
    subject: Subject,
    authorizer: Arc<dyn Authorizer>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Checks that were granted earlier. Refusals are not cached.
    cached: HashSet<AccessCheck>,
    /// The decisions for the current operation. They are never evicted, so repeating an operation
    /// always makes progress.
    current: HashMap<AccessCheck, bool>,
    /// The checks that failed for lack of a decision, in order.
    undecided: Vec<AccessCheck>,
}

impl User {
    /// Creates a user whose permissions `authorizer` decides. Each login needs its own.
    #[must_use]
    pub fn with_authorizer(subject: Subject, authorizer: Arc<dyn Authorizer>) -> Self {
        let (name, tags) = (Arc::clone(&subject.name), subject.tags.clone());
        let decisions = Decisions { subject, authorizer, state: Mutex::default() };
        Self::from_token(name, tags, Grant::delegated(decisions))
    }

    /// Returns the decisions of the user's external backend, if one authorises the user.
    #[must_use]
    pub fn decisions(&self) -> Option<&Arc<Decisions>> {
        self.grant.as_ref()?.decisions()
    }
}

impl Decisions {
    /// Returns the known decision. An undecided check is refused and recorded.
    pub(crate) fn allows(&self, check: AccessCheck) -> bool {
        let mut state = self.lock();
        if let Some(allowed) = state.current.get(&check) {
            return *allowed;
        }
        if state.cached.contains(&check) {
            return true;
        }
        if state.undecided.len() < UNDECIDED_MAX {
            state.undecided.push(check);
        }
        false
    }

    /// Returns a future that asks the backend for the undecided checks of a failed operation, or
    /// `None` if there are none and the failure is final. An unavailable backend refuses them all.
    ///
    /// Other operations may run while the future is pending. The failed one must be repeated
    /// directly after it completes.
    pub fn inquire(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        let mut state = self.lock();
        if state.undecided.is_empty() {
            return None;
        }
        let (checks, mut decided) = (take(&mut state.undecided), take(&mut state.current));
        let this = Arc::clone(self);
        Some(Box::pin(async move {
            let mut outcome = Ok(false);
            for check in checks {
                if decided.contains_key(&check) {
                    continue;
                }
                if outcome.is_ok() {
                    outcome = this.authorizer.allows(&this.subject, &check).await;
                }
                decided.insert(check, outcome == Ok(true));
            }
            this.lock().current = decided;
        }))
    }

    /// Asks the backend for a check ahead of the current operation.
    ///
    /// # Errors
    /// The backend is unavailable. The check is then refused.
    pub async fn prefetch(&self, check: AccessCheck) -> Result<(), Unavailable> {
        let outcome = self.authorizer.allows(&self.subject, &check).await;
        self.lock().current.insert(check, outcome == Ok(true));
        outcome.map(drop)
    }

    /// Ends the current operation: caches its granted checks and forgets its refusals.
    pub fn end_operation(&self) {
        let mut state = self.lock();
        state.undecided.clear();
        for (check, _) in take(&mut state.current).into_iter().filter(|(_, allowed)| *allowed) {
            if state.cached.len() >= CACHED_MAX {
                state.cached.clear();
            }
            state.cached.insert(check);
        }
    }

    /// Clears the cache, so that the backend is asked again.
    pub fn clear_cache(&self) {
        self.lock().cached = HashSet::default();
    }

    /// Returns the checks that were granted for the current operation.
    #[must_use]
    pub fn granted(&self) -> Vec<AccessCheck> {
        let state = self.lock();
        let granted = state.current.iter().filter(|(_, allowed)| **allowed);
        granted.map(|(check, _)| check.clone()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Omits the authorizer, which may hold the user's password.
impl fmt::Debug for Decisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Decisions").field("subject", &self.subject).finish_non_exhaustive()
    }
}

/// Compares by identity: no two logins share their decisions.
impl PartialEq for Decisions {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Decisions {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};

    /// Refuses the vhost `no`, fails on `down`, and counts its requests.
    #[derive(Default)]
    struct Backend(AtomicUsize);

    impl Authorizer for Backend {
        fn allows<'a>(
            &'a self,
            _: &'a Subject,
            check: &'a AccessCheck,
        ) -> BoxFuture<'a, Result<bool, Unavailable>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let is_down = *check == vhost("down");
            Box::pin(
                async move { if is_down { Err(Unavailable) } else { Ok(*check != vhost("no")) } },
            )
        }
    }

    fn vhost(name: &str) -> AccessCheck {
        AccessCheck::Vhost(name.into())
    }

    fn decisions() -> (Arc<Decisions>, Arc<Backend>) {
        let backend = Arc::new(Backend::default());
        let subject = Subject { name: "u".into(), tags: Vec::new(), ip: "::1".into() };
        let user = User::with_authorizer(subject, Arc::clone(&backend) as _);
        (Arc::clone(user.decisions().unwrap()), backend)
    }

    fn complete(mut inquiry: BoxFuture<'static, ()>) {
        assert!(inquiry.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }

    #[test]
    fn undecided_check_is_refused_and_only_grants_are_cached() {
        let (decisions, _) = decisions();
        assert!(!decisions.allows(vhost("yes")) && !decisions.allows(vhost("no")));
        complete(decisions.inquire().unwrap());
        assert!(decisions.allows(vhost("yes")) && !decisions.allows(vhost("no")));
        assert!(decisions.inquire().is_none(), "the refusal is final");
        decisions.end_operation();
        assert!(decisions.allows(vhost("yes")) && !decisions.allows(vhost("no")));
        assert!(decisions.inquire().is_some(), "the next operation asks again");
        decisions.clear_cache();
        assert!(!decisions.allows(vhost("yes")));
    }

    #[test]
    fn outage_refuses_the_remaining_checks_without_further_requests() {
        let (decisions, backend) = decisions();
        let check = || ["down", "yes"].map(|name| decisions.allows(vhost(name)));
        check();
        complete(decisions.inquire().unwrap());
        assert_eq!((check(), backend.0.load(Ordering::Relaxed)), ([false; 2], 1));
        assert!(decisions.inquire().is_none());
    }

    #[test]
    fn operation_with_more_checks_than_the_limits_completes() {
        let (decisions, backend) = decisions();
        let n_checks = 2 * UNDECIDED_MAX + 1;
        let refused = || (0..n_checks).filter(|n| !decisions.allows(vhost(&n.to_string()))).count();
        for _ in 0..3 {
            assert!(refused() > 0);
            let inquiry = decisions.inquire().unwrap();
            // Another operation runs meanwhile.
            decisions.end_operation();
            decisions.clear_cache();
            complete(inquiry);
        }
        assert_eq!((refused(), backend.0.load(Ordering::Relaxed)), (0, n_checks));
        decisions.end_operation();
        assert!(decisions.lock().cached.len() <= CACHED_MAX);
    }
}
