//! The deduplication exchange: a fanout exchange that routes a message only if its deduplication
//! header is new. The keys are bounded in number and in time.
//!
//! A key is first *claimed* by the publish that carries it. It becomes *safe* when every queue has
//! accepted that publish, and is released if one refuses it. Only safe keys are shared with peers.
// rabbitmq: x-message-deduplication (community plugin)

use crate::arguments::MESSAGE_ID;
use crate::death::count_deaths;
use crate::limits::SEEN_KEYS_MAX;
use crate::time::Timestamp;
use foldhash::HashMap;
use leveret_codec::{Properties, Table, Value, ValueView};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

pub(super) const SIZE: &str = "x-cache-size";
pub(super) const TTL: &str = "x-cache-ttl";
pub(super) const PERSISTENCE: &str = "x-cache-persistence";
pub(super) const PROPERTY: &str = "x-deduplication-property";
const HEADER: &str = "x-deduplication-header";
/// The header with an AMQP 1.0 `message-id` that is binary or too long for the property.
const MESSAGE_ID_HEADER: &str = "x-message-id";

/// The low bits of a [`Stamp`], which order the keys of one millisecond.
const STAMP_SEQUENCE_BITS: u32 = 16;

/// The deduplication key: a digest of the header's value, so that all keys have a fixed size.
#[doc(hidden)]
pub type Key = [u8; 16];

/// Where the key of a message comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum KeySource {
    #[default]
    Header,
    /// The header if the message has it, so that an operator can replay a message under a new key.
    HeaderOrMessageId,
}

impl KeySource {
    pub fn new(takes_message_id: bool) -> Self {
        if takes_message_id { Self::HeaderOrMessageId } else { Self::Header }
    }

    /// Returns the key of a message, if it has one. An empty `message_id` is none.
    pub fn key_of(self, properties: Properties<'_>) -> Option<Key> {
        if let Some(header) = properties.headers().and_then(|headers| headers.get(HEADER)) {
            return key(header);
        }
        if self == Self::Header {
            return None;
        }
        let id = properties.message_id().or_else(|| {
            match properties.headers()?.get(MESSAGE_ID_HEADER)? {
                ValueView::LongString(id) | ValueView::ByteArray(id) => Some(id),
                _ => None,
            }
        });
        key(ValueView::LongString(id.filter(|id| !id.is_empty())?))
    }
}

/// Returns the key of a message that has died `n_deaths` times. Each round of a retry loop has its
/// own, because a returning dead letter is the only copy, and no duplicate of its earlier self.
#[doc(hidden)]
pub fn key_after_deaths(key: Key, n_deaths: i64) -> Key {
    if n_deaths == 0 {
        return key;
    }
    let hash = Sha256::new().chain_update(b"d").chain_update(key);
    let hash = hash.chain_update(n_deaths.to_be_bytes()).finalize();
    std::array::from_fn(|at| hash[at])
}

/// The time at which a key was claimed. Keys are evicted in stamp order, which is the same on every
/// node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp(pub u64);

impl Stamp {
    /// A stamp later than that of any key.
    pub const END: Self = Self(u64::MAX);

    /// Returns the first stamp of a millisecond.
    #[must_use]
    pub fn at(time: Timestamp) -> Self {
        Self(time.0.saturating_mul(1 << STAMP_SEQUENCE_BITS))
    }
}

/// A key with its age and lifetime. Part of the peer protocol: the fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampedKey {
    /// The digest of the header.
    pub key: [u8; 16],
    /// The time at which the key was claimed.
    pub stamp: Stamp,
    /// The time at which the key expires, unless it is evicted earlier.
    pub expires_at: Option<Timestamp>,
}

/// The key of a message that is being routed.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    key: Key,
    expires_at: Option<Timestamp>,
}

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// The key is unknown or has expired.
    New,
    /// The publish with this ticket has claimed the key, and its outcome is not known yet.
    Claimed(u64),
    /// A message with this key was accepted by its queues.
    Safe,
}

/// A claimed key, to be passed to [`SeenKeys::commit`] or [`SeenKeys::release`].
#[derive(Debug)]
pub struct Claim {
    claimed: StampedKey,
    /// The safe key that was evicted to make room. It is restored if the claim is released.
    evicted: Option<StampedKey>,
}

/// The deduplication cache of an exchange.
#[derive(Debug)]
pub struct SeenKeys {
    /// The maximum number of keys. The oldest is evicted first.
    size: usize,
    /// The lifetime of a key, in milliseconds.
    ttl: Option<u64>,
    key_source: KeySource,
    seen: HashMap<Key, Seen>,
    /// The same keys, oldest first.
    order: BTreeSet<(Stamp, Key)>,
    /// The highest stamp so far, those of peers included.
    last: Stamp,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    stamp: Stamp,
    expires_at: Option<Timestamp>,
    /// The ticket of the publish that has claimed the key; `None` once the key is safe.
    claimant: Option<u64>,
}

impl Seen {
    fn is_expired(self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    fn if_safe(self, key: Key) -> Option<StampedKey> {
        let Self { stamp, expires_at, claimant } = self;
        claimant.is_none().then_some(StampedKey { key, stamp, expires_at })
    }
}

/// Reads an integer that may be given as a string, as the plugin does.
pub(super) fn number(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_str()?.parse().ok())
}

impl SeenKeys {
    pub(super) fn new(arguments: &Table) -> Self {
        let number =
            |name| arguments.get(name).and_then(number).and_then(|n| u64::try_from(n).ok());
        let size = number(SIZE).map_or(SEEN_KEYS_MAX, |n| usize::try_from(n).unwrap_or(usize::MAX));
        Self {
            size: size.clamp(1, SEEN_KEYS_MAX),
            ttl: number(TTL),
            key_source: KeySource::new(
                arguments.get(PROPERTY).and_then(Value::as_str) == Some(MESSAGE_ID),
            ),
            seen: HashMap::default(),
            order: BTreeSet::new(),
            last: Stamp::default(),
        }
    }

    /// Follows the changed arguments of the exchange. The known keys keep their expiry.
    #[doc(hidden)]
    pub fn configure(&mut self, arguments: &Table) {
        let Self { size, ttl, key_source, .. } = Self::new(arguments);
        (self.size, self.ttl, self.key_source) = (size, ttl, key_source);
    }

    /// Returns whether a message is a duplicate. If not, its key becomes safe immediately.
    pub(super) fn is_duplicate(&mut self, properties: Properties<'_>, now: Timestamp) -> bool {
        let Some(candidate) = self.candidate(properties, now) else { return false };
        if self.state_of(&candidate, now) != KeyState::New {
            return true;
        }
        let claim = self.claim(&candidate, 0, now);
        self.commit(claim);
        false
    }

    /// Returns the key of a message, if it has one.
    pub(super) fn candidate(
        &self,
        properties: Properties<'_>,
        now: Timestamp,
    ) -> Option<Candidate> {
        let key = self.key_source.key_of(properties)?;
        let key = key_after_deaths(key, count_deaths(properties, None));
        let own_ttl = properties.headers().and_then(|it| it.get(TTL)?.as_i64());
        let ttl = own_ttl.map(|ms| u64::try_from(ms).unwrap_or(0)).or(self.ttl);
        Some(Candidate { key, expires_at: ttl.map(|ms| now.plus(ms)) })
    }

    /// Returns the state of a key at `now`.
    #[must_use]
    pub fn state_of(&self, candidate: &Candidate, now: Timestamp) -> KeyState {
        match self.seen.get(&candidate.key).filter(|seen| !seen.is_expired(now)) {
            None => KeyState::New,
            Some(seen) => seen.claimant.map_or(KeyState::Safe, KeyState::Claimed),
        }
    }

    /// Claims a new key for the publish with `ticket`.
    pub fn claim(&mut self, candidate: &Candidate, ticket: u64, now: Timestamp) -> Claim {
        self.forget_expired(now);
        let Candidate { key, expires_at } = *candidate;
        let stamp = Stamp::at(now).max(Stamp(self.last.0.saturating_add(1)));
        let claimed = StampedKey { key, stamp, expires_at };
        Claim { claimed, evicted: self.insert(claimed, Some(ticket)) }
    }

    /// Makes a claimed key safe, and returns it for the peers.
    pub fn commit(&mut self, claim: Claim) -> StampedKey {
        let Claim { claimed, .. } = claim;
        self.merge(claimed);
        claimed
    }

    /// Forgets a claimed key, as if its message had never been published.
    pub fn release(&mut self, claim: Claim) {
        let Claim { claimed: StampedKey { key, stamp, .. }, evicted } = claim;
        if self.seen.get(&key).is_some_and(|seen| seen.stamp == stamp && seen.claimant.is_some()) {
            self.remove(&key);
        }
        if let Some(evicted) = evicted.filter(|it| !self.seen.contains_key(&it.key)) {
            self.insert(evicted, None);
        }
    }

    /// Adds a safe key, unless a later entry for it exists.
    pub fn merge(&mut self, safe: StampedKey) {
        if self.seen.get(&safe.key).is_none_or(|seen| seen.stamp <= safe.stamp) {
            self.insert(safe, None);
        }
    }

    /// Returns the safe keys among the roughly `n` newest before a stamp, and the start of the next
    /// page.
    #[must_use]
    pub fn page(&self, before: Stamp, n: usize) -> (Vec<StampedKey>, Option<Stamp>) {
        let mut keys = Vec::new();
        let mut next = before;
        for (n_visited, (stamp, key)) in self.order.range(..(before, [0; 16])).rev().enumerate() {
            // Keys from different nodes can have equal stamps; they stay on one page.
            if n_visited >= n && *stamp != next {
                return (keys, Some(next));
            }
            keys.extend(self.seen.get(key).and_then(|seen| seen.if_safe(*key)));
            next = *stamp;
        }
        (keys, None)
    }

    /// Removes all keys.
    pub fn clear(&mut self) {
        self.seen.clear();
        self.order.clear();
    }

    /// Adds or replaces a key, and returns the key that was evicted for it if that was safe.
    fn insert(&mut self, new: StampedKey, claimant: Option<u64>) -> Option<StampedKey> {
        let StampedKey { key, stamp, expires_at } = new;
        self.last = self.last.max(stamp);
        if let Some(before) = self.seen.insert(key, Seen { stamp, expires_at, claimant }) {
            self.order.remove(&(before.stamp, key));
        }
        self.order.insert((stamp, key));
        debug_assert_eq!(self.order.len(), self.seen.len(), "each key is ordered once");
        if self.seen.len() <= self.size {
            return None;
        }
        let (_, oldest) = *self.order.first()?;
        self.remove(&oldest)?.if_safe(oldest)
    }

    fn remove(&mut self, key: &Key) -> Option<Seen> {
        let seen = self.seen.remove(key)?;
        self.order.remove(&(seen.stamp, *key));
        Some(seen)
    }

    /// Removes expired keys, oldest first, and stops at the first unexpired one.
    pub fn forget_expired(&mut self, now: Timestamp) {
        while let Some((_, key)) = self.order.first().copied()
            && self.seen.get(&key).is_some_and(|seen| seen.is_expired(now))
        {
            self.remove(&key);
        }
    }

    /// Returns the maximum number of keys.
    #[doc(hidden)]
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.size
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.seen.len()
    }

    /// Returns whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }
}

/// Computes the key of a header value. Numbers are equal regardless of width, and strings equal
/// byte arrays. Arrays, tables and decimals have no key, as in the plugin.
fn key(value: ValueView<'_>) -> Option<Key> {
    let hash = match value {
        ValueView::Array(_) | ValueView::Table(_) | ValueView::Decimal { .. } => return None,
        ValueView::Void => Sha256::digest(b"v"),
        ValueView::Bool(value) => Sha256::digest([b'b', u8::from(value)]),
        ValueView::Float(value) => float(f64::from(value)),
        ValueView::Double(value) => float(value),
        ValueView::LongString(bytes) | ValueView::ByteArray(bytes) => {
            Sha256::new().chain_update(b"s").chain_update(bytes).finalize()
        }
        ValueView::Timestamp(value) => integer(i128::from(value)),
        other => integer(i128::from(other.as_i64()?)),
    };
    hash.first_chunk().copied()
}

fn float(value: f64) -> sha2::digest::Output<Sha256> {
    Sha256::new().chain_update(b"f").chain_update(value.to_be_bytes()).finalize()
}

fn integer(value: i128) -> sha2::digest::Output<Sha256> {
    Sha256::new().chain_update(b"i").chain_update(value.to_be_bytes()).finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen_keys(fields: &[(&str, Value)]) -> SeenKeys {
        SeenKeys::new(&table(fields))
    }

    fn table(fields: &[(&str, Value)]) -> Table {
        Table(fields.iter().map(|(name, value)| ((*name).into(), value.clone())).collect())
    }

    impl SeenKeys {
        fn sees(&mut self, fields: &[(&str, Value)], now: u64) -> bool {
            let bytes = table(fields).to_bytes();
            let properties = [&[0x20, 0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat();
            self.is_duplicate(Properties::new(&properties), Timestamp(now))
        }

        fn sees_key(&mut self, key: impl Into<Value>, now: u64) -> bool {
            self.sees(&[(HEADER, key.into())], now)
        }
    }

    #[test]
    fn id_that_does_not_fit_its_property_is_a_key_too() {
        let id = [(MESSAGE_ID_HEADER, Value::LongString(vec![0xff; 300]))];
        let mut by_id = seen_keys(&[(SIZE, Value::Int(9)), (PROPERTY, MESSAGE_ID.into())]);
        let mut by_header = seen_keys(&[(SIZE, Value::Int(9))]);
        assert_eq!([0, 1].map(|now| by_id.sees(&id, now)), [false, true]);
        assert_eq!([0, 1].map(|now| by_header.sees(&id, now)), [false, false]);
    }

    #[test]
    fn the_second_message_of_a_key_is_a_duplicate() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(100))]);
        assert!(!keys.sees_key("a", 0) && keys.sees_key("a", 1_000_000_000));
        assert!(!keys.sees_key("b", 0));
        assert!(!keys.sees_key(Value::Int(1), 0) && keys.sees_key(Value::Long(1), 0));
        assert!(!keys.sees_key("1", 0) && keys.sees_key(Value::ByteArray(b"1".to_vec()), 0));
        assert!(!keys.sees_key(Value::Double(1.0), 0) && !keys.sees_key(Value::Bool(true), 0));
        assert!(!keys.sees_key(Value::Void, 0) && keys.sees_key(Value::Void, 0));
        for _ in 0..2 {
            assert!(!keys.sees_key(Value::Array(vec![]), 0));
            assert!(!keys.sees(&[("other", Value::Int(1))], 0));
            assert!(!keys.is_duplicate(Properties::new(&[0, 0]), Timestamp(0)));
        }
    }

    #[test]
    fn key_expires_after_its_ttl() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(100)), (TTL, "1000".into())]);
        assert!(!keys.sees_key("a", 0));
        assert!(keys.sees_key("a", 999) && !keys.sees_key("a", 1000));
        assert!(keys.sees_key("a", 1999) && !keys.sees_key("a", 2000));
        let own = |key: &str, ms| [(HEADER, key.into()), (TTL, Value::Int(ms))];
        assert!(!keys.sees(&own("b", 5000), 2000) && keys.sees_key("b", 6999));
        assert!(!keys.sees_key("b", 7000));
        assert!(!keys.sees(&own("c", -1), 7000) && !keys.sees_key("c", 7000));
    }

    #[test]
    fn full_cache_evicts_the_oldest_key() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(3))]);
        for key in ["a", "b", "c", "d"] {
            assert!(!keys.sees_key(key, 0));
        }
        assert_eq!(keys.len(), 3);
        assert!(keys.sees_key("b", 0) && !keys.sees_key("a", 0) && !keys.sees_key("b", 0));
    }

    #[test]
    fn cache_size_stays_bounded() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(10)), (TTL, Value::Int(5))]);
        for now in 0..10_000 {
            keys.sees_key(Value::Long(now as i64 % 7), now);
            assert!(keys.len() <= 10 && keys.order.len() <= 2 * keys.len());
        }
        // A long-lived key must not make the cache grow with the expired keys behind it.
        assert!(!keys.sees(&[(HEADER, "long".into()), (TTL, Value::Int(i32::MAX))], 10_000));
        for now in 10_001..20_000 {
            keys.sees_key(Value::Long(now as i64), now);
            assert!(keys.len() <= 10 && keys.order.len() <= 20);
        }
    }

    fn claim(keys: &mut SeenKeys, number: u8, now: u64) -> Claim {
        keys.claim(&Candidate { key: [number; 16], expires_at: None }, 7, Timestamp(now))
    }

    fn state(keys: &SeenKeys, number: u8) -> KeyState {
        keys.state_of(&Candidate { key: [number; 16], expires_at: None }, Timestamp(0))
    }

    #[test]
    fn releasing_a_claim_restores_the_evicted_key() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(1))]);
        let first = claim(&mut keys, 1, 0);
        keys.commit(first);
        let second = claim(&mut keys, 2, 0);
        assert_eq!([state(&keys, 1), state(&keys, 2)], [KeyState::New, KeyState::Claimed(7)]);
        keys.release(second);
        assert_eq!([state(&keys, 1), state(&keys, 2)], [KeyState::Safe, KeyState::New]);
    }

    #[test]
    fn pages_hold_each_safe_key_once_and_do_not_evict_newer_keys() {
        let mut keys = seen_keys(&[(SIZE, Value::Int(100))]);
        for number in 0..10 {
            let claim = claim(&mut keys, number, 1);
            if number != 8 {
                keys.commit(claim);
            }
        }
        let mut peer = seen_keys(&[(SIZE, Value::Int(4))]);
        let own = claim(&mut peer, 99, 2);
        peer.commit(own);
        let (mut next, mut paged) = (Some(Stamp::END), Vec::new());
        while let Some(before) = next {
            let (page, rest) = keys.page(before, 3);
            paged.extend(page.iter().map(|it| it.key[0]));
            page.into_iter().for_each(|key| peer.merge(key));
            next = rest;
        }
        assert_eq!(paged, [9, 7, 6, 5, 4, 3, 2, 1, 0]);
        assert_eq!(peer.order.iter().map(|(_, key)| key[0]).collect::<Vec<_>>(), [6, 7, 9, 99]);
    }
}
