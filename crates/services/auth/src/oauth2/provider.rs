//! An identity provider: its signing keys from files and from its server, and the signature check.

use super::KeysError;
use super::fetch::KeyServer;
use super::key::{Key, read_inline, read_pem, read_set};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, Header, Validation};
use leveret_config::{OAuth2, OAuthProvider};
use leveret_model::auth::TokenError;
use leveret_tls::FileWatch;
use parking_lot::{Mutex, RwLock};
use std::path::{Path, PathBuf};

/// The standard algorithms that the JWT library lacks. They may be listed, and match no token.
const UNSUPPORTED_ALGORITHMS: [&str; 5] = ["ES256K", "ES512", "Ed25519", "Ed25519ph", "Ed448"];

/// An identity provider.
pub(super) struct Provider {
    config: OAuthProvider,
    /// The accepted algorithms; empty accepts all.
    algorithms: Vec<Algorithm>,
    server: Option<KeyServer>,
    keys: RwLock<KnownKeys>,
    watch: Mutex<FileWatch>,
}

struct KnownKeys {
    from_files: Vec<Key>,
    from_server: Vec<Key>,
}

impl Provider {
    /// Sets up an entry of `oauth_providers`, or the root provider if `name` is empty.
    pub(super) fn new(all: &OAuth2, name: &str) -> Result<Self, KeysError> {
        let config = match all.oauth_providers.get(name) {
            Some(config) => config.clone(),
            None if name.is_empty() => all.root_provider(),
            None => return Err(KeysError::Setting(format!("oauth_providers has no `{name}`"))),
        };
        let watch = Mutex::new(FileWatch::new(&paths(&config)));
        let from_files = read_files(&config)?;
        let server = KeyServer::new(&config)?;
        if from_files.is_empty() && server.is_none() {
            return Err(KeysError::Unset);
        }
        let keys = RwLock::new(KnownKeys { from_files, from_server: Vec::new() });
        Ok(Self { algorithms: algorithms(&config.algorithms)?, config, server, keys, watch })
    }

    /// Rereads the key files. [`Self::trust`] applies the result.
    pub(super) fn read_files(&self) -> Result<Vec<Key>, KeysError> {
        read_files(&self.config)
    }

    /// Uses the key files if they have changed and are valid.
    pub(super) fn refresh_files(&self) {
        let renewed = self.watch.lock().reload(&paths(&self.config), || self.read_files());
        if let Some(keys) = renewed {
            self.trust(keys);
        }
    }

    /// Replaces the keys from files.
    pub(super) fn trust(&self, keys: Vec<Key>) {
        self.keys.write().from_files = keys;
    }

    /// Fetches the key set periodically and on request. Returns at once if there is no server.
    pub(super) async fn keep_fetching(&self) {
        let Some(server) = &self.server else { return };
        let is_hmac =
            |a: &Algorithm| matches!(a, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
        let wants_secrets = self.algorithms.iter().any(is_hmac);
        let store = |mut fetched: Vec<Key>| {
            // A key set is usually public, so any reader could sign with a secret in it.
            fetched.retain(|key| wants_secrets || !key.is_secret);
            let known = &mut self.keys.write().from_server;
            let has_new = fetched.iter().any(|key| known.iter().all(|old| old.id != key.id));
            *known = fetched;
            has_new
        };
        server.run(store).await;
    }

    /// Asks for a fetch of the key set without waiting for it.
    pub(super) fn request_fetch(&self) {
        if let Some(server) = &self.server {
            server.request();
        }
    }

    /// Waits until the header's key is known, or is missing from a fetch that began after the call.
    pub(super) async fn wait_for_key(&self, header: &Header) {
        let is_known = || self.candidates(&self.keys.read(), header).next().is_some();
        if let Some(server) = &self.server
            && self.accepts(header.alg)
            && !is_known()
        {
            server.fetch_unless(is_known).await;
        }
    }

    /// Checks a token's signature, and then its `exp` against the wall clock.
    pub(super) fn verify(
        &self,
        token: &str,
        header: &Header,
        expired: impl Fn() -> TokenError,
    ) -> Result<(), TokenError> {
        if !self.accepts(header.alg) {
            return Err(TokenError::Signature);
        }
        // This requires `exp`. The audience has already selected the provider.
        let mut validation = Validation::new(header.alg);
        (validation.leeway, validation.validate_aud) = (0, false);
        let mut refusal = TokenError::UnknownKey;
        for key in self.candidates(&self.keys.read(), header) {
            refusal = TokenError::Signature;
            if key.algorithm.is_some_and(|own| own != header.alg) {
                continue;
            }
            match super::signature::verify(token, &key.key, &validation).map_err(Error::into_kind) {
                Ok(()) => return Ok(()),
                Err(ErrorKind::ExpiredSignature) => return Err(expired()),
                Err(ErrorKind::MissingRequiredClaim(_)) => return Err(TokenError::Malformed),
                Err(_) => {}
            }
        }
        Err(refusal)
    }

    /// Returns whether an `iss` claim names this provider. Without an issuer, any claim does.
    pub(super) fn is_issuer(&self, claim: Option<&str>) -> bool {
        let issuer = &*self.config.issuer;
        // Entra ID's version 1 access tokens name the same tenant under another host.
        let tenant = issuer.strip_suffix("/v2.0").and_then(|url| url.rsplit('/').next());
        let version_1 = tenant.map(|tenant| format!("https://sts.windows.net/{tenant}/"));
        issuer.is_empty()
            || claim.is_some_and(|iss| iss == issuer || version_1.as_deref() == Some(iss))
    }

    fn accepts(&self, algorithm: Algorithm) -> bool {
        self.algorithms.is_empty() || self.algorithms.contains(&algorithm)
    }

    /// Returns the keys that a header may refer to.
    fn candidates<'a>(
        &'a self,
        keys: &'a KnownKeys,
        header: &'a Header,
    ) -> impl Iterator<Item = &'a Key> {
        let default = Some(&self.config.default_key).filter(|id| !id.is_empty());
        let id = header.kid.as_ref().or(default);
        let all = keys.from_files.iter().chain(&keys.from_server);
        all.filter(move |key| id.is_none() || key.id.is_none() || key.id.as_ref() == id)
    }
}

fn algorithms(names: &[String]) -> Result<Vec<Algorithm>, KeysError> {
    let unsupported = |name| KeysError::Setting(format!("algorithms: {name} is not supported"));
    let usable = names.iter().filter(|name| !UNSUPPORTED_ALGORITHMS.contains(&name.as_str()));
    let parsed = usable.map(|name| name.parse().map_err(|_| unsupported(name)));
    let parsed: Vec<Algorithm> = parsed.collect::<Result<_, _>>()?;
    match names.first() {
        Some(name) if parsed.is_empty() => Err(unsupported(name)),
        _ => Ok(parsed),
    }
}

fn paths(config: &OAuthProvider) -> Vec<PathBuf> {
    let all = config.signing_keys.values().chain([&config.jwks_file]);
    all.filter(|path| !path.as_os_str().is_empty()).cloned().collect()
}

fn read_files(config: &OAuthProvider) -> Result<Vec<Key>, KeysError> {
    let mut keys = Vec::new();
    if !config.jwks_file.as_os_str().is_empty() {
        keys = read_file(&config.jwks_file, |bytes| {
            read_set(leveret_text::decode_text(bytes).as_bytes())
        })?;
    }
    for (id, path) in &config.signing_keys {
        keys.push(read_file(path, |bytes| read_pem(id, bytes))?);
    }
    for (id, text) in &config.inline_keys {
        let invalid = |reason| KeysError::Setting(format!("inline_keys.{id}: {reason}"));
        keys.push(read_inline(id, &text.0).map_err(invalid)?);
    }
    Ok(keys)
}

fn read_file<T>(path: &Path, parse: impl Fn(&[u8]) -> Result<T, String>) -> Result<T, KeysError> {
    let bytes = std::fs::read(path)
        .map_err(|source| KeysError::Unreadable { path: path.to_owned(), source })?;
    parse(&bytes).map_err(|reason| KeysError::NoKeys { path: path.to_owned(), reason })
}
