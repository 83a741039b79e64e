//! Tests of the chain's order, roles and reasons for refusal, with fake backends.

use super::*;
use crate::remote::Account;
use leveret_config::AuthCache;
use leveret_model::auth::{AccessCheck, HashAlgorithm, LoginError, LoginProtocol, PasswordHash};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

/// Stores the user `anna` with the password `inside`.
struct Stored;

impl InternalUsers for Stored {
    fn find(&self, name: &str) -> Option<Arc<User>> {
        let password = Some(PasswordHash::new(HashAlgorithm::Sha256, b"inside", [1; 4]));
        let (name, tags) = (Arc::from(name), vec!["stored".into()]);
        let user = User { name, password, tags, operator: false, ..User::operator() };
        (&*user.name == "anna").then(|| Arc::new(user))
    }

    fn verify(&self, user: &User, password: &[u8]) -> bool {
        user.password.as_ref().is_some_and(|hash| hash.verify(password))
    }
}

/// Accepts any user with the password `outside`.
#[derive(Default)]
struct Fake {
    is_down: bool,
    n_logins: AtomicUsize,
}

impl RemoteBackend for Fake {
    fn log_in<'a>(
        &'a self,
        _: &'a str,
        password: Option<&'a [u8]>,
        _: Option<&'a LoginClient>,
    ) -> BoxFuture<'a, Result<Option<Account>, Unavailable>> {
        self.n_logins.fetch_add(1, Ordering::Relaxed);
        let account =
            Account { tags: vec!["remote".into()], authorizer: Arc::new(Self::default()) };
        let account = (password == Some(b"outside")).then_some(account);
        Box::pin(async move { if self.is_down { Err(Unavailable) } else { Ok(account) } })
    }

    fn authorizes_tags(&self) -> bool {
        false
    }
}

impl Authorizer for Fake {
    fn allows<'a>(
        &'a self,
        _: &'a Subject,
        _: &'a AccessCheck,
    ) -> BoxFuture<'a, Result<bool, Unavailable>> {
        Box::pin(async { Ok(true) })
    }
}

fn remote(is_down: bool) -> Backend {
    Backend::Remote(Arc::new(Fake { is_down, ..Fake::default() }))
}

fn chain(backends: impl IntoIterator<Item = Backend>) -> Chain {
    Chain { entries: backends.into_iter().map(|authn| Entry { authn, authz: None }).collect() }
}

fn log_in(chain: &Chain, user: &str, password: &str) -> LoginResult {
    let (protocol, proof) = (LoginProtocol::Amqp, Credentials::Password(password.as_bytes()));
    let login = LoginRequest { protocol, user, proof, address: "192.0.2.1", loopback: false };
    let polled =
        chain.log_in(&login, &Stored).as_mut().poll(&mut Context::from_waker(Waker::noop()));
    let Poll::Ready(result) = polled else { panic!("fake backends never wait") };
    result
}

const INVALID: LoginResult = Err(LoginError::Refused(AuthError::InvalidCredentials));

#[test]
fn only_listed_backends_admit_users() {
    let both = chain([remote(false), Backend::Internal]);
    assert!(log_in(&both, "anna", "inside").unwrap().decisions().is_none());
    assert!(log_in(&both, "anna", "outside").unwrap().decisions().is_some());
    for backend in [remote(false), Backend::OAuth2(None), Backend::InternalLoopback] {
        assert_eq!(log_in(&chain([backend]), "anna", "inside"), INVALID);
    }
}

#[test]
fn outage_is_a_failed_guess_only_if_another_backend_checked_the_password() {
    let chain = chain([remote(true), Backend::Internal]);
    assert!(log_in(&chain, "anna", "inside").is_ok());
    assert_eq!(log_in(&chain, "anna", "guess"), INVALID);
    assert_eq!(log_in(&chain, "bert", "outside"), Err(Unavailable.into()));
}

#[test]
fn second_backend_supplies_the_permissions_and_must_know_the_user() {
    let chain =
        Chain { entries: vec![Entry { authn: remote(false), authz: Some(Backend::Internal) }] };
    let user = log_in(&chain, "anna", "outside").unwrap();
    assert_eq!((user.tags.join(" "), &user.grant), ("remote stored".to_owned(), &None));
    assert_eq!(log_in(&chain, "anna", "inside"), INVALID);
    assert_eq!(log_in(&chain, "bert", "outside"), INVALID);
}

#[test]
fn cache_reuses_a_login_only_for_the_same_password() {
    for (cache_refusals, n_logins) in [(false, 3), (true, 2)] {
        let fake = Arc::new(Fake::default());
        let config = AuthCache { cache_ttl: 3_600_000, cache_refusals, ..AuthCache::default() };
        let cache = Cache::new(&(Arc::clone(&fake) as _), &config, &crate::testing::clock(0));
        let chain = chain([Backend::Remote(Arc::new(cache))]);
        let [first, second] = [(); 2].map(|()| log_in(&chain, "anna", "outside").unwrap());
        assert_ne!(first.decisions(), second.decisions(), "each login has its own decisions");
        assert_eq!([(); 2].map(|()| log_in(&chain, "anna", "guess")), [INVALID; 2]);
        assert_eq!(fake.n_logins.load(Ordering::Relaxed), n_logins);
    }
}
