//! Logins: who is let in, how many there were, and who has failed so often that a while nobody is let in from there.

mod admission;
mod passwords;

use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use leveret_engine::auth::{
    Credentials, HashAlgorithm, LoginCounts, LoginProtocol, LoginRequest, PasswordHash,
    TokenValidator,
};
use leveret_engine::{AuthError, PeerAddress, Timestamp, User};
use parking_lot::Mutex;
use tracing::warn;

use self::admission::Admission;
use self::passwords::Passwords;
use crate::state::NodeState;

pub use self::passwords::BlockingRunner;

/// How long failed logins of an address count, in milliseconds.
const FAILURES_COUNT_MS: u64 = 60_000;

/// Addresses whose failures are remembered at once; each costs about a hundred bytes. Those beyond it are not held back.
const ADDRESSES_MAX: usize = 10_000;

/// Authenticates users and enforces the limits on connections, channels and failed logins.
pub(crate) struct Authenticator {
    state: Arc<NodeState>,
    logins: Mutex<Logins>,
    tokens: OnceLock<Arc<dyn TokenValidator>>,
    passwords: Passwords,
    admission: Admission,
}

/// The login counters and the recent failures of each address.
struct Logins {
    /// Failed logins of an address within the time they count, after which it is held back.
    failures_max: Option<u32>,
    amqp: Counts,
    http: Counts,
    failures: HashMap<Box<str>, Failures>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    succeeded: u64,
    failed: u64,
}

/// What an address has failed.
struct Failures {
    since: Timestamp,
    n: u32,
}

impl Logins {
    fn new(failures_max: Option<u32>) -> Self {
        let (amqp, http) = (Counts::default(), Counts::default());
        Self { failures_max, amqp, http, failures: HashMap::default() }
    }

    fn counts(&mut self, protocol: LoginProtocol) -> &mut Counts {
        match protocol {
            LoginProtocol::Amqp => &mut self.amqp,
            LoginProtocol::Http => &mut self.http,
        }
    }

    fn is_blocked(&self, address: &str, now: Timestamp) -> bool {
        let Some(max) = self.failures_max else { return false };
        let failed = self.failures.get(address);
        failed.is_some_and(|failed| failed.n >= max && now.since(failed.since) < FAILURES_COUNT_MS)
    }

    /// Counts a failure; says whether the address is held back from now on.
    fn note_failure(&mut self, address: &str, now: Timestamp) -> bool {
        let Some(max) = self.failures_max else { return false };
        if self.failures.len() >= ADDRESSES_MAX {
            self.failures.retain(|_, failed| now.since(failed.since) < FAILURES_COUNT_MS);
        }
        if self.failures.len() >= ADDRESSES_MAX && !self.failures.contains_key(address) {
            return false;
        }
        let failed = self.failures.entry(address.into()).or_insert(Failures { since: now, n: 0 });
        if now.since(failed.since) >= FAILURES_COUNT_MS {
            *failed = Failures { since: now, n: 0 };
        }
        failed.n = failed.n.saturating_add(1);
        failed.n == max
    }
}

impl Authenticator {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        login_failures_max: Option<u32>,
        connection_max: Option<u64>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            logins: Mutex::new(Logins::new(login_failures_max)),
            tokens: OnceLock::default(),
            passwords: Passwords::default(),
            admission: Admission::new(connection_max),
        })
    }

    /// Lets somebody in, or says why not.
    ///
    /// # Errors
    /// [`AuthError`]; clients are not told which.
    pub(crate) fn log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError> {
        // Everybody on this machine has the same address, and so have all who come through a proxy on it.
        if !login.loopback && self.logins.lock().is_blocked(login.address, now) {
            self.logins.lock().counts(login.protocol).failed += 1;
            return Err(AuthError::TooManyFailures);
        }
        let peer = PeerAddress { loopback: login.loopback };
        let user = self.by_token(login, now).unwrap_or_else(|| match login.proof {
            Credentials::Password(password) => self.check_password(login.user, password, peer),
            Credentials::Certificate => {
                self.state.topology().read().authenticate_external(login.user, peer)
            }
        });
        let mut logins = self.logins.lock();
        let Ok(_) = &user else {
            logins.counts(login.protocol).failed += 1;
            if !login.loopback && logins.note_failure(login.address, now) {
                warn!(
                    address = login.address,
                    "too many failed logins from this address: for a minute all others from it are refused \
                     (auth.login_failures_max)"
                );
            }
            return user;
        };
        logins.counts(login.protocol).succeeded += 1;
        user
    }

    /// From now on passwords that are bearer tokens are read by `tokens`, once and for all.
    pub(crate) fn set_tokens(&self, tokens: Arc<dyn TokenValidator>) {
        // Only the server does it, when it starts.
        let _ = self.tokens.set(tokens);
    }

    /// How many logins there were by each protocol.
    #[must_use]
    pub(crate) fn login_counts(&self) -> Vec<LoginCounts> {
        let logins = self.logins.lock();
        let of = |protocol, counts: Counts| LoginCounts {
            protocol,
            succeeded: counts.succeeded,
            failed: counts.failed,
        };
        vec![of(LoginProtocol::Amqp, logins.amqp), of(LoginProtocol::Http, logins.http)]
    }

    /// Begins to count logins anew.
    pub(crate) fn reset_login_counts(&self) {
        let mut logins = self.logins.lock();
        (logins.amqp, logins.http) = (Counts::default(), Counts::default());
    }

    /// Changes how many logins of an address may fail within a minute; `None` is without limit.
    pub(crate) fn set_login_failures_max(&self, max: Option<u32>) {
        self.logins.lock().failures_max = max;
    }

    /// From now on `aside` checks passwords with slow hashes, once and for all.
    pub(crate) fn set_blocking_runner(&self, aside: BlockingRunner) {
        // Only the server does it, when it starts.
        self.passwords.set_blocking_runner(aside);
    }

    /// The user of a name and password.
    fn check_password(
        &self,
        name: &str,
        password: &[u8],
        peer: PeerAddress,
    ) -> Result<Arc<User>, AuthError> {
        let user = self.state.topology().read().user(name).cloned();
        let hash = user.as_ref().and_then(|user| Some((user, user.password.as_ref()?)));
        let Some((user, hash)) = hash.filter(|(_, hash)| hash.algorithm().is_slow()) else {
            return self.state.topology().read().authenticate(name, password, peer);
        };
        if !self.passwords.is_cached(user, password) {
            if !self.passwords.verify(hash, password) {
                return Err(AuthError::InvalidCredentials);
            }
            let quick =
                PasswordHash::new(HashAlgorithm::Sha256, password, self.state.random_bytes());
            self.passwords.remember(user, hash, quick);
        }
        self.state.topology().read().authenticate_external(name, peer)
    }

    /// The user of a token, if the login shows one and tokens are read here.
    fn by_token(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Option<Result<Arc<User>, AuthError>> {
        let tokens = self.tokens.get()?;
        let Credentials::Password(password) = login.proof else { return None };
        let token = str::from_utf8(password).ok().filter(|text| is_token(text))?;
        Some(tokens.user(token, now).map(Arc::new).map_err(AuthError::from))
    }

    /// Returns the counts of connections and channels, with their limits.
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }
}

/// Whether a password is a JWT: three parts, of which the first is a JSON object in base64.
fn is_token(password: &str) -> bool {
    password.starts_with("eyJ") && password.bytes().filter(|byte| *byte == b'.').count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_fails_too_often_is_held_back_for_a_while_and_others_are_not() {
        let mut inner = Logins::new(Some(3));
        let at = |ms: u64| Timestamp(1_000_000 + ms);
        assert!(!inner.note_failure("a", at(0)));
        assert!(!inner.note_failure("a", at(1)));
        assert!(!inner.is_blocked("a", at(2)));
        assert!(inner.note_failure("a", at(2)), "told once");
        assert!(!inner.note_failure("a", at(3)));
        assert!(inner.is_blocked("a", at(59_999)));
        assert!(!inner.is_blocked("b", at(10)));
        assert!(!inner.is_blocked("a", at(60_000)));
        assert!(!inner.note_failure("a", at(60_001)), "counting begins anew");
        assert!(!inner.is_blocked("a", at(60_002)));
        inner.failures_max = None;
        assert!(!inner.note_failure("a", at(60_003)));
    }

    #[test]
    fn no_more_addresses_are_remembered_than_there_is_room_for() {
        let mut inner = Logins::new(Some(1));
        for n in 0..ADDRESSES_MAX {
            assert!(inner.note_failure(&n.to_string(), Timestamp(5)));
        }
        assert!(!inner.note_failure("more", Timestamp(6)));
        assert!(inner.note_failure("more", Timestamp(70_000)), "the others no longer count");
        assert_eq!(inner.failures.len(), 1);
    }
}
