//! Validates OAuth 2 bearer tokens (JWT) and maps their claims to a user.
//!
//! A token's audience selects an [`Audience`], whose [`Provider`] alone may have signed it.
// rabbitmq: rabbitmq_auth_backend_oauth2

mod audience;
mod fetch;
pub mod fuzzing;
mod key;
mod provider;
mod scopes;
pub mod sign_on;
mod signature;

use crate::Clock;
use audience::Audience;
use jsonwebtoken::TokenData;
use jsonwebtoken::dangerous::insecure_decode;
use key::Key;
use leveret_client::http::address::AddressError;
use leveret_config::{NamelessTokens, OAuth2};
use leveret_model::Timestamp;
use leveret_model::auth::{TokenError, TokenValidator, User};
use provider::Provider;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::task::JoinSet;

/// The time for which a login waits for its key. The client then gets a refusal before the default
/// handshake timeout.
const KEY_WAIT: Duration = Duration::from_secs(8);

/// The maximum of `auth.oauth2.leeway`, in seconds.
const LEEWAY_MAX: u32 = 3600;

/// How often the wall clock is checked for a correction.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An error in setting up the signing keys.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// A key file cannot be read.
    #[error("auth.oauth2: cannot read the key file {path}: {source}", path = path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The system error.
        source: std::io::Error,
    },
    /// A key file has no usable key.
    #[error("auth.oauth2: key file {path}: {reason}", path = path.display())]
    NoKeys {
        /// The file's path.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The URL of the key server is invalid.
    #[error("auth.oauth2.jwks_url or issuer: {0}")]
    Address(#[from] AddressError),
    /// No source of keys is configured.
    #[error("auth.oauth2 needs keys: set its issuer, jwks_url, jwks_file or signing_keys")]
    Unset,
    /// A setting is out of range or contradicts another.
    #[error("auth.oauth2.{0}")]
    Setting(String),
}

/// The signing keys and the validation settings.
pub struct Keys {
    audiences: Vec<Audience>,
    /// The providers that the audiences name. The root provider's name is empty.
    providers: BTreeMap<String, Arc<Provider>>,
    verify_issuer: bool,
    leeway_seconds: u64,
    nameless: NamelessTokens,
    /// Logs the first token without a user claim.
    nameless_warning: Once,
    clock: Arc<dyn Clock>,
}

/// The keys in the files of each provider.
pub struct FileKeys(Vec<(Arc<Provider>, Vec<Key>)>);

impl Keys {
    /// Loads the key files. Returns `None` if OAuth 2 is disabled.
    pub fn new(config: &OAuth2, clock: Arc<dyn Clock>) -> Result<Option<Self>, KeysError> {
        if !config.is_enabled() {
            return Ok(None);
        }
        if config.leeway > LEEWAY_MAX {
            return Err(KeysError::Setting(format!("leeway: must be at most {LEEWAY_MAX}")));
        }
        let audiences = Audience::all(config)?;
        let mut providers = BTreeMap::new();
        for Audience { provider: name, .. } in &audiences {
            if !providers.contains_key(name) {
                providers.insert(name.clone(), Arc::new(Provider::new(config, name)?));
            }
        }
        Ok(Some(Self {
            audiences,
            providers,
            verify_issuer: config.verify_issuer,
            leeway_seconds: config.leeway.into(),
            nameless: config.nameless_tokens,
            nameless_warning: Once::new(),
            clock,
        }))
    }

    /// Rereads the key files. [`Self::trust`] applies the result.
    pub fn read_file(&self) -> Result<FileKeys, KeysError> {
        let read = |provider: &Arc<Provider>| Ok((Arc::clone(provider), provider.read_files()?));
        self.providers.values().map(read).collect::<Result<_, _>>().map(FileKeys)
    }

    /// Uses the key files that have changed and are valid.
    pub fn refresh_files(&self) {
        self.providers.values().for_each(|provider| provider.refresh_files());
    }

    /// Replaces the keys from files. Tokens signed with a removed key are rejected from now on.
    pub fn trust(&self, FileKeys(keys): FileKeys) {
        for (provider, keys) in keys {
            provider.trust(keys);
        }
    }

    /// Fetches the key sets, and calls `clock_corrected` whenever the expiry times of tokens have
    /// moved on the process clock. Runs until it is dropped.
    pub async fn run(&self, clock_corrected: impl Fn()) {
        let mut fetching = JoinSet::new();
        for provider in self.providers.values() {
            let provider = Arc::clone(provider);
            fetching.spawn(async move { provider.keep_fetching().await });
        }
        let mut offset_ms = 0;
        loop {
            let latest_ms = self.clock.wall_offset().ms();
            if std::mem::replace(&mut offset_ms, latest_ms) != latest_ms {
                clock_corrected();
            }
            tokio::time::sleep(CLOCK_CHECK_INTERVAL).await;
        }
    }

    /// Validates a token against the wall clock. If it names an unknown key, waits up to
    /// [`KEY_WAIT`] for a fetch of the key set and tries again. The future may be dropped.
    pub async fn authenticate(&self, token: &str) -> Result<User, TokenError> {
        let token = self.open(token)?;
        let key_arrives = token.provider.wait_for_key(&token.unverified.header);
        // Without the key, validation reports it as unknown.
        let _ = tokio::time::timeout(KEY_WAIT, key_arrives).await;
        self.validate(&token)
    }

    /// Parses a token and selects its audience.
    fn open<'a>(&'a self, text: &'a str) -> Result<OpenedToken<'a>, TokenError> {
        let unverified = read_unverified(text)?;
        let audience = Audience::select(&self.audiences, &unverified.claims)?;
        Ok(OpenedToken {
            text,
            unverified,
            audience,
            provider: &self.providers[&audience.provider],
        })
    }

    fn validate(&self, token: &OpenedToken<'_>) -> Result<User, TokenError> {
        let TokenData { header, claims } = &token.unverified;
        let now = jsonwebtoken::get_current_timestamp;
        let expires = seconds(claims, "exp");
        let expired = || TokenError::Expired { at: expires.unwrap_or_default(), now: now() };
        token.provider.verify(token.text, header, expired)?;
        // The library accepts the second of `exp` itself, and has one leeway for both times.
        let expires = expires.ok_or(TokenError::Malformed)?;
        if expires <= now() {
            return Err(expired());
        }
        if !claims["nbf"].is_null() {
            let begins = seconds(claims, "nbf").ok_or(TokenError::Malformed)?;
            if begins > now() + self.leeway_seconds {
                return Err(TokenError::NotYet);
            }
        }
        if self.verify_issuer && !token.provider.is_issuer(claims["iss"].as_str()) {
            return Err(TokenError::Issuer);
        }
        let name = match token.audience.user_name(claims) {
            Some(name) => name,
            None => self.admit_nameless(token.audience)?,
        };
        let expires_at = Timestamp(expires.saturating_mul(1000));
        let (grant, tags) = scopes::grant(token.audience, claims, expires_at)?;
        let grant = grant.on_wall_clock(self.clock.wall_offset().clone());
        Ok(User::from_token(Arc::from(name), tags, grant))
    }

    /// Returns the user name for a token that has none, unless such tokens are refused.
    fn admit_nameless(&self, audience: &Audience) -> Result<&'static str, TokenError> {
        if self.nameless == NamelessTokens::Refuse {
            return Err(TokenError::NoUser);
        }
        self.nameless_warning.call_once(|| {
            tracing::warn!(
                audience = audience.id,
                user = User::NAMELESS,
                "a token has no user claim; all such tokens share one user name, which owns no \
                 connections or jobs; set auth.oauth2.preferred_username_claims, or \
                 auth.oauth2.nameless_tokens = refuse"
            );
        });
        Ok(User::NAMELESS)
    }
}

impl TokenValidator for Keys {
    /// Validates a token against the wall clock, which may differ from `_now`. An unknown key
    /// starts a fetch, but this call does not wait for it.
    fn user(&self, token: &str, _now: Timestamp) -> Result<User, TokenError> {
        let token = self.open(token)?;
        self.validate(&token).inspect_err(|error| {
            if *error == TokenError::UnknownKey {
                token.provider.request_fetch();
            }
        })
    }
}

/// A parsed token whose signature has not been checked.
struct OpenedToken<'a> {
    text: &'a str,
    unverified: TokenData<Value>,
    audience: &'a Audience,
    provider: &'a Provider,
}

/// Parses a token without checking its signature.
fn read_unverified(token: &str) -> Result<TokenData<Value>, TokenError> {
    insecure_decode(token).map_err(|_| TokenError::Malformed)
}

/// Reads a claim in seconds since the Unix epoch. Some issuers include a fraction.
fn seconds(claims: &Value, key: &str) -> Option<u64> {
    let value = claims.get(key)?;
    value.as_u64().or_else(|| value.as_f64().filter(|at| *at >= 0.0).map(|at| at as u64))
}

#[cfg(test)]
mod tests;
