//! The permissions of a user whom an external backend authorises.
//!
//! Permission checks are synchronous, but a backend responds later. A check without a known
//! decision therefore fails and is recorded. Its caller then runs [`Decisions::inquire`] and
//! repeats the operation. A caller that does not is refused, so no path can skip the backend.
//!
//! An outage is not a refusal: a check that the backend last granted stays granted while the
//! backend cannot answer.

mod history;

use self::history::GrantHistory;
use super::{Grant, Unavailable, User};
use crate::error::{Permission, ResourceKind};
use crate::future::BoxFuture;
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
    /// The checks whose last answer was a grant. It outlasts `cached`.
    history: GrantHistory,
    /// Whether the backend failed to renew a grant. The other grants then hold without a request
    /// until the cache is next cleared, so a silent backend delays a client once instead of once
    /// per check.
    is_in_outage: bool,
}

impl User {
    /// Creates a user whose permissions `authorizer` decides. Each login needs its own.
    #[must_use]
    pub fn with_authorizer(subject: Subject, authorizer: Arc<dyn Authorizer>) -> Self {
        let name = Arc::clone(&subject.name);
        let tags = subject.tags.clone();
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
        if state.cached.contains(&check) || (state.is_in_outage && state.history.contains(&check)) {
            return true;
        }
        if state.undecided.len() < UNDECIDED_MAX {
            state.undecided.push(check);
        }
        false
    }

    /// Returns a future that asks the backend for the undecided checks of a failed operation, or
    /// `None` if there are none and the failure is final. While the backend is unavailable, only
    /// the checks that it granted before are allowed.
    ///
    /// Other operations may run while the future is pending. The failed one must be repeated
    /// directly after it completes.
    pub fn inquire(self: &Arc<Self>) -> Option<BoxFuture<'static, ()>> {
        let mut state = self.lock();
        if state.undecided.is_empty() {
            return None;
        }
        let checks = take(&mut state.undecided);
        let mut decided = take(&mut state.current);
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
                let allowed = this.lock().decide(&check, outcome);
                decided.insert(check, allowed);
            }
            this.lock().current = decided;
        }))
    }

    /// Asks the backend for a check ahead of the current operation.
    ///
    /// # Errors
    /// The backend is unavailable. The check is then refused, unless it was granted before.
    pub async fn prefetch(&self, check: AccessCheck) -> Result<(), Unavailable> {
        let outcome = self.authorizer.allows(&self.subject, &check).await;
        let mut state = self.lock();
        let allowed = state.decide(&check, outcome);
        state.current.insert(check, allowed);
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
        let mut state = self.lock();
        (state.cached, state.is_in_outage) = (HashSet::default(), false);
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

impl State {
    /// Records the outcome of a request, and returns whether the check is allowed.
    fn decide(&mut self, check: &AccessCheck, outcome: Result<bool, Unavailable>) -> bool {
        let allowed = outcome.unwrap_or_else(|Unavailable| self.history.contains(check));
        // A client can make a backend fail with an unusual name. That must not spare its other
        // checks from being asked.
        self.is_in_outage = outcome.is_err() && (allowed || self.is_in_outage);
        if allowed {
            self.history.insert(check);
        } else {
            self.history.remove(check);
        }
        allowed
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

    /// Refuses the vhost `no`, fails on `down`, and counts its requests. The second field
    /// overrides every outcome.
    #[derive(Default)]
    struct Backend(AtomicUsize, Mutex<Option<Result<bool, Unavailable>>>);

    impl Authorizer for Backend {
        fn allows<'a>(
            &'a self,
            _: &'a Subject,
            check: &'a AccessCheck,
        ) -> BoxFuture<'a, Result<bool, Unavailable>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let is_down = *check == vhost("down");
            let usual = if is_down { Err(Unavailable) } else { Ok(*check != vhost("no")) };
            Box::pin(std::future::ready(self.1.lock().unwrap().unwrap_or(usual)))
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

    /// Runs an operation that needs one check.
    fn operate(decisions: &Arc<Decisions>, name: &str) -> bool {
        if decisions.allows(vhost(name)) {
            return true;
        }
        complete(decisions.inquire().unwrap());
        let allowed = decisions.allows(vhost(name));
        decisions.end_operation();
        allowed
    }

    #[test]
    fn grant_outlasts_an_outage_but_not_a_refusal() {
        let (decisions, backend) = decisions();
        let down = Err(Unavailable);
        for (outcome, allowed) in [
            (down, false),
            (Ok(true), true),
            (down, true),
            (down, true),
            (Ok(false), false),
            (down, false),
        ] {
            *backend.1.lock().unwrap() = Some(outcome);
            decisions.clear_cache();
            assert_eq!(operate(&decisions, "a"), allowed, "{outcome:?}");
        }
    }

    #[test]
    fn outage_costs_one_request_for_all_earlier_grants() {
        let (decisions, backend) = decisions();
        let all = || (0..4 * CACHED_MAX).all(|n| operate(&decisions, &n.to_string()));
        assert!(all());
        decisions.clear_cache();
        *backend.1.lock().unwrap() = Some(Err(Unavailable));
        backend.0.store(0, Ordering::Relaxed);
        assert_eq!((all(), backend.0.load(Ordering::Relaxed)), (true, 1));
        assert!(!operate(&decisions, "new"));
    }

    #[test]
    fn failure_of_a_new_check_does_not_extend_other_grants() {
        let (decisions, backend) = decisions();
        assert!(operate(&decisions, "a"));
        decisions.clear_cache();
        assert!(!operate(&decisions, "down"));
        *backend.1.lock().unwrap() = Some(Ok(false));
        assert!(!operate(&decisions, "a"));
    }
}
