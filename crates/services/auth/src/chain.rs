//! The chain of authentication backends that `auth.backends` describes.
//!
//! The entries are tried in order until one admits the user. An entry may name a second backend
//! that authorises the users whom the first has authenticated.
// rabbitmq: auth_backends

#[cfg(test)]
mod tests;

use crate::Clock;
use crate::cache::Cache;
use crate::oauth2::Keys;
use crate::remote::RemoteBackend;
use crate::{http, ldap, unusable};
use leveret_config::{Auth, BackendKind, ConfigError};
use leveret_model::AuthError;
use leveret_model::auth::{
    AuthBackends, Authorizer, Credentials, InternalUsers, LoginClient, LoginRequest, LoginResult,
    Subject, TokenError, Unavailable, User,
};
use leveret_model::view::BoxFuture;
use std::sync::Arc;
use tracing::warn;

/// Checks the settings of the backends in use, without reading files.
pub(crate) fn validate(config: &Auth) -> Result<(), ConfigError> {
    let plan = plan(config)?;
    if uses(&plan, BackendKind::Http) {
        http::Endpoints::new(&config.http)?;
    }
    if uses(&plan, BackendKind::Ldap) {
        ldap::Settings::new(&config.ldap)?;
    }
    Ok(())
}

/// Returns whether the passwords of internal users are accepted.
pub fn accepts_internal_users(config: &Auth) -> bool {
    let is_internal = |[authn, _]: &[Role; 2]| {
        matches!(authn.kind, BackendKind::Internal | BackendKind::InternalLoopback)
    };
    plan(config).is_ok_and(|plan| plan.iter().any(is_internal))
}

/// The configured backends.
pub struct Chain {
    entries: Vec<Entry>,
}

struct Entry {
    authn: Backend,
    /// `None` if `authn` authorises too.
    authz: Option<Backend>,
}

enum Backend {
    Internal,
    InternalLoopback,
    /// `None` if OAuth 2 is not configured, so that no token is valid.
    OAuth2(Option<Arc<Keys>>),
    Remote(Arc<dyn RemoteBackend>),
}

/// A user whom one backend has admitted.
enum Admitted {
    /// An internal user or the user of a token, whose permissions the broker can check itself.
    Local(Arc<User>),
    Remote(Subject, Arc<dyn Authorizer>),
}

/// The reason why a backend did not admit a user, in ascending order of precedence.
enum Refusal {
    /// The backend does not know the user or cannot check such credentials.
    NotApplicable,
    Unavailable,
    /// The backend has checked the credentials, so the attempt counts as a guess.
    Denied,
    Token(TokenError),
}

/// A backend in one role of an entry, with `cache` replaced by the backend that it caches.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Role {
    kind: BackendKind,
    is_cached: bool,
}

impl Chain {
    /// Builds the chain. It opens no connection, so a backend may be down at startup.
    pub fn new(
        config: &Auth,
        keys: Option<Arc<Keys>>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, ConfigError> {
        let plan = plan(config)?;
        if !config.backends.is_empty() && uses(&plan, BackendKind::OAuth2) != keys.is_some() {
            warn!(
                "tokens are refused: they need both `oauth2` in auth.backends and \
                 auth.oauth2.resource_server_id"
            );
        }
        // Each remote backend exists once, with one cache, however often the chain names it.
        let mut remotes: Vec<(BackendKind, Arc<dyn RemoteBackend>)> = Vec::new();
        if uses(&plan, BackendKind::Http) {
            remotes.push((BackendKind::Http, Arc::new(http::HttpBackend::new(&config.http)?)));
        }
        if uses(&plan, BackendKind::Ldap) {
            let backend = ldap::LdapBackend::new(&config.ldap)?;
            remotes.push((BackendKind::Ldap, Arc::new(backend)));
        }
        let with_cache = |(kind, direct): (BackendKind, Arc<dyn RemoteBackend>)| {
            let cached: Arc<dyn RemoteBackend> =
                Arc::new(Cache::new(&direct, &config.cache, &clock));
            (kind, direct, cached)
        };
        let remotes: Vec<_> = remotes.into_iter().map(with_cache).collect();
        let backend = |role: Role| match remotes.iter().find(|(kind, ..)| *kind == role.kind) {
            Some((_, _, cached)) if role.is_cached => Backend::Remote(Arc::clone(cached)),
            Some((_, direct, _)) => Backend::Remote(Arc::clone(direct)),
            None if role.kind == BackendKind::Internal => Backend::Internal,
            None if role.kind == BackendKind::InternalLoopback => Backend::InternalLoopback,
            None => Backend::OAuth2(keys.clone()),
        };
        let entry = |[authn, authz]: [Role; 2]| Entry {
            authn: backend(authn),
            authz: (authz != authn).then(|| backend(authz)),
        };
        Ok(Self { entries: plan.into_iter().map(entry).collect() })
    }
}

impl AuthBackends for Chain {
    fn log_in<'a>(
        &'a self,
        login: &'a LoginRequest<'a>,
        internal: &'a dyn InternalUsers,
    ) -> BoxFuture<'a, LoginResult> {
        self.log_in_client(login, None, internal)
    }

    fn log_in_client<'a>(
        &'a self,
        login: &'a LoginRequest<'a>,
        client: Option<&'a LoginClient>,
        internal: &'a dyn InternalUsers,
    ) -> BoxFuture<'a, LoginResult> {
        Box::pin(async move {
            let mut reason = Refusal::NotApplicable;
            for entry in &self.entries {
                match entry.log_in(login, client, internal).await {
                    Ok(user) => return Ok(user),
                    Err(refusal) if refusal.precedence() > reason.precedence() => reason = refusal,
                    Err(_) => {}
                }
            }
            Err(match reason {
                Refusal::NotApplicable | Refusal::Denied => AuthError::InvalidCredentials.into(),
                Refusal::Unavailable => Unavailable.into(),
                Refusal::Token(error) => AuthError::Token(error).into(),
            })
        })
    }
}

impl Entry {
    async fn log_in(
        &self,
        login: &LoginRequest<'_>,
        client: Option<&LoginClient>,
        internal: &dyn InternalUsers,
    ) -> Result<Arc<User>, Refusal> {
        let user = self.authn.admit(login, client, internal).await?.into_user(&[]);
        let Some(authz) = &self.authz else { return Ok(user) };
        // The internal backend authorises by name. The others check the credentials again.
        let proof = match authz {
            Backend::Internal | Backend::InternalLoopback => Credentials::Certificate,
            Backend::OAuth2(_) | Backend::Remote(_) => login.proof,
        };
        let login = LoginRequest { user: &user.name, proof, ..*login };
        let mut admitted = authz.admit(&login, client, internal).await?;
        if let (Backend::Remote(backend), Admitted::Remote(subject, _)) = (authz, &mut admitted)
            && !backend.authorizes_tags()
        {
            subject.tags.clear();
        }
        // A token must not lend its permissions to another name.
        Some(admitted.into_user(&user.tags))
            .filter(|it| it.name == user.name)
            .ok_or(Refusal::Denied)
    }
}

impl Backend {
    async fn admit(
        &self,
        login: &LoginRequest<'_>,
        client: Option<&LoginClient>,
        internal: &dyn InternalUsers,
    ) -> Result<Admitted, Refusal> {
        let password = match login.proof {
            Credentials::Password(password) => Some(password),
            Credentials::Certificate => None,
        };
        match self {
            Self::InternalLoopback if !login.loopback => Err(Refusal::NotApplicable),
            Self::Internal | Self::InternalLoopback => {
                let user = internal.find(login.user).ok_or(Refusal::NotApplicable)?;
                match password {
                    Some(_) if user.password.is_none() => Err(Refusal::NotApplicable),
                    Some(password) if !internal.verify(&user, password) => Err(Refusal::Denied),
                    _ => Ok(Admitted::Local(user)),
                }
            }
            Self::OAuth2(keys) => {
                let (keys, token) =
                    keys.as_ref().zip(login.token()).ok_or(Refusal::NotApplicable)?;
                let user = keys.authenticate(token).await.map_err(Refusal::Token)?;
                Ok(Admitted::Local(Arc::new(user)))
            }
            Self::Remote(backend) => {
                let account = backend.log_in(login.user, password, client).await;
                let account = account.map_err(|_| Refusal::Unavailable)?.ok_or(Refusal::Denied)?;
                let name = login.user.into();
                let ip = login.ip().into();
                Ok(Admitted::Remote(Subject { name, tags: account.tags, ip }, account.authorizer))
            }
        }
    }
}

impl Admitted {
    /// Returns the user, with `tags` in front of its own.
    fn into_user(self, tags: &[Arc<str>]) -> Arc<User> {
        let merged = |own: &[Arc<str>]| -> Vec<Arc<str>> {
            tags.iter().chain(own.iter().filter(|tag| !tags.contains(tag))).cloned().collect()
        };
        match self {
            Self::Local(user) if tags.is_empty() => user,
            Self::Local(user) => Arc::new(User { tags: merged(&user.tags), ..User::clone(&user) }),
            Self::Remote(subject, authorizer) => {
                let subject = Subject { tags: merged(&subject.tags), ..subject };
                Arc::new(User::with_authorizer(subject, authorizer))
            }
        }
    }
}

impl Refusal {
    fn precedence(&self) -> u8 {
        match self {
            Self::NotApplicable => 0,
            Self::Unavailable => 1,
            Self::Denied => 2,
            Self::Token(_) => 3,
        }
    }
}

/// Returns the authenticating and the authorising backend of each entry.
fn plan(config: &Auth) -> Result<Vec<[Role; 2]>, ConfigError> {
    let default = ["oauth2".to_owned(), "internal".to_owned()];
    let entries = if config.backends.is_empty() { &default[..] } else { &config.backends[..] };
    let key = "auth.cache.cached_backend";
    let role = |kind, index: usize| {
        if kind != BackendKind::Cache {
            return Ok(Role { kind, is_cached: false });
        }
        match parse_entry(key, &config.cache.cached_backend)?[index] {
            BackendKind::Cache => Err(unusable(key, "the cache cannot cache itself")),
            kind => Ok(Role { kind, is_cached: true }),
        }
    };
    let roles = |entry: &String| -> Result<[Role; 2], ConfigError> {
        let [authn, authz] = parse_entry("auth.backends", entry)?;
        Ok([role(authn, 0)?, role(authz, 1)?])
    };
    entries.iter().map(roles).collect()
}

/// Parses `BACKEND` or `AUTHN:AUTHZ`.
fn parse_entry(key: &'static str, entry: &str) -> Result<[BackendKind; 2], ConfigError> {
    let (authn, authz) = entry.split_once(':').unwrap_or((entry, entry));
    let parse = |name| BackendKind::parse(name).map_err(|reason| unusable(key, reason));
    Ok([parse(authn)?, parse(authz)?])
}

fn uses(plan: &[[Role; 2]], kind: BackendKind) -> bool {
    plan.iter().flatten().any(|role| role.kind == kind)
}
