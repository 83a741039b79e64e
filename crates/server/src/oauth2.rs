//! Validates OAuth 2 bearer tokens (JWT) against signing keys from a file or a JWKS server, and
//! maps their claims to a user.
// rabbitmq: rabbitmq_auth_backend_oauth2

use crate::config::OAuth2;
use crate::net::http_client::{Address, AddressError};
use axum::body::Bytes;
use hyper::{Method, Request};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use leveret_engine::Timestamp;
use leveret_engine::auth::{Grant, TokenError, TokenValidator, User};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::Notify;
use tracing::{info, warn};

/// How often the keys are fetched.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// The minimum interval between fetches, even if tokens name unknown keys.
const REFRESH_PAUSE: Duration = Duration::from_secs(10);

/// The timeout of one fetch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The path of the OpenID Connect discovery document, relative to the issuer.
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// The size limit of a key set in bytes, enough for several hundred keys.
const SET_BYTES_MAX: usize = 1024 * 1024;

/// An error in setting up the signing keys.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The JWKS file cannot be read.
    #[error("auth.oauth2.jwks_file: {path}: {source}", path = path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The system error.
        source: std::io::Error,
    },
    /// The JWKS file has no usable key.
    #[error("auth.oauth2.jwks_file: {path}: {reason}", path = path.display())]
    NoKeys {
        /// The file's path.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The URL of the key server is invalid.
    #[error("auth.oauth2.jwks_url: {0}")]
    Address(#[from] AddressError),
    /// No source of keys is configured.
    #[error(
        "auth.oauth2 needs keys: set auth.oauth2.jwks_file, auth.oauth2.jwks_url or auth.oauth2.issuer"
    )]
    Unset,
}

/// A signing key.
pub(crate) struct Key {
    id: Option<String>,
    /// The algorithm, such as `RS256`, if the key set specifies one.
    algorithm: Option<String>,
    key: DecodingKey,
}

/// A remote source of signing keys.
enum KeySource {
    /// A JWKS URL.
    Keys(Address),
    /// A discovery document, which names the JWKS URL.
    Issuer(Address),
}

/// The signing keys and the validation settings.
pub(crate) struct Keys {
    config: OAuth2,
    prefix: String,
    file_keys: RwLock<Vec<Key>>,
    server_keys: RwLock<Vec<Key>>,
    source: Option<KeySource>,
    /// Notified when a token names an unknown key, to trigger an early fetch.
    unknown_key: Notify,
    /// Notified after each fetch.
    fetched: Notify,
}

impl Keys {
    /// Loads the JWKS file. Returns `None` if OAuth 2 is disabled.
    pub(crate) fn new(config: &OAuth2) -> Result<Option<Self>, KeysError> {
        if config.resource_server_id.is_empty() {
            return Ok(None);
        }
        let file_keys = read_key_file(&config.jwks_file)?;
        let source = KeySource::new(config, file_keys.is_empty())?;
        if file_keys.is_empty() && source.is_none() {
            return Err(KeysError::Unset);
        }
        let prefix = match &config.scope_prefix {
            prefix if prefix.is_empty() => format!("{}.", config.resource_server_id),
            prefix => prefix.clone(),
        };
        let (file_keys, server_keys, unknown_key) =
            (RwLock::new(file_keys), RwLock::default(), Notify::new());
        Ok(Some(Self {
            config: config.clone(),
            prefix,
            file_keys,
            server_keys,
            source,
            unknown_key,
            fetched: Notify::new(),
        }))
    }

    /// Rereads the JWKS file. [`Self::trust`] applies the result.
    pub(crate) fn read_file(&self) -> Result<Vec<Key>, KeysError> {
        read_key_file(&self.config.jwks_file)
    }

    /// Replaces the keys from the file. Tokens signed with a removed key are rejected from now on.
    pub(crate) fn trust(&self, file_keys: Vec<Key>) {
        *self.file_keys.write().unwrap_or_else(PoisonError::into_inner) = file_keys;
    }

    /// Fetches the keys periodically. Returns immediately if no server is configured.
    pub(crate) async fn refresh(&self) {
        let Some(source) = &self.source else { return };
        loop {
            let fetched = tokio::time::timeout(FETCH_TIMEOUT, source.fetch(&self.config)).await;
            match fetched.unwrap_or_else(|_| Err("timed out".to_owned())) {
                Ok(keys) => {
                    info!(url = %source.address().uri, keys = keys.len(), "fetched OAuth 2 signing keys");
                    *self.server_keys.write().unwrap_or_else(PoisonError::into_inner) = keys;
                }
                Err(reason) => warn!(
                    url = %source.address().uri, %reason,
                    "cannot fetch OAuth 2 signing keys (auth.oauth2.jwks_url); keeping the known keys"
                ),
            }
            self.fetched.notify_waiters();
            tokio::time::sleep(REFRESH_PAUSE).await;
            let rest = REFRESH_INTERVAL.saturating_sub(REFRESH_PAUSE);
            let _ = tokio::time::timeout(rest, self.unknown_key.notified()).await;
        }
    }

    /// Validates a token against the wall clock. If it names an unknown key, fetches the key set
    /// and tries again.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<User, TokenError> {
        let validate = || self.user(token, crate::clock::Clock::start().now());
        let fetched = self.fetched.notified();
        match validate() {
            Err(TokenError::UnknownKey) if self.source.is_some() => {
                let _ = tokio::time::timeout(REFRESH_PAUSE + FETCH_TIMEOUT, fetched).await;
                validate()
            }
            outcome => outcome,
        }
    }

    /// Verifies a token's signature against the matching keys and returns its claims.
    fn claims(&self, token: &str) -> Result<Value, TokenError> {
        let header = decode_header(token).map_err(|_| TokenError::Malformed)?;
        let algorithm = format!("{:?}", header.alg);
        let mut validation = Validation::new(header.alg);
        // Times and audience are checked separately, with the broker's clock and settings.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let matches = |key: &&Key| {
            (header.kid.is_none() || key.id.is_none() || header.kid == key.id)
                && key.algorithm.as_ref().is_none_or(|own| *own == algorithm)
        };
        let [file_keys, server_keys] = [&self.file_keys, &self.server_keys]
            .map(|keys| keys.read().unwrap_or_else(PoisonError::into_inner));
        let mut found = false;
        for key in file_keys.iter().chain(server_keys.iter()).filter(matches) {
            found = true;
            if let Ok(read) = decode::<Value>(token, &key.key, &validation) {
                return Ok(read.claims);
            }
        }
        if found {
            return Err(TokenError::Signature);
        }
        self.unknown_key.notify_one();
        Err(TokenError::UnknownKey)
    }

    fn check(&self, claims: &Value, now: Timestamp) -> Result<Option<Timestamp>, TokenError> {
        let now = now.seconds();
        let expires = seconds(claims, "exp");
        if let Some(at) = expires.filter(|at| *at <= now) {
            return Err(TokenError::Expired { at, now });
        }
        if seconds(claims, "nbf").is_some_and(|from| from > now) {
            return Err(TokenError::NotYet);
        }
        let issuer = claims.get("iss").and_then(Value::as_str);
        if !self.config.issuer.is_empty() && issuer != Some(&self.config.issuer) {
            return Err(TokenError::Issuer);
        }
        let has_audience = words(claims.get("aud")).contains(&&*self.config.resource_server_id);
        if self.config.verify_aud && !has_audience {
            return Err(TokenError::Audience);
        }
        Ok(expires.map(|at| Timestamp(at.saturating_mul(1000))))
    }

    fn name<'a>(&self, claims: &'a Value) -> Option<&'a str> {
        let preferred = self.config.preferred_username_claims.iter().map(String::as_str);
        let mut all = preferred.chain(["sub", "client_id"]);
        all.find_map(|claim| claims.get(claim)?.as_str().filter(|name| !name.is_empty()))
    }
}

impl TokenValidator for Keys {
    fn user(&self, token: &str, now: Timestamp) -> Result<User, TokenError> {
        let claims = self.claims(token)?;
        let expires_at = self.check(&claims, now)?;
        let name = self.name(&claims).ok_or(TokenError::NoUser)?;
        let further = self.config.additional_scopes_key.iter().map(String::as_str);
        let scopes = ["scope"].into_iter().chain(further).flat_map(|key| words(claims.get(key)));
        let ours = scopes.filter_map(|scope| scope.strip_prefix(&*self.prefix));
        let (grant, tags) = Grant::from_scopes(ours, expires_at);
        Ok(User::from_token(Arc::from(name), tags, grant))
    }
}

/// Reads a claim in seconds since the Unix epoch. Some issuers include a fraction.
fn seconds(claims: &Value, key: &str) -> Option<u64> {
    let value = claims.get(key)?;
    value.as_u64().or_else(|| value.as_f64().filter(|at| *at >= 0.0).map(|at| at as u64))
}

/// Splits a string, or each string of a list, at whitespace.
fn words(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::String(text)) => text.split_whitespace().collect(),
        Some(Value::Array(list)) => {
            list.iter().filter_map(Value::as_str).flat_map(str::split_whitespace).collect()
        }
        _ => Vec::new(),
    }
}

/// Reads the keys of a JWKS file. An empty path yields none.
fn read_key_file(path: &Path) -> Result<Vec<Key>, KeysError> {
    if path.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let named = || path.to_owned();
    let bytes =
        std::fs::read(path).map_err(|source| KeysError::Unreadable { path: named(), source })?;
    read(&bytes).map_err(|reason| KeysError::NoKeys { path: named(), reason })
}

impl KeySource {
    /// Returns the configured JWKS URL, or the issuer if there is neither a URL nor a file.
    fn new(config: &OAuth2, no_file: bool) -> Result<Option<Self>, KeysError> {
        if !config.jwks_url.is_empty() {
            return Ok(Some(Self::Keys(address(config, &config.jwks_url)?)));
        }
        if config.issuer.is_empty() || !no_file {
            return Ok(None);
        }
        let url = format!("{}{DISCOVERY_PATH}", config.issuer.trim_end_matches('/'));
        Ok(Some(Self::Issuer(address(config, &url)?)))
    }

    fn address(&self) -> &Address {
        match self {
            Self::Keys(address) | Self::Issuer(address) => address,
        }
    }

    async fn fetch(&self, config: &OAuth2) -> Result<Vec<Key>, String> {
        let bytes = get(self.address()).await?;
        if matches!(self, Self::Keys(_)) {
            return read(&bytes);
        }
        let discovery: Value = serde_json::from_slice(&bytes).map_err(|e| e.to_string())?;
        let url = discovery
            .get("jwks_uri")
            .and_then(Value::as_str)
            .ok_or("the discovery document has no jwks_uri")?;
        read(&get(&address(config, url).map_err(|e| e.to_string())?).await?)
    }
}

fn address(config: &OAuth2, url: &str) -> Result<Address, AddressError> {
    Address::parse(url, &config.cacertfile, "auth.oauth2.cacertfile")
}

async fn get(address: &Address) -> Result<Bytes, String> {
    let request = Request::builder().method(Method::GET);
    let (status, bytes) = address.send(request, String::new(), SET_BYTES_MAX).await?;
    if status.is_success() { Ok(bytes) } else { Err(format!("HTTP status {status}")) }
}

/// Parses a JSON Web Key Set, skipping keys that cannot verify signatures.
fn read(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let all = set.get("keys").and_then(Value::as_array).ok_or("the key set has no `keys` array")?;
    let keys = all.iter().filter_map(|key| {
        let jwk: Jwk = serde_json::from_value(key.clone()).ok()?;
        if jwk.common.public_key_use == Some(PublicKeyUse::Encryption) {
            return None;
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let algorithm = jwk.common.key_algorithm.map(|algorithm| algorithm.to_string());
        Some(Key { id: jwk.common.key_id, algorithm, key })
    });
    let keys: Vec<Key> = keys.collect();
    if keys.is_empty() { Err("the key set has no usable key".to_owned()) } else { Ok(keys) }
}

#[cfg(test)]
mod tests;
