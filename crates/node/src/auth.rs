//! Authentication: verifies logins, counts them, and temporarily blocks addresses with too many
//! failures.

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

/// The window in which the failed logins of an address are counted, in milliseconds.
const FAILURE_WINDOW_MS: u64 = 60_000;

/// The maximum number of tracked addresses, about 100 bytes each. Further addresses are not
/// blocked.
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
    /// The number of failures within the window at which an address is blocked.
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

/// The failed logins of one address in its current window.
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
        failed.is_some_and(|failed| failed.n >= max && now.since(failed.since) < FAILURE_WINDOW_MS)
    }

    /// Counts a failure. Returns whether this failure is the one that blocks the address.
    fn note_failure(&mut self, address: &str, now: Timestamp) -> bool {
        let Some(max) = self.failures_max else { return false };
        if self.failures.len() >= ADDRESSES_MAX {
            self.failures.retain(|_, failed| now.since(failed.since) < FAILURE_WINDOW_MS);
        }
        if self.failures.len() >= ADDRESSES_MAX && !self.failures.contains_key(address) {
            return false;
        }
        let failed = self.failures.entry(address.into()).or_insert(Failures { since: now, n: 0 });
        if now.since(failed.since) >= FAILURE_WINDOW_MS {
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

    /// Authenticates a user.
    ///
    /// # Errors
    /// The reason for the refusal, which must not be sent to the client.
    pub(crate) fn log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError> {
        // Loopback is never blocked: all local clients share it, as do those behind a local proxy.
        if !login.loopback && self.logins.lock().is_blocked(login.address, now) {
            self.logins.lock().counts(login.protocol).failed += 1;
            return Err(AuthError::TooManyFailures);
        }
        let peer = PeerAddress { loopback: login.loopback };
        let user = self.check_token(login, now).unwrap_or_else(|| match login.proof {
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
                    "too many failed logins from this address; refusing its logins for up to a \
                     minute (auth.login_failures_max)"
                );
            }
            return user;
        };
        logins.counts(login.protocol).succeeded += 1;
        user
    }

    /// Sets the validator for passwords that are bearer tokens. Only the first call has an effect.
    pub(crate) fn set_tokens(&self, tokens: Arc<dyn TokenValidator>) {
        let _ = self.tokens.set(tokens);
    }

    /// Returns the number of logins for each protocol.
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

    /// Resets the login counters to zero.
    pub(crate) fn reset_login_counts(&self) {
        let mut logins = self.logins.lock();
        (logins.amqp, logins.http) = (Counts::default(), Counts::default());
    }

    /// Sets the maximum number of failed logins per address and minute; `None` is unlimited.
    pub(crate) fn set_login_failures_max(&self, max: Option<u32>) {
        self.logins.lock().failures_max = max;
    }

    /// Sets the function that runs slow password hashes. Only the first call has an effect.
    pub(crate) fn set_blocking_runner(&self, runner: BlockingRunner) {
        self.passwords.set_blocking_runner(runner);
    }

    /// Authenticates by name and password. A slow hash is verified with the topology unlocked.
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
            let fast =
                PasswordHash::new(HashAlgorithm::Sha256, password, self.state.random_bytes());
            self.passwords.remember(user, hash, fast);
        }
        self.state.topology().read().authenticate_external(name, peer)
    }

    /// Authenticates by bearer token. Returns `None` if no validator is set or the password is not
    /// a token.
    fn check_token(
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
    fn repeated_failures_block_only_that_address_until_the_window_ends() {
        let mut logins = Logins::new(Some(3));
        let at = |ms: u64| Timestamp(1_000_000 + ms);
        assert!(!logins.note_failure("a", at(0)));
        assert!(!logins.note_failure("a", at(1)));
        assert!(!logins.is_blocked("a", at(2)));
        assert!(logins.note_failure("a", at(2)), "only the blocking failure is reported");
        assert!(!logins.note_failure("a", at(3)));
        assert!(logins.is_blocked("a", at(59_999)));
        assert!(!logins.is_blocked("b", at(10)));
        assert!(!logins.is_blocked("a", at(60_000)));
        assert!(!logins.note_failure("a", at(60_001)), "a new window starts");
        assert!(!logins.is_blocked("a", at(60_002)));
        logins.failures_max = None;
        assert!(!logins.note_failure("a", at(60_003)));
    }

    #[test]
    fn number_of_tracked_addresses_is_bounded() {
        let mut logins = Logins::new(Some(1));
        for n in 0..ADDRESSES_MAX {
            assert!(logins.note_failure(&n.to_string(), Timestamp(5)));
        }
        assert!(!logins.note_failure("more", Timestamp(6)));
        assert!(logins.note_failure("more", Timestamp(70_000)), "expired entries are evicted");
        assert_eq!(logins.failures.len(), 1);
    }
}
