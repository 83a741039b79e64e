//! Authentication: verifies logins, counts them, and temporarily blocks a user at an address after
//! too many failures.

mod admission;
mod built_in;
mod failures;
mod passwords;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use leveret_engine::auth::{
    AuthBackends, Credentials, HashAlgorithm, InternalUsers, LoginClient, LoginCounts, LoginError,
    LoginProtocol, LoginRequest, LoginResult, PasswordHash, TokenValidator,
};
use leveret_engine::view::{AMQP_0_9_1, BoxFuture, ProtocolLogins, family};
use leveret_engine::{AuthError, PeerAddress, Timestamp, User};
use parking_lot::Mutex;
use tracing::warn;

use self::admission::Admission;
use self::built_in::BuiltIn;
use self::failures::{FailureKey, Failures};
use self::passwords::Passwords;
use crate::state::NodeState;

pub use self::passwords::BlockingRunner;

/// Authenticates users and enforces the limits on connections, channels and failed logins.
pub struct Authenticator {
    state: Arc<NodeState>,
    logins: Mutex<Logins>,
    chain: OnceLock<Chain>,
    tokens: OnceLock<Arc<dyn TokenValidator>>,
    passwords: Passwords,
    admission: Admission,
}

/// The backends that the server has set.
struct Chain {
    backends: Arc<dyn AuthBackends>,
    /// Whether they admit the same users as [`BuiltIn`].
    is_default: bool,
}

/// The login counters and the recent failures.
#[derive(Default)]
struct Logins {
    /// The number of failures within the window at which a user is blocked at an address.
    failures_max: Option<u32>,
    amqp: Counts,
    http: Counts,
    /// The other client protocols, by [`family`].
    others: BTreeMap<&'static str, Counts>,
    failures: Failures,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    succeeded: u64,
    failed: u64,
}

/// A login, and the name of its connection's protocol. The released [`LoginProtocol`] has one
/// variant for all messaging clients.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    login: &'a LoginRequest<'a>,
    protocol: &'static str,
    client: Option<&'a LoginClient>,
}

impl Logins {
    fn counts(&mut self, attempt: Attempt<'_>) -> &mut Counts {
        match attempt.login.protocol {
            LoginProtocol::Amqp if attempt.protocol == AMQP_0_9_1 => &mut self.amqp,
            LoginProtocol::Amqp => self.others.entry(family(attempt.protocol)).or_default(),
            LoginProtocol::Http => &mut self.http,
        }
    }

    /// Refuses a login whose key has failed too often.
    fn check_limit(
        &mut self,
        attempt: Attempt<'_>,
        key: FailureKey,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        // Loopback is never blocked: all local clients share it, as do those behind a local proxy.
        if !attempt.login.loopback
            && let Some(max) = self.failures_max
            && self.failures.count(key, now) >= max
        {
            self.counts(attempt).failed += 1;
            return Err(AuthError::TooManyFailures);
        }
        Ok(())
    }

    /// A valid signature is not counted, because the login of its user follows.
    fn screen_signature(
        &mut self,
        attempt: Attempt<'_>,
        is_valid: bool,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        let key = self.failures.key(attempt.login.ip(), attempt.login.user);
        self.check_limit(attempt, key, now)?;
        if !is_valid {
            _ = self.record(attempt, key, Err(AuthError::InvalidCredentials.into()), now);
        }
        Ok(())
    }

    /// Counts the outcome of a login. The limit applies again, so that concurrent guesses beyond it
    /// reveal nothing.
    fn record(
        &mut self,
        attempt: Attempt<'_>,
        key: FailureKey,
        result: LoginResult,
        now: Timestamp,
    ) -> LoginResult {
        self.check_limit(attempt, key, now)?;
        let login = attempt.login;
        let counts = self.counts(attempt);
        *(if result.is_ok() { &mut counts.succeeded } else { &mut counts.failed }) += 1;
        if let (Err(LoginError::Refused(_)), Some(max)) = (&result, self.failures_max)
            && !login.loopback
            && self.failures.add(key, now) == max
        {
            warn!(
                address = login.address,
                user = login.user,
                "too many failed logins from this address; refusing this user's logins from it for \
                 up to a minute (auth.login_failures_max)"
            );
        }
        result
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
            logins: Mutex::new(Logins { failures_max: login_failures_max, ..Logins::default() }),
            chain: OnceLock::default(),
            tokens: OnceLock::default(),
            passwords: Passwords::default(),
            admission: Admission::new(state, connection_max),
        })
    }

    /// Authenticates a user, through the backends if they are set.
    pub fn authenticate(
        self: &Arc<Self>,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        self.authenticate_over(AMQP_0_9_1, login, None, now)
    }

    /// Like [`Self::authenticate`], and counts a client's login under the protocol `name`.
    pub(crate) fn authenticate_over(
        self: &Arc<Self>,
        name: &'static str,
        login: &LoginRequest<'_>,
        client: Option<LoginClient>,
        now: Timestamp,
    ) -> BoxFuture<'static, LoginResult> {
        let password = match login.proof {
            Credentials::Password(password) => Some(password.to_vec()),
            Credentials::Certificate => None,
        };
        let user = login.user.to_owned();
        let address = login.address.to_owned();
        let this = Arc::clone(self);
        let protocol = login.protocol;
        let loopback = login.loopback;
        Box::pin(async move {
            let proof = password.as_deref().map_or(Credentials::Certificate, Credentials::Password);
            let login = LoginRequest { protocol, user: &user, proof, address: &address, loopback };
            let built_in = this.built_in(now);
            let backends: &dyn AuthBackends = match this.chain.get() {
                Some(chain) => &*chain.backends,
                None => &built_in,
            };
            let attempt = Attempt { login: &login, protocol: name, client: client.as_ref() };
            this.attempt(backends, attempt, now).await
        })
    }

    /// Applies the limit on failed logins to a signature that the caller has verified, and counts
    /// an invalid one under `protocol`. The user of `login` is the name of the key.
    ///
    /// # Errors
    /// The key is locked out at this address.
    #[doc(hidden)]
    pub fn screen_signature(
        &self,
        protocol: &'static str,
        login: &LoginRequest<'_>,
        is_valid: bool,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        self.logins.lock().screen_signature(
            Attempt { login, protocol, client: None },
            is_valid,
            now,
        )
    }

    /// Authenticates an internal user or a token without waiting. The broker itself uses
    /// [`Self::authenticate`]; this serves the released `log_in` methods.
    ///
    /// # Errors
    /// The reason for the refusal, which must not be sent to the client.
    pub(crate) fn log_in(
        &self,
        login: &LoginRequest<'_>,
        now: Timestamp,
    ) -> Result<Arc<User>, AuthError> {
        let built_in = self.built_in(now);
        let attempt = Attempt { login, protocol: AMQP_0_9_1, client: None };
        let attempt = pin!(self.attempt(&built_in, attempt, now));
        match attempt.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(user)) => Ok(user),
            Poll::Ready(Err(LoginError::Refused(error))) => Err(error),
            Poll::Ready(Err(LoginError::Unavailable(_))) | Poll::Pending => {
                unreachable!("the built-in backend does no IO")
            }
        }
    }

    /// Sets the backends that authenticate all logins. Only the first call has an effect.
    pub fn set_backends(&self, backends: Arc<dyn AuthBackends>) {
        let _ = self.chain.set(Chain { backends, is_default: false });
    }

    /// Like [`Self::set_backends`], for backends that admit exactly the stored users and the tokens
    /// of the node's validator. `Node::log_in` then keeps admitting those.
    #[doc(hidden)]
    pub fn set_default_backends(&self, backends: Arc<dyn AuthBackends>) {
        let _ = self.chain.set(Chain { backends, is_default: true });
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

    /// Like [`Self::login_counts`], with the protocols that the released type cannot name.
    pub(crate) fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        let mut all: Vec<_> = self.login_counts().iter().map(ProtocolLogins::of).collect();
        all.extend(self.logins.lock().others.iter().map(|(family, counts)| ProtocolLogins {
            // AMQP 0-9-1 is counted apart, so this family is the other version.
            label: if *family == "AMQP" { "amqp10".into() } else { family.to_ascii_lowercase() },
            succeeded: counts.succeeded,
            failed: counts.failed,
        }));
        all
    }

    /// Resets the login counters to zero.
    pub(crate) fn reset_login_counts(&self) {
        let mut logins = self.logins.lock();
        (logins.amqp, logins.http) = (Counts::default(), Counts::default());
        logins.others.clear();
    }

    /// Sets the maximum number of failed logins per address, user and minute; `None` is unlimited.
    pub(crate) fn set_login_failures_max(&self, max: Option<u32>) {
        self.logins.lock().failures_max = max;
    }

    /// Sets the function that runs slow password hashes. Only the first call has an effect.
    pub(crate) fn set_blocking_runner(&self, runner: BlockingRunner) {
        self.passwords.set_blocking_runner(runner);
    }

    /// Returns the counts of connections and channels, with their limits.
    pub(crate) fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Runs one login. Every login with credentials passes here, so the limit on failures,
    /// `loopback_users` and the counters apply to any protocol and backend.
    async fn attempt(
        &self,
        backends: &dyn AuthBackends,
        attempt: Attempt<'_>,
        now: Timestamp,
    ) -> LoginResult {
        let login = attempt.login;
        let key = self.check_limit(attempt, now)?;
        let result = backends.log_in_client(login, attempt.client, self).await.and_then(|user| {
            let peer = PeerAddress { loopback: login.loopback };
            self.state.topology().read().check_loopback(&user, peer)?;
            Ok(user)
        });
        self.logins.lock().record(attempt, key, result, now)
    }

    /// Applies the limit on failed logins, and returns the key under which this one is counted.
    fn check_limit(&self, attempt: Attempt<'_>, now: Timestamp) -> Result<FailureKey, AuthError> {
        let login = attempt.login;
        // Clients with tokens often send the same name or none, so the token identifies them.
        let identity = match login.token() {
            Some(token) if self.find(login.user).is_none() => token,
            _ => login.user,
        };
        let mut logins = self.logins.lock();
        let key = logins.failures.key(login.ip(), identity);
        logins.check_limit(attempt, key, now).map(|()| key)
    }

    fn built_in(&self, now: Timestamp) -> BuiltIn<'_> {
        let tokens = self.tokens.get().map(|tokens| &**tokens);
        match self.chain.get() {
            Some(chain) if !chain.is_default && tokens.is_none() => BuiltIn::Superseded,
            _ => BuiltIn::Active { tokens, now },
        }
    }
}

impl InternalUsers for Authenticator {
    fn find(&self, name: &str) -> Option<Arc<User>> {
        self.state.topology().read().user(name).cloned()
    }

    /// A slow hash is verified on the blocking runner, and the result is cached.
    fn verify(&self, user: &User, password: &[u8]) -> bool {
        let Some(hash) = &user.password else { return false };
        if !hash.algorithm().is_slow() {
            return hash.verify(password);
        }
        if !self.passwords.is_cached(user, password) {
            if !self.passwords.verify(hash, password) {
                return false;
            }
            let fast =
                PasswordHash::new(HashAlgorithm::Sha256, password, self.state.random_bytes());
            self.passwords.remember(user, hash, fast);
        }
        // The user may have been changed or deleted during the slow hash.
        self.find(&user.name).is_some_and(|current| current.password == user.password)
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::auth::Unavailable;

    use super::*;

    /// Records a login from a remote address, and returns its error.
    fn attempt(logins: &mut Logins, user: &str, result: LoginResult) -> Option<LoginError> {
        let (protocol, proof) = (LoginProtocol::Amqp, Credentials::Password(b"pw"));
        let login = LoginRequest { protocol, user, proof, address: "192.0.2.1", loopback: false };
        let key = logins.failures.key(login.ip(), user);
        logins
            .record(
                Attempt { login: &login, protocol: AMQP_0_9_1, client: None },
                key,
                result,
                Timestamp(1_000_000),
            )
            .err()
    }

    #[test]
    fn invalid_signatures_lock_out_valid_ones_of_that_key_only() {
        let mut logins = Logins { failures_max: Some(3), ..Logins::default() };
        let mut screen = |user, is_valid| {
            let (protocol, proof) = (LoginProtocol::Http, Credentials::Certificate);
            let login =
                LoginRequest { protocol, user, proof, address: "192.0.2.1", loopback: false };
            let attempt = Attempt { login: &login, protocol: AMQP_0_9_1, client: None };
            logins.screen_signature(attempt, is_valid, Timestamp(1_000_000))
        };
        for _ in 0..3 {
            assert_eq!((screen("shop", true), screen("shop", false)), (Ok(()), Ok(())));
        }
        assert_eq!(screen("shop", true), Err(AuthError::TooManyFailures));
        assert_eq!(screen("other", true), Ok(()));
        assert_eq!((logins.http.succeeded, logins.http.failed), (0, 4));
    }

    #[test]
    fn wrong_passwords_block_only_that_user_and_outages_block_nobody() {
        let mut logins = Logins { failures_max: Some(3), ..Logins::default() };
        let accepted = || Ok(Arc::new(User::operator()));
        for _ in 0..3 {
            assert_eq!(attempt(&mut logins, "old", accepted()), None);
            attempt(&mut logins, "old", Err(AuthError::InvalidCredentials.into()));
            attempt(&mut logins, "good", Err(Unavailable.into()));
        }
        let blocked = Some(AuthError::TooManyFailures.into());
        assert_eq!(attempt(&mut logins, "old", accepted()), blocked);
        assert_eq!(attempt(&mut logins, "good", accepted()), None);
        assert_eq!((logins.amqp.succeeded, logins.amqp.failed), (4, 7));
        logins.failures_max = None;
        assert_eq!(attempt(&mut logins, "old", accepted()), None);
    }
}
