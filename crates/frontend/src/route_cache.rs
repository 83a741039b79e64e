//! A per-channel cache from a message's address (exchange and routing key) to its target queues.
//!
//! This is on the hot path. A hit replaces every check of a publish except those of its properties.
//! When the routing version changes, the cache drops the entries that the changes have affected.

use std::sync::Arc;

use leveret_model::QueueId;
use leveret_model::exchange::ExchangeCounters;
use leveret_model::topology::{RouteDependencies, RouteVersions};
use smallvec::SmallVec;

use crate::broker::Broker;
use crate::client::ClientState;
use crate::limits::{ROUTE_ADDRESS_MAX, ROUTES_CACHED};
use crate::room::Room;

/// The associativity of the cache. Several ways keep a publisher's few keys from evicting each
/// other.
const WAYS: usize = 4;
const SETS: usize = ROUTES_CACHED / WAYS;

/// The memory of all routes beyond which a further one replaces them. An idle channel keeps it.
const ROUTES_BYTES_MAX: usize = 160 * 1024;

/// The estimate for a route without its address and targets, with its part of the sets.
const ROUTE_BYTES: usize = 256;

/// The target queues of one address.
#[derive(Debug, Default)]
struct Route {
    hash: u64,
    address: Vec<u8>,
    targets: SmallVec<[QueueId; 4]>,
    counters: Arc<ExchangeCounters>,
    dependencies: RouteDependencies,
    /// The estimate for the largest route that has had this place and its buffers.
    bytes: usize,
}

/// An exchange that exists and that the user may publish to.
#[derive(Debug)]
struct CheckedExchange {
    name: String,
    counters: Arc<ExchangeCounters>,
    dependencies: RouteDependencies,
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

/// A small set-associative cache. Most channels use few routes, so it has no set at first, then
/// one, and [`SETS`] once that is full.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    /// The routing version at the last validation. Every entry is at least as new.
    version: u64,
    sets: Vec<Set>,
    /// The exchange that last passed its checks.
    exchange: Option<CheckedExchange>,
    /// Counts the `bytes` of all routes.
    room: Room,
}

impl RouteCache {
    /// Drops the stale entries if the routing version has changed; all of them without `versions`.
    #[inline]
    pub(crate) fn validate<'a>(
        &mut self,
        version: u64,
        versions: impl FnOnce() -> Option<&'a RouteVersions>,
    ) {
        if version != self.version {
            self.drop_stale(versions());
            self.version = version;
        }
    }

    #[cold]
    fn drop_stale(&mut self, versions: Option<&RouteVersions>) {
        let is_stale = |dependencies: &RouteDependencies| {
            versions.is_none_or(|versions| versions.has_changed(dependencies, self.version))
        };
        for set in &mut self.sets {
            set.routes.retain(|route| {
                let is_kept = !is_stale(&route.dependencies);
                if !is_kept {
                    self.room.give_back(route.bytes);
                }
                is_kept
            });
        }
        self.exchange.take_if(|exchange| is_stale(&exchange.dependencies));
    }

    /// Looks up the route of an address.
    #[inline]
    pub(crate) fn find(&self, address: &[u8]) -> Option<RouteSlot> {
        if self.sets.is_empty() {
            return None;
        }
        let hash = hash(address);
        let set = self.set_of(hash);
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
            None => self.exchange.as_ref().map(|exchange| &exchange.counters),
        }
    }

    /// Lets further routes count towards the client's bounds. The caller must hold no guard of the
    /// topology.
    #[inline]
    pub(crate) fn prepare<B: Broker>(&mut self, client: &ClientState, broker: &B) {
        self.room.prepare(client, broker);
    }

    /// Caches a route, unless its address is too long or it does not fit those bounds.
    pub(crate) fn insert(
        &mut self,
        address: &[u8],
        targets: &[QueueId],
        counters: &Arc<ExchangeCounters>,
        dependencies: RouteDependencies,
    ) {
        if address.len() > ROUTE_ADDRESS_MAX {
            return;
        }
        let bytes = ROUTE_BYTES + address.len() + size_of_val(targets);
        if self.room.bytes() + bytes > ROUTES_BYTES_MAX {
            self.sets.clear();
            self.room.give_back(self.room.bytes());
        }
        match &*self.sets {
            [] => self.sets = vec![Set::default()],
            [only] if only.routes.len() == WAYS => self.spread(),
            _ => {}
        }
        let hash = hash(address);
        let at = self.set_of(hash);
        let set = &mut self.sets[at];
        let has_free_way = set.routes.len() < WAYS;
        let replaced_bytes = if has_free_way { 0 } else { set.routes[set.next].bytes };
        if !self.room.take(bytes.saturating_sub(replaced_bytes)) {
            return;
        }
        if has_free_way {
            set.next = set.routes.len();
            set.routes.push(Route::default());
        }
        if let Some(route) = set.routes.get_mut(set.next) {
            route.hash = hash;
            route.bytes = route.bytes.max(bytes);
            route.address.clear();
            route.address.extend_from_slice(address);
            route.targets.clear();
            route.targets.reserve_exact(targets.len());
            route.targets.extend_from_slice(targets);
            route.counters = Arc::clone(counters);
            route.dependencies = dependencies;
        }
        set.next = (set.next + 1) % WAYS;
    }

    /// Replaces the single set by [`SETS`] sets with the same routes.
    #[cold]
    fn spread(&mut self) {
        let routes = std::mem::take(&mut self.sets[0]).routes;
        self.sets.resize_with(SETS, Set::default);
        for route in routes {
            let at = self.set_of(route.hash);
            self.sets[at].routes.push(route);
        }
    }

    #[inline]
    fn set_of(&self, hash: u64) -> usize {
        if self.sets.len() == SETS { hash as usize % SETS } else { 0 }
    }

    /// Returns `exchange` as text if it is the one that last passed its checks.
    #[inline]
    pub(crate) fn checked_name(&self, exchange: &[u8]) -> Option<&str> {
        let name = self.exchange.as_ref()?.name.as_str();
        (name.as_bytes() == exchange).then_some(name)
    }

    /// Records that `exchange` passed its checks.
    pub(crate) fn mark_checked(
        &mut self,
        exchange: &str,
        counters: Arc<ExchangeCounters>,
        dependencies: RouteDependencies,
    ) {
        self.exchange = Some(CheckedExchange { name: exchange.to_owned(), counters, dependencies });
    }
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
    use leveret_model::{Command, ExchangeDeclare, Table, Timestamp};

    use super::*;
    use crate::testing::FakeNode;

    #[test]
    fn wide_route_replaces_the_others_once_their_targets_reach_the_limit() {
        let mut routes = RouteCache::default();
        let cached_after = |(address, n_targets): (&[u8; 1], usize)| {
            let targets = vec![QueueId(1); n_targets];
            routes.insert(address, &targets, &Arc::default(), RouteDependencies::default());
            [b"a", b"b", b"c"].map(|address| routes.find(address).is_some())
        };
        let n_max = ROUTES_BYTES_MAX / size_of::<QueueId>();
        let inserted = [(b"a", n_max / 3), (b"b", n_max / 3), (b"c", 2 * n_max)];
        assert_eq!(
            inserted.map(cached_after),
            [[true, false, false], [true, true, false], [false, false, true]]
        );
    }

    #[test]
    fn route_beyond_the_clients_bound_is_left_out_and_stale_ones_return_their_memory() {
        let node = FakeNode::new(Timestamp(1));
        node.objects.set_memory(1 << 20);
        let client = ClientState::new(leveret_model::ConnectionId(1), crate::Peer::default());
        let is_cached = |routes: &mut RouteCache, address: &[u8], n_targets| {
            routes.prepare(&client, &node);
            let targets = vec![QueueId(1); n_targets];
            routes.insert(address, &targets, &Arc::default(), RouteDependencies::default());
            routes.find(address).is_some()
        };
        let [mut first, mut second] = [(); 2].map(|()| RouteCache::default());
        assert!(is_cached(&mut first, b"wide", 10_000));
        assert!(is_cached(&mut second, b"narrow", 1));
        assert!(!is_cached(&mut second, b"wide", 10_000));
        assert!(second.find(b"narrow").is_some());
        first.validate(1, || None);
        assert_eq!(node.objects.optional_bytes(), 0);
        assert!(is_cached(&mut second, b"wide", 10_000));
    }

    #[test]
    fn change_drops_only_the_entries_that_depend_on_it() {
        let (mut node, mut routes) = (FakeNode::new(Timestamp(1)), RouteCache::default());
        routes.validate(node.routing_version(), || node.route_versions());
        let of = |exchange| RouteDependencies::of_exchange("/", exchange);
        routes.insert(b"a", &[], &Arc::default(), of("a"));
        routes.insert(b"b", &[], &Arc::default(), of("b"));
        routes.mark_checked("b", Arc::default(), of("b"));
        let mut cached_after_declare = |name: &str| {
            let declare = ExchangeDeclare {
                vhost: "/".into(),
                name: name.into(),
                kind: "fanout".into(),
                durable: false,
                auto_delete: false,
                internal: false,
                arguments: Table::new(),
                user: "guest".into(),
            };
            node.apply(&Command::DeclareExchange(declare)).unwrap();
            routes.validate(node.routing_version(), || node.route_versions());
            [
                routes.find(b"a").is_some(),
                routes.find(b"b").is_some(),
                routes.checked_name(b"b").is_some(),
            ]
        };
        assert_eq!(cached_after_declare("c"), [true, true, true]);
        assert_eq!(cached_after_declare("a"), [false, true, true]);
        assert_eq!(cached_after_declare("b"), [false, false, false]);
    }

    #[test]
    fn without_route_versions_every_change_clears_the_cache() {
        let mut routes = RouteCache::default();
        assert!(routes.find(b"\0\x01q").is_none());
        routes.validate(7, || None);
        let counters = Arc::new(ExchangeCounters::default());
        routes.insert(b"\0\x01q", &[QueueId(1)], &counters, RouteDependencies::default());
        let slot = routes.find(b"\0\x01q").unwrap();
        assert_eq!(routes.targets(slot), [QueueId(1)]);
        assert!(routes.find(b"\0\x01r").is_none());
        assert!(Arc::ptr_eq(routes.counters(Some(slot)).unwrap(), &counters));
        assert!(routes.counters(None).is_none());
        routes.mark_checked("x", counters, RouteDependencies::default());
        routes.validate(7, || None);
        assert!(routes.find(b"\0\x01q").is_some() && routes.checked_name(b"x").is_some());
        routes.validate(8, || None);
        assert!(routes.find(b"\0\x01q").is_none() && routes.checked_name(b"x").is_none());
    }

    #[test]
    fn routes_survive_the_growth_from_one_set() {
        let (mut routes, counters) = (RouteCache::default(), Arc::default());
        for key in 0..=WAYS as u8 {
            assert!(routes.sets.len() <= 1);
            routes.insert(&[key], &[QueueId(key.into())], &counters, RouteDependencies::default());
        }
        assert_eq!(routes.sets.len(), SETS);
        for key in 0..=WAYS as u8 {
            assert_eq!(routes.targets(routes.find(&[key]).unwrap()), [QueueId(key.into())]);
        }
    }

    #[test]
    fn cache_is_bounded_and_fits_a_typical_publisher() {
        let mut routes = RouteCache::default();
        let address = |key: u32| format!("\u{6}events\u{9}user.{key:04}").into_bytes();
        let counters = Arc::default();
        for key in 0..12 {
            routes.insert(
                &address(key),
                &[QueueId(key.into())],
                &counters,
                RouteDependencies::default(),
            );
        }
        let known = (0..12).filter(|key| routes.find(&address(*key)).is_some()).count();
        assert!(known >= 11, "{known} of 12 routes are known");
        for key in 0..1000 {
            routes.insert(&address(key), &[], &counters, RouteDependencies::default());
            assert!(routes.find(&address(key)).is_some());
        }
        assert!(routes.sets.iter().map(|set| set.routes.len()).sum::<usize>() <= ROUTES_CACHED);
        routes.insert(&[b'x'; ROUTE_ADDRESS_MAX + 1], &[], &counters, RouteDependencies::default());
        assert!(routes.find(&[b'x'; ROUTE_ADDRESS_MAX + 1]).is_none());
    }
}
