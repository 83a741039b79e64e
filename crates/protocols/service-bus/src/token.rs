//! Shared access signatures: `SharedAccessSignature sr=URI&sig=SIG&se=EXPIRY&skn=NAME`, where `SIG`
//! is the HMAC-SHA256 of `URI` as sent, a line feed and `EXPIRY`.

use crate::address::{after_host, path_of};
use crate::authorization::Holder;
use crate::{AuthorizationRule, Claims, Right, SealedRules};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_model::{AuthError, Timestamp, Topology, Vhost};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ring::hmac;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The name of the public key of Microsoft's emulator.
pub const EMULATOR_KEY_NAME: &str = "RootManageSharedAccessKey";

/// The secret of that key.
pub const EMULATOR_KEY_SECRET: &str = "SAS_KEY_VALUE";

const PREFIX: &str = "SharedAccessSignature ";

/// The longest token.
const TOKEN_BYTES_MAX: usize = 4096;

/// A key, whose tokens act as a user in a vhost. Its secret cannot be read back.
#[derive(Clone)]
pub struct SasKey {
    /// The name by which a token refers to the key.
    pub name: Arc<str>,
    /// The user.
    pub user: Arc<str>,
    /// The vhost.
    pub vhost: Arc<str>,
    secret: hmac::Key,
}

/// All keys of a broker.
#[derive(Clone, Debug, Default)]
pub struct SasKeys(Vec<SasKey>);

/// The rights that a valid token gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The name of the configured key that has signed the token, or has sealed its rule.
    pub key_name: Arc<str>,
    /// The key's user.
    pub user: Arc<str>,
    /// The key's vhost.
    pub vhost: Arc<str>,
    /// The path of the entities that the token is for; empty for all.
    pub scope: String,
    /// The end of the token's validity.
    pub expires_at: Timestamp,
    /// `Some` if the key of an entity's rule has signed it.
    pub claims: Option<Claims>,
}

/// Why a token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is not a shared access signature.
    #[error("MalformedToken: The token is not a shared access signature.")]
    Malformed,
    /// No key has signed it. An unknown key name is not told apart.
    #[error("InvalidSignature: The token has an invalid signature.")]
    InvalidSignature,
    /// It is authentic, but no longer valid.
    #[error("ExpiredToken: The token is expired.")]
    Expired,
    /// Its key is locked out at the client's address, whether or not it is valid.
    #[error("TooManyFailures: Too many tokens were refused. Try again in a minute.")]
    LockedOut,
}

impl SasKey {
    /// Creates a key. The HMAC uses the bytes of `secret` as they are, also if they are base64.
    #[must_use]
    pub fn new(name: &str, secret: &str, user: &str, vhost: &str) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Self { name: name.into(), user: user.into(), vhost: vhost.into(), secret }
    }

    /// Whether this is the key's secret. The comparison takes constant time.
    #[must_use]
    pub fn has_secret(&self, secret: &[u8]) -> bool {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), PREFIX.as_bytes());
        hmac::verify(&self.secret, PREFIX.as_bytes(), tag.as_ref()).is_ok()
    }

    /// Returns a secret for another purpose. No signature reveals it, because the text of a token
    /// has a line feed.
    pub(crate) fn derive(&self, purpose: &str) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&self.secret, purpose.as_bytes()).as_ref())
    }

    /// Returns a token, as a client makes it.
    #[must_use]
    pub fn sign(&self, resource_uri: &str, expires_at_s: u64) -> String {
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let resource = encode(resource_uri);
        let name = encode(&self.name);
        let tag = hmac::sign(&self.secret, format!("{resource}\n{expires_at_s}").as_bytes());
        let signature = encode(&STANDARD.encode(tag));
        format!("{PREFIX}sr={resource}&sig={signature}&se={expires_at_s}&skn={name}")
    }
}

impl fmt::Debug for SasKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, user, vhost, .. } = self;
        let mut key = f.debug_struct("SasKey");
        key.field("name", name).field("user", user).field("vhost", vhost).finish_non_exhaustive()
    }
}

impl SasKeys {
    /// Collects keys. If several share a name, a token belongs to the first that has signed it.
    #[must_use]
    pub fn new(keys: Vec<SasKey>) -> Self {
        Self(keys)
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys with a name.
    pub fn named<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a SasKey> {
        self.0.iter().filter(move |key| *key.name == *name)
    }

    /// Returns the name of the key that a token claims, if it is a shared access signature.
    #[must_use]
    pub fn claimed_key(token: &str) -> Option<Cow<'_, str>> {
        let [.., name] = fields(token)?;
        decode(name).ok()
    }

    /// Applies the limit on failed logins to a client's token that is `verified` as a login.
    /// `screen` gets the name of its key, and is told whether the signature is correct.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn authenticate(
        token: &str,
        verified: Result<Grant, TokenError>,
        screen: impl FnOnce(&str, bool) -> Result<(), AuthError>,
    ) -> Result<Grant, TokenError> {
        let key_name = Self::claimed_key(token).unwrap_or_default();
        // An expired token has a correct signature, so it is no guess.
        let is_authentic = matches!(verified, Ok(_) | Err(TokenError::Expired));
        screen(&key_name, is_authentic).map_err(|_| TokenError::LockedOut)?;
        verified
    }

    /// Verifies a token of a configured key, or of a rule of the entity that it is for. The
    /// comparison of its signature takes constant time.
    ///
    /// # Errors
    /// See [`TokenError`].
    pub fn verify(
        &self,
        token: &str,
        topology: &Topology,
        now: Timestamp,
    ) -> Result<Grant, TokenError> {
        let [resource, signature, expiry, name] = fields(token).ok_or(TokenError::Malformed)?;
        let expires_at_s: u64 = expiry.parse().map_err(|_| TokenError::Malformed)?;
        let uri = decode(resource)?;
        let name = decode(name)?;
        let signature = STANDARD.decode(&*decode(signature)?).map_err(|_| TokenError::Malformed)?;
        let signed = format!("{resource}\n{expiry}");
        let has_signed = |key: &hmac::Key| hmac::verify(key, signed.as_bytes(), &signature).is_ok();
        // A resource always has a host, but its scheme is optional.
        let scope = if uri.contains("://") { path_of(&uri) } else { after_host(&uri) }.to_owned();
        let (key, claims) = match self.named(&name).find(|key| has_signed(&key.secret)) {
            Some(key) => (key, None),
            None => {
                let found = self.find_rule(topology, &scope, &name, has_signed);
                let (key, claims) = found.ok_or(TokenError::InvalidSignature)?;
                (key, Some(claims))
            }
        };
        let expires_at = Timestamp(expires_at_s.saturating_mul(1000));
        if expires_at <= now {
            return Err(TokenError::Expired);
        }
        let SasKey { name: key_name, user, vhost, .. } = key.clone();
        Ok(Grant { key_name, user, vhost, scope, expires_at, claims })
    }

    /// Returns the claims of a token as its rule has them now, unless its key has been removed.
    /// `user` and `vhost` are those of its grant.
    #[must_use]
    pub fn renew(&self, old: &Claims, user: &str, vhost: &Vhost) -> Option<Claims> {
        let find = if old.is_topic { Holder::of_topic } else { Holder::of_queue };
        let holder = find(vhost, &old.entity)?;
        let rules =
            self.of(user, vhost.name()).find_map(|key| holder.rules.open(holder.name, key))?;
        let mut all =
            rules.iter().flat_map(|rule| rule.keys().map(|key| rule.claims(key, &holder)));
        all.find(|claims| claims.fingerprint == old.fingerprint)
    }

    /// Returns the stored form of the rules that a caller sets, unless there are none.
    #[must_use]
    pub fn seal(
        &self,
        rules: &[AuthorizationRule],
        entity: &str,
        caller: &Grant,
    ) -> Option<SealedRules> {
        let key = self.of(&caller.user, &caller.vhost).find(|key| key.name == caller.key_name);
        let key = key.unwrap_or_else(|| unreachable!("a grant names its key"));
        (!rules.is_empty()).then(|| SealedRules::seal(rules, entity, key))
    }

    /// Returns the rules of an entity, if their tokens act as the caller's user.
    #[must_use]
    pub fn open(
        &self,
        sealed: &SealedRules,
        entity: &str,
        caller: &Grant,
    ) -> Option<Vec<AuthorizationRule>> {
        self.of(&caller.user, &caller.vhost).find_map(|key| sealed.open(entity, key))
    }

    fn of<'a>(&'a self, user: &str, vhost: &str) -> impl Iterator<Item = &'a SasKey> {
        self.0.iter().filter(move |key| *key.user == *user && *key.vhost == *vhost)
    }

    /// Finds the rule with this name that has signed a token for `scope`, and the key that has
    /// sealed it. This compares all names of the keys' vhosts.
    fn find_rule(
        &self,
        topology: &Topology,
        scope: &str,
        name: &str,
        has_signed: impl Fn(&hmac::Key) -> bool,
    ) -> Option<(&SasKey, Claims)> {
        let is_signer = |key: &&str| has_signed(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()));
        let vhosts = BTreeSet::from_iter(self.0.iter().map(|key| &key.vhost));
        for vhost in vhosts.into_iter().filter_map(|name| topology.vhost(name)) {
            for holder in Holder::all_above(vhost, scope) {
                for key in self.0.iter().filter(|key| key.vhost == *vhost.name()) {
                    let rules = holder.rules.open(holder.name, key).unwrap_or_default();
                    if let Some(rule) = rules.iter().find(|rule| rule.name == name)
                        && let Some(signer) = rule.keys().find(is_signer)
                    {
                        return Some((key, rule.claims(signer, &holder)));
                    }
                }
            }
        }
        None
    }
}

impl Grant {
    /// Whether its claims, if it has any, give a right on the entity with this path.
    #[must_use]
    pub fn has_right(&self, path: &str, right: Right) -> bool {
        self.claims.as_ref().is_none_or(|claims| claims.allow(path_of(path), Some(right)))
    }

    /// Whether the scope is this path or URI, or some of its leading segments, in any case. The
    /// host is not compared, because a broker has many names.
    #[must_use]
    pub fn covers(&self, path_or_uri: &str) -> bool {
        let parts = path_of(path_or_uri).split_at_checked(self.scope.len());
        parts.is_some_and(|(start, rest)| {
            start.eq_ignore_ascii_case(&self.scope)
                && (start.is_empty() || rest.is_empty() || rest.starts_with('/'))
        })
    }
}

/// Returns `sr`, `sig`, `se` and `skn` as sent, if the token has each exactly once.
fn fields(token: &str) -> Option<[&str; 4]> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let pairs = token.strip_prefix(PREFIX)?;
    let only = |name: &str| {
        let mut values = pairs.split('&').filter_map(|pair| pair.trim().strip_prefix(name));
        let first = values.next()?;
        values.next().is_none().then_some(first)
    };
    Some([only("sr=")?, only("sig=")?, only("se=")?, only("skn=")?])
}

fn decode(text: &str) -> Result<Cow<'_, str>, TokenError> {
    percent_decode_str(text).decode_utf8().map_err(|_| TokenError::Malformed)
}
