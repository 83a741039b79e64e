//! The `AuthorizationRules` of a queue or a topic: keys that are valid only for that entity.
//!
//! Every user of a vhost can read an entity's arguments, and some can write them. The rules are
//! therefore stored encrypted and authenticated, under the configured key that has signed their
//! request and for one entity. Their tokens act as that key's user.

use crate::arguments::sealed_rules;
use crate::names::SUBSCRIPTIONS;
use crate::{Error, SasKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_model::Vhost;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The most rules of one entity, as in Azure. More are refused.
pub const AUTHORIZATION_RULES_MAX: usize = 12;

/// The length of a rule's name.
const NAME_BYTES: RangeInclusive<usize> = 1..=256;

/// The length of a rule's keys. The least is that of a configured key.
const KEY_BYTES: RangeInclusive<usize> = 16..=256;

/// Starts the text of sealed rules in this format.
const VERSION: &str = "1:";

/// What a rule allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Receiving, and the rule manager of a subscription.
    Listen,
    /// Sending and scheduling.
    Send,
    /// Both of those, and the administration API.
    Manage,
}

/// One rule. Its `Debug` output has no keys.
#[derive(Clone, PartialEq, Eq)]
pub struct AuthorizationRule {
    /// `KeyName`.
    pub name: String,
    /// `Rights`.
    pub rights: Vec<Right>,
    /// `PrimaryKey`.
    pub primary_key: String,
    /// `SecondaryKey`.
    pub secondary_key: Option<String>,
}

/// The rules of an entity as they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedRules(pub(crate) String);

/// The limits of a token that a rule's key has signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The queue or the topic that has the rule.
    pub(crate) entity: Arc<str>,
    pub(crate) is_topic: bool,
    pub(crate) rights: Vec<Right>,
    /// Identifies the rule's name and the key that has signed.
    pub(crate) fingerprint: [u8; 32],
}

/// A queue or a topic that has rules.
pub(crate) struct Holder<'a> {
    pub(crate) name: &'a Arc<str>,
    pub(crate) is_topic: bool,
    pub(crate) rules: SealedRules,
}

impl Right {
    /// Returns the right with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let all = [Self::Listen, Self::Send, Self::Manage];
        all.into_iter().find(|right| right.name().eq_ignore_ascii_case(name))
    }

    /// Returns its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Listen => "Listen",
            Self::Send => "Send",
            Self::Manage => "Manage",
        }
    }
}

impl AuthorizationRule {
    /// Checks the rules of one entity.
    pub(crate) fn check_all(rules: &[Self]) -> Result<(), Error> {
        if rules.len() > AUTHORIZATION_RULES_MAX {
            let text =
                format!("An entity has at most {AUTHORIZATION_RULES_MAX} AuthorizationRules.");
            return Err(Error::Limit(text));
        }
        for (at, rule) in rules.iter().enumerate() {
            let wanted = if !NAME_BYTES.contains(&rule.name.len()) {
                "a KeyName of 1 to 256 bytes"
            } else if rules[..at].iter().any(|earlier| earlier.name == rule.name) {
                "a KeyName of its own"
            } else if rule.rights.is_empty() {
                "at least one of the Rights"
            } else if !rule.keys().all(|key| KEY_BYTES.contains(&key.len())) {
                "a PrimaryKey, and keys of 16 to 256 bytes"
            } else {
                continue;
            };
            return Err(Error::Invalid(format!("An AuthorizationRule needs {wanted}.")));
        }
        Ok(())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.primary_key.as_str()).chain(self.secondary_key.as_deref())
    }

    /// Returns the claims of a token that one of its keys has signed.
    pub(crate) fn claims(&self, key: &str, holder: &Holder<'_>) -> Claims {
        let tag =
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), self.name.as_bytes());
        let mut fingerprint = [0; 32];
        fingerprint.copy_from_slice(tag.as_ref());
        let rights = self.rights.clone();
        Claims { entity: Arc::clone(holder.name), is_topic: holder.is_topic, rights, fingerprint }
    }

    fn to_json(&self) -> serde_json::Value {
        let rights = Vec::from_iter(self.rights.iter().map(|right| right.name()));
        serde_json::json!({
            "name": self.name,
            "rights": rights,
            "primary": self.primary_key,
            "secondary": self.secondary_key,
        })
    }

    fn from_json(json: &serde_json::Value) -> Option<Self> {
        let text = |name: &str| json.get(name)?.as_str().map(str::to_owned);
        let rights = json.get("rights")?.as_array()?.iter();
        Some(Self {
            name: text("name")?,
            rights: rights.map(|right| Right::parse(right.as_str()?)).collect::<Option<_>>()?,
            primary_key: text("primary")?,
            secondary_key: text("secondary"),
        })
    }
}

impl fmt::Debug for AuthorizationRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rule = f.debug_struct("AuthorizationRule");
        rule.field("name", &self.name).field("rights", &self.rights).finish_non_exhaustive()
    }
}

impl SealedRules {
    /// Encrypts the rules of an entity in the vhost of `key`.
    pub(crate) fn seal(rules: &[AuthorizationRule], entity: &str, key: &SasKey) -> Self {
        let json = serde_json::Value::from_iter(rules.iter().map(AuthorizationRule::to_json));
        let context = context_of(entity, key);
        let mut bytes = json.to_string().into_bytes();
        // A nonce that follows from the content needs no randomness, and repeats only with it.
        let tag = hmac::sign(&key.derive("nonce"), &[context.as_bytes(), &bytes].concat());
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&tag.as_ref()[..NONCE_LEN]);
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed =
            cipher_of(key).seal_in_place_append_tag(unique, Aad::from(context), &mut bytes);
        assert!(sealed.is_ok(), "a request is far below the cipher's limit");
        Self(format!("{VERSION}{}", STANDARD.encode([&nonce[..], &bytes].concat())))
    }

    /// Returns the rules, if `key` has sealed them for this entity.
    pub(crate) fn open(&self, entity: &str, key: &SasKey) -> Option<Vec<AuthorizationRule>> {
        let mut bytes = STANDARD.decode(self.0.strip_prefix(VERSION)?).ok()?;
        let (nonce, sealed) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let context = Aad::from(context_of(entity, key));
        let plain = cipher_of(key).open_in_place(nonce, context, sealed).ok()?;
        let json: serde_json::Value = serde_json::from_slice(plain).ok()?;
        json.as_array()?.iter().map(AuthorizationRule::from_json).collect()
    }
}

impl Claims {
    /// Whether a path is that of the entity or of a part of it, and the rule has `right`. Another
    /// entity's name may start with this one's.
    #[must_use]
    pub fn allow(&self, path: &str, right: Option<Right>) -> bool {
        let Some(rest) = below(path, &self.entity) else { return false };
        let is_subscription = below(rest, SUBSCRIPTIONS.trim_end_matches('/')).is_some();
        let is_own = rest.is_empty() || rest.starts_with("/$") || self.is_topic && is_subscription;
        let has = |right| self.rights.contains(&right);
        is_own && (right.is_none_or(has) || has(Right::Manage))
    }

    /// Returns the estimated memory that it owns.
    #[must_use]
    pub fn n_bytes(&self) -> usize {
        size_of::<Self>() + self.entity.len() + self.rights.len()
    }
}

impl<'a> Holder<'a> {
    /// Returns the entities with rules whose names are leading segments of a path.
    pub(crate) fn all_above(vhost: &'a Vhost, path: &'a str) -> impl Iterator<Item = Self> {
        let is_above = move |name: &&Arc<str>| below(path, name).is_some();
        let queues = vhost.queues().map(|queue| &queue.name).filter(is_above);
        let topics = vhost.exchanges().map(|topic| &topic.name).filter(is_above);
        let queues = queues.filter_map(|name| Self::of_queue(vhost, name));
        queues.chain(topics.filter_map(|name| Self::of_topic(vhost, name)))
    }

    pub(crate) fn of_queue(vhost: &'a Vhost, name: &str) -> Option<Self> {
        let queue = vhost.queue(name)?;
        Some(Self { name: &queue.name, is_topic: false, rules: sealed_rules(&queue.arguments)? })
    }

    pub(crate) fn of_topic(vhost: &'a Vhost, name: &str) -> Option<Self> {
        let topic = vhost.exchange(name).filter(|topic| topic.has_rules())?;
        Some(Self { name: &topic.name, is_topic: true, rules: sealed_rules(&topic.arguments)? })
    }
}

/// Returns the rest of a path that has `start` as its leading segments, in any case.
fn below<'a>(path: &'a str, start: &str) -> Option<&'a str> {
    let (own, rest) = path.split_at_checked(start.len())?;
    (own.eq_ignore_ascii_case(start) && (rest.is_empty() || rest.starts_with('/'))).then_some(rest)
}

/// Returns the text that ties sealed rules to one entity and one user.
fn context_of(entity: &str, key: &SasKey) -> String {
    serde_json::json!([&*key.vhost, &*key.user, entity.to_ascii_lowercase()]).to_string()
}

fn cipher_of(key: &SasKey) -> LessSafeKey {
    let secret = hmac::sign(&key.derive("cipher"), VERSION.as_bytes());
    let unbound = UnboundKey::new(&AES_256_GCM, secret.as_ref());
    LessSafeKey::new(unbound.unwrap_or_else(|_| unreachable!("a SHA-256 tag has 32 bytes")))
}
