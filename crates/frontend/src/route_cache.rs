//! A per-channel cache from a message's address (exchange and routing key) to its target queues.
//!
//! This is on the hot path. A hit replaces every check of a publish except those of its properties.
//! Entries are valid until the routing version changes.

use std::sync::Arc;

use leveret_engine::QueueId;
use leveret_engine::exchange::ExchangeCounters;
use smallvec::SmallVec;

use crate::limits::{ROUTE_ADDRESS_MAX, ROUTES_CACHED};

/// The associativity of the cache. Several ways keep a publisher's few keys from evicting each
/// other.
const WAYS: usize = 4;
const SETS: usize = ROUTES_CACHED / WAYS;

/// The target queues of one address.
#[derive(Debug, Default)]
struct Route {
    hash: u64,
    address: Vec<u8>,
    targets: SmallVec<[QueueId; 4]>,
    counters: Arc<ExchangeCounters>,
}

/// The position of a route in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RouteSlot {
    set: usize,
    way: usize,
}

#[derive(Debug, Default)]
struct Set {
    routes: SmallVec<[Route; 1]>,
    /// The way that is overwritten next.
    next: usize,
}

/// A small set-associative cache. It allocates when the first route is inserted.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    version: u64,
    sets: Vec<Set>,
    /// The exchange that last passed its checks: it exists and the user may publish to it.
    exchange: Option<(Vec<u8>, Arc<ExchangeCounters>)>,
}

impl RouteCache {
    /// Clears the cache if the routing version has changed.
    #[inline]
    pub(crate) fn validate(&mut self, version: u64) {
        if version != self.version {
            self.sets.clear();
            self.exchange = None;
            self.version = version;
        }
    }

    /// Looks up the route of an address.
    #[inline]
    pub(crate) fn find(&self, address: &[u8]) -> Option<RouteSlot> {
        if self.sets.is_empty() {
            return None;
        }
        let hash = hash(address);
        let set = set_of(hash);
        let routes = &self.sets.get(set)?.routes;
        let way = routes.iter().position(|route| route.hash == hash && route.address == address)?;
        Some(RouteSlot { set, way })
    }

    /// Returns the target queues of a route.
    #[inline]
    pub(crate) fn targets(&self, slot: RouteSlot) -> &[QueueId] {
        let route = self.sets.get(slot.set).and_then(|set| set.routes.get(slot.way));
        route.map_or(&[], |route| &route.targets)
    }

    /// Returns the counters of the route's exchange, or with `None` those of the exchange checked
    /// last.
    #[inline]
    pub(crate) fn counters(&self, slot: Option<RouteSlot>) -> Option<&Arc<ExchangeCounters>> {
        match slot {
            Some(slot) => {
                let set = self.sets.get(slot.set)?;
                set.routes.get(slot.way).map(|route| &route.counters)
            }
            None => self.exchange.as_ref().map(|(_, counters)| counters),
        }
    }

    /// Caches a route, unless its address is too long.
    pub(crate) fn insert(
        &mut self,
        address: &[u8],
        targets: &[QueueId],
        counters: &Arc<ExchangeCounters>,
    ) {
        if address.len() > ROUTE_ADDRESS_MAX {
            return;
        }
        if self.sets.is_empty() {
            self.sets.resize_with(SETS, Set::default);
        }
        let hash = hash(address);
        let Some(set) = self.sets.get_mut(set_of(hash)) else { return };
        if set.routes.len() < WAYS {
            set.next = set.routes.len();
            set.routes.push(Route::default());
        }
        if let Some(route) = set.routes.get_mut(set.next) {
            route.hash = hash;
            route.address.clear();
            route.address.extend_from_slice(address);
            route.targets.clear();
            route.targets.extend_from_slice(targets);
            route.counters = Arc::clone(counters);
        }
        set.next = (set.next + 1) % WAYS;
    }

    /// Returns whether `exchange` is the one that last passed its checks.
    pub(crate) fn is_checked(&self, exchange: &[u8]) -> bool {
        self.exchange.as_ref().is_some_and(|(name, _)| name == exchange)
    }

    /// Records that `exchange` passed its checks.
    pub(crate) fn mark_checked(&mut self, exchange: &[u8], counters: Arc<ExchangeCounters>) {
        self.exchange = Some((exchange.to_vec(), counters));
    }
}

#[inline]
fn set_of(hash: u64) -> usize {
    hash as usize % SETS
}

/// Hashes the length and both ends of the address, where names usually differ.
#[inline]
fn hash(address: &[u8]) -> u64 {
    const ODD: u64 = 0xD6E8_FEB8_6659_FD93;
    let head = address.first_chunk::<8>().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let tail = match address.last_chunk::<8>() {
        Some(bytes) => u64::from_le_bytes(*bytes),
        None => address.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)),
    };
    let mixed = (head.wrapping_mul(ODD) ^ tail ^ (address.len() as u64) << 56).wrapping_mul(ODD);
    (mixed ^ (mixed >> 32)).wrapping_mul(ODD) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_is_cached_until_the_version_changes() {
        let mut routes = RouteCache::default();
        assert!(routes.find(b"\0\x01q").is_none());
        routes.validate(7);
        let counters = Arc::new(ExchangeCounters::default());
        routes.insert(b"\0\x01q", &[QueueId(1)], &counters);
        let slot = routes.find(b"\0\x01q").unwrap();
        assert_eq!(routes.targets(slot), [QueueId(1)]);
        assert!(routes.find(b"\0\x01r").is_none());
        assert!(Arc::ptr_eq(routes.counters(Some(slot)).unwrap(), &counters));
        assert!(routes.counters(None).is_none());
        routes.mark_checked(b"x", counters);
        routes.validate(7);
        assert!(routes.find(b"\0\x01q").is_some() && routes.is_checked(b"x"));
        routes.validate(8);
        assert!(routes.find(b"\0\x01q").is_none() && !routes.is_checked(b"x"));
    }

    #[test]
    fn cache_is_bounded_and_fits_a_typical_publisher() {
        let mut routes = RouteCache::default();
        let address = |key: u32| format!("\u{6}events\u{9}user.{key:04}").into_bytes();
        let counters = Arc::default();
        for key in 0..12 {
            routes.insert(&address(key), &[QueueId(key.into())], &counters);
        }
        let known = (0..12).filter(|key| routes.find(&address(*key)).is_some()).count();
        assert!(known >= 11, "{known} of 12 routes are known");
        for key in 0..1000 {
            routes.insert(&address(key), &[], &counters);
            assert!(routes.find(&address(key)).is_some());
        }
        assert!(routes.sets.iter().map(|set| set.routes.len()).sum::<usize>() <= ROUTES_CACHED);
        routes.insert(&[b'x'; ROUTE_ADDRESS_MAX + 1], &[], &counters);
        assert!(routes.find(&[b'x'; ROUTE_ADDRESS_MAX + 1]).is_none());
    }
}
