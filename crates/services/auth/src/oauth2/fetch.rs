//! Fetches a provider's key set, periodically and when a token names an unknown key.
//!
//! One task makes all requests, so logins share them. It limits their rate by pausing: a login
//! that needs a fetch waits for it, and is never refused because of another login's bogus key id.
// spec: OpenID Connect Core 10.1.1

use super::key::{Key, read_set};
use bytes::Bytes;
use leveret_client::http::address::{Address, AddressError};
use leveret_client::http::{HttpUrl, Method, Redirects, Trust, UrlError, header, send};
use leveret_config::OAuthProvider;
use serde_json::Value;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

/// The interval between fetches that no login asked for.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// That interval after a failed fetch.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a fetch. It doubles from the minimum to the maximum while fetches bring no new
/// key.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The path of the OpenID Connect discovery document, relative to the issuer.
const DISCOVERY_PATH: &str = ".well-known/openid-configuration";

/// The size limit of a key set or discovery document in bytes, enough for several hundred keys.
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// The server that publishes a key set.
pub(super) struct KeyServer {
    address: Address,
    /// Whether the address is that of a discovery document, which names the key set.
    discovers: bool,
    fetches: watch::Sender<Fetches>,
}

/// The progress of the fetches, which are numbered from 1.
#[derive(Clone, Copy, Default)]
struct Fetches {
    requested: u64,
    started: u64,
    finished: u64,
}

impl KeyServer {
    /// Returns the server at `jwks_url`, or else at `issuer` unless there is a `jwks_file`.
    pub(super) fn new(config: &OAuthProvider) -> Result<Option<Self>, AddressError> {
        let discovers = config.jwks_url.is_empty();
        if discovers && (config.issuer.is_empty() || !config.jwks_file.as_os_str().is_empty()) {
            return Ok(None);
        }
        let url = if discovers { &config.issuer } else { &config.jwks_url };
        let mut address = match Address::parse(url, trust(config), Redirects::Any) {
            // Beside key files, the issuer may be a plain name.
            Err(AddressError::Url(_))
                if discovers && config.signing_keys.len() + config.inline_keys.len() > 0 =>
            {
                return Ok(None);
            }
            address => address?,
        };
        if discovers {
            address.url = discovery_url(address.url, config);
        }
        Ok(Some(Self { address, discovers, fetches: watch::Sender::default() }))
    }

    /// Asks for a fetch that starts after this call, and returns its number.
    pub(super) fn request(&self) -> u64 {
        let mut number = 0;
        self.fetches.send_if_modified(|fetches| {
            number = fetches.started + 1;
            std::mem::replace(&mut fetches.requested, number) != number
        });
        number
    }

    /// Requests a fetch and waits for its end, or until an earlier one makes `is_done` true.
    pub(super) async fn fetch_unless(&self, is_done: impl Fn() -> bool) {
        let mut progress = self.fetches.subscribe();
        let number = self.request();
        while progress.borrow_and_update().finished < number && !is_done() {
            // The sender is part of `self`, so it is not dropped.
            let _ = progress.changed().await;
        }
    }

    /// Fetches until it is dropped. `store` takes each key set and returns whether it has a new
    /// key.
    pub(super) async fn run(&self, store: impl Fn(Vec<Key>) -> bool) {
        let url = &self.address.url;
        let mut progress = self.fetches.subscribe();
        let mut pause = PAUSE_MIN;
        let mut is_healthy = true;
        loop {
            self.fetches.send_modify(|fetches| fetches.started += 1);
            let stored = self.fetch().await.map(|keys| (keys.len(), store(keys)));
            self.fetches.send_modify(|fetches| fetches.finished += 1);
            match &stored {
                Ok((keys, has_new)) if *has_new || !is_healthy => {
                    info!(%url, keys, "fetched OAuth 2 signing keys");
                    pause = PAUSE_MIN;
                }
                Err(reason) if is_healthy => {
                    warn!(%url, reason, "cannot fetch OAuth 2 signing keys; keeping the known keys");
                }
                outcome => debug!(%url, ?outcome, "no new OAuth 2 signing keys"),
            }
            is_healthy = stored.is_ok();
            sleep(pause).await;
            let interval = if is_healthy { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            let request = progress.wait_for(|fetches| fetches.requested > fetches.started);
            let is_requested = timeout(interval, request).await.is_ok();
            pause = if is_requested { PAUSE_MAX.min(pause * 2) } else { PAUSE_MIN };
        }
    }

    async fn fetch(&self) -> Result<Vec<Key>, String> {
        let mut document = self.get(&self.address.url).await?;
        if self.discovers {
            document = self.get(&key_set_url(&self.address.url, &document)?).await?;
        }
        read_set(&document)
    }

    async fn get(&self, url: &HttpUrl) -> Result<Bytes, String> {
        let request = self.address.client.request(Method::GET, url);
        let request = request.header(header::ACCEPT, "application/json, */*;q=0.9");
        match send(request, DOCUMENT_BYTES_MAX).await {
            Ok(response) if response.status.is_success() => Ok(response.body),
            Ok(response) => Err(format!("{url}: HTTP status {}", response.status)),
            Err(error) => Err(format!("{url}: {error}")),
        }
    }
}

/// Returns the verification of a provider's certificate.
pub(super) fn trust(config: &OAuthProvider) -> Trust {
    if config.verify_peer {
        Trust::file_or_system(&config.cacertfile, "auth.oauth2.cacertfile")
    } else {
        Trust::AnyCertificate
    }
}

/// Returns the URL of a provider's discovery document below `base`.
pub(super) fn discovery_url(base: HttpUrl, config: &OAuthProvider) -> HttpUrl {
    let path = Some(&*config.discovery_endpoint_path).filter(|path| !path.is_empty());
    let query = config.discovery_endpoint_params.iter().map(|(k, v)| (&**k, &**v));
    base.with_path(path.unwrap_or(DISCOVERY_PATH)).with_query(query)
}

/// Returns the `jwks_uri` of the discovery document from `source`.
fn key_set_url(source: &HttpUrl, document: &[u8]) -> Result<HttpUrl, String> {
    let document: Value = serde_json::from_slice(document).map_err(|error| error.to_string())?;
    let url = document["jwks_uri"].as_str().ok_or("the discovery document has no jwks_uri")?;
    let url: HttpUrl = url.parse().map_err(|error: UrlError| error.to_string())?;
    if source.is_https() && !url.is_https() {
        return Err(format!("the jwks_uri of an https issuer must be https, not {url}"));
    }
    let is_same_origin = url.as_url().origin() == source.as_url().origin();
    let login = if is_same_origin { source.credentials() } else { None };
    Ok(url.with_credentials(login.map(|(user, password)| (user.to_owned(), password.to_owned()))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_keeps_https_and_keeps_credentials_on_their_server() {
        let source = "https://u:p@id/realm".parse().unwrap();
        let find = |url| key_set_url(&source, format!(r#"{{"jwks_uri":"{url}"}}"#).as_bytes());
        assert_eq!(find("https://id/keys").unwrap().credentials(), Some(("u", "p")));
        assert_eq!(find("https://cdn/keys").unwrap().credentials(), None);
        assert!(find("http://id/keys").unwrap_err().contains("must be https"));
        assert!(find("file:///keys").is_err());
    }
}
