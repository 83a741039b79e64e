//! Bearer tokens (OAuth 2): the keys that they are signed with, from a file and from a server, and what a token says.
// rabbitmq: rabbitmq_auth_backend_oauth2

use crate::config::OAuth2;
use crate::net::http_client::{Address, AddressError};
use axum::body::Bytes;
use hyper::{Method, Request};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use leveret_engine::Timestamp;
use leveret_engine::auth::{Grant, TokenError, Tokens, User};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::Notify;
use tracing::{info, warn};

/// How often keys are asked for.
const REFRESH_EVERY: Duration = Duration::from_secs(300);

/// The least time between two requests, whatever keys tokens name.
const REFRESH_PAUSE: Duration = Duration::from_secs(10);

/// How long one request may take.
const REQUEST_MAX: Duration = Duration::from_secs(10);

/// Where an issuer describes itself, behind its address.
const DESCRIPTION: &str = "/.well-known/openid-configuration";

/// Bytes of a set of keys, at most: some hundred keys.
const SET_BYTES_MAX: usize = 1024 * 1024;

/// Why tokens cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file cannot be read.
    #[error("auth.oauth2.jwks_file: {path}: {source}", path = path.display())]
    Unreadable {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// There is no key in it.
    #[error("auth.oauth2.jwks_file: {path}: {reason}", path = path.display())]
    NoKeys {
        /// Which.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// The address of the server with the keys.
    #[error("auth.oauth2.jwks_url: {0}")]
    Address(#[from] AddressError),
    /// There are no keys at all.
    #[error(
        "auth.oauth2 needs keys: set auth.oauth2.jwks_file, auth.oauth2.jwks_url or auth.oauth2.issuer"
    )]
    Unset,
}

/// A key that tokens are signed with.
pub(crate) struct Key {
    id: Option<String>,
    /// `RS256` and the like, if the set says it.
    algorithm: Option<String>,
    key: DecodingKey,
}

/// Who is asked for keys.
enum Server {
    /// It has them.
    Keys(Address),
    /// It says who has them: an issuer's description of itself.
    Issuer(Address),
}

/// All keys, and what tokens must say.
pub(crate) struct Keys {
    config: OAuth2,
    prefix: String,
    of_file: RwLock<Vec<Key>>,
    of_server: RwLock<Vec<Key>>,
    server: Option<Server>,
    /// A token has named a key that is not known.
    wanted: Notify,
}

impl Keys {
    /// Reads the file; `None` if no tokens are to be read.
    pub(crate) fn of(config: &OAuth2) -> Result<Option<Self>, KeysError> {
        if config.resource_server_id.is_empty() {
            return Ok(None);
        }
        let of_file = of_file(&config.jwks_file)?;
        let server = Server::of(config, of_file.is_empty())?;
        if of_file.is_empty() && server.is_none() {
            return Err(KeysError::Unset);
        }
        let prefix = match &config.scope_prefix {
            prefix if prefix.is_empty() => format!("{}.", config.resource_server_id),
            prefix => prefix.clone(),
        };
        let (of_file, of_server, wanted) = (RwLock::new(of_file), RwLock::default(), Notify::new());
        Ok(Some(Self { config: config.clone(), prefix, of_file, of_server, server, wanted }))
    }

    /// What is in the file now, which [`Self::trust`] puts in force.
    pub(crate) fn read_file(&self) -> Result<Vec<Key>, KeysError> {
        of_file(&self.config.jwks_file)
    }

    /// From now on these are the keys of the file: what another one has signed is refused.
    pub(crate) fn trust(&self, of_file: Vec<Key>) {
        *self.of_file.write().unwrap_or_else(PoisonError::into_inner) = of_file;
    }

    /// Asks the server for its keys, again and again. Ends at once if there is none.
    pub(crate) async fn refresh(&self) {
        let Some(server) = &self.server else { return };
        loop {
            let asked = tokio::time::timeout(REQUEST_MAX, server.ask(&self.config)).await;
            match asked.unwrap_or_else(|_| Err("it takes too long".to_owned())) {
                Ok(keys) => {
                    info!(url = %server.address().uri, keys = keys.len(), "signing keys of tokens");
                    *self.of_server.write().unwrap_or_else(PoisonError::into_inner) = keys;
                }
                Err(reason) => warn!(
                    url = %server.address().uri, %reason,
                    "no signing keys of tokens (auth.oauth2.jwks_url); those that are known still count"
                ),
            }
            tokio::time::sleep(REFRESH_PAUSE).await;
            let rest = REFRESH_EVERY.saturating_sub(REFRESH_PAUSE);
            let _ = tokio::time::timeout(rest, self.wanted.notified()).await;
        }
    }

    /// What a token says, if its signature is that of one of the keys it may be signed with.
    fn claims(&self, token: &str) -> Result<Value, TokenError> {
        let header = decode_header(token).map_err(|_| TokenError::Malformed)?;
        let algorithm = format!("{:?}", header.alg);
        let mut validation = Validation::new(header.alg);
        // Times and audience are looked at here, by the broker's clock and settings.
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let fits = |key: &&Key| {
            (header.kid.is_none() || key.id.is_none() || header.kid == key.id)
                && key.algorithm.as_ref().is_none_or(|own| *own == algorithm)
        };
        let [of_file, of_server] = [&self.of_file, &self.of_server]
            .map(|keys| keys.read().unwrap_or_else(PoisonError::into_inner));
        let mut found = false;
        for key in of_file.iter().chain(of_server.iter()).filter(fits) {
            found = true;
            if let Ok(read) = decode::<Value>(token, &key.key, &validation) {
                return Ok(read.claims);
            }
        }
        if found {
            return Err(TokenError::Signature);
        }
        self.wanted.notify_one();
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
        let names_us = words(claims.get("aud")).contains(&&*self.config.resource_server_id);
        if self.config.verify_aud && !names_us {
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

impl Tokens for Keys {
    fn user(&self, token: &str, now: Timestamp) -> Result<User, TokenError> {
        let claims = self.claims(token)?;
        let expires_at = self.check(&claims, now)?;
        let name = self.name(&claims).ok_or(TokenError::NoUser)?;
        let further = self.config.additional_scopes_key.iter().map(String::as_str);
        let scopes = ["scope"].into_iter().chain(further).flat_map(|key| words(claims.get(key)));
        let ours = scopes.filter_map(|scope| scope.strip_prefix(&*self.prefix));
        let (grant, tags) = Grant::of(ours, expires_at);
        Ok(User::of_token(Arc::from(name), tags, grant))
    }
}

/// Seconds since 1970; some write them with a fraction.
fn seconds(claims: &Value, key: &str) -> Option<u64> {
    let value = claims.get(key)?;
    value.as_u64().or_else(|| value.as_f64().filter(|at| *at >= 0.0).map(|at| at as u64))
}

/// The words of a text, or of a list of texts.
fn words(value: Option<&Value>) -> Vec<&str> {
    match value {
        Some(Value::String(text)) => text.split_whitespace().collect(),
        Some(Value::Array(list)) => {
            list.iter().filter_map(Value::as_str).flat_map(str::split_whitespace).collect()
        }
        _ => Vec::new(),
    }
}

/// The keys in a file; none if no file is named.
fn of_file(path: &Path) -> Result<Vec<Key>, KeysError> {
    if path.as_os_str().is_empty() {
        return Ok(Vec::new());
    }
    let named = || path.to_owned();
    let bytes =
        std::fs::read(path).map_err(|source| KeysError::Unreadable { path: named(), source })?;
    read(&bytes).map_err(|reason| KeysError::NoKeys { path: named(), reason })
}

impl Server {
    /// The server that is configured; where neither a server nor a file is, the issuer.
    fn of(config: &OAuth2, no_file: bool) -> Result<Option<Self>, KeysError> {
        if !config.jwks_url.is_empty() {
            return Ok(Some(Self::Keys(address(config, &config.jwks_url)?)));
        }
        if config.issuer.is_empty() || !no_file {
            return Ok(None);
        }
        let url = format!("{}{DESCRIPTION}", config.issuer.trim_end_matches('/'));
        Ok(Some(Self::Issuer(address(config, &url)?)))
    }

    fn address(&self) -> &Address {
        match self {
            Self::Keys(address) | Self::Issuer(address) => address,
        }
    }

    async fn ask(&self, config: &OAuth2) -> Result<Vec<Key>, String> {
        let bytes = get(self.address()).await?;
        if matches!(self, Self::Keys(_)) {
            return read(&bytes);
        }
        let description: Value = serde_json::from_slice(&bytes).map_err(|e| e.to_string())?;
        let url =
            description.get("jwks_uri").and_then(Value::as_str).ok_or("it has no jwks_uri")?;
        read(&get(&address(config, url).map_err(|e| e.to_string())?).await?)
    }
}

fn address(config: &OAuth2, url: &str) -> Result<Address, AddressError> {
    Address::of(url, &config.cacertfile, "auth.oauth2.cacertfile")
}

async fn get(address: &Address) -> Result<Bytes, String> {
    let request = Request::builder().method(Method::GET);
    let (status, bytes) = address.send(request, String::new(), SET_BYTES_MAX).await?;
    if status.is_success() { Ok(bytes) } else { Err(format!("it answered {status}")) }
}

/// The keys of a JSON Web Key Set that signatures can be checked with; others are left out.
fn read(bytes: &[u8]) -> Result<Vec<Key>, String> {
    let set: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let all = set.get("keys").and_then(Value::as_array).ok_or("it has no list of keys")?;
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
    if keys.is_empty() { Err("none of its keys can be used".to_owned()) } else { Ok(keys) }
}

#[cfg(test)]
mod tests;
