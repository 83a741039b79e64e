//! Records which routes each topology change affects, so that it invalidates only those.
//!
//! A route depends on the exchanges that it passes and on their alternate exchanges. In a direct
//! exchange, including the default one, it depends only on the bindings of its own key. Each
//! exchange and each such key hashes to a slot, which holds the routing version of its last change.
//! A collision invalidates a route needlessly, and never keeps a stale one.
//!
//! *Invariant:* a change writes its slots before it publishes its routing version.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::quality::FixedState;

use super::vhost::{ExchangeEntry, Vhost};
use crate::command::{BindingSpec, Change};
use crate::exchange::Index;
use crate::router::Routed;

/// The number of slots. A change invalidates about one in 2,000 unrelated routes.
const SLOTS: usize = 4096;

/// The most slots that a route tracks, at up to three per exchange. Every change invalidates a
/// route that needs more.
const DEPENDENCIES_MAX: usize = 11;

/// The routing version of the last change to each part of the topology. It is read without locking
/// the topology.
pub struct RouteVersions {
    current: Arc<AtomicU64>,
    /// The last change that may affect every route.
    global: AtomicU64,
    slots: Box<[AtomicU64]>,
}

/// The parts of the topology that determine a route. The default is the whole topology.
#[derive(Clone, Copy, Debug, Default)]
pub struct RouteDependencies {
    slots: [u16; DEPENDENCIES_MAX],
    /// The number of slots in use; 0 stands for the whole topology.
    n: u8,
}

impl RouteVersions {
    pub(super) fn new(current: Arc<AtomicU64>) -> Self {
        let global = AtomicU64::new(current.load(Ordering::Relaxed));
        Self { current, global, slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Returns the routing version of the last change to a vhost, user, permission, policy or
    /// parameter. It is never 0.
    #[inline]
    #[must_use]
    pub fn global(&self) -> u64 {
        self.global.load(Ordering::Acquire)
    }

    /// Returns whether a route or its permission checks may have changed after routing version
    /// `version`. It covers at least the changes up to the last routing version that the caller has
    /// read.
    #[must_use]
    pub fn has_changed(&self, route: &RouteDependencies, version: u64) -> bool {
        let is_newer = |of: &AtomicU64| of.load(Ordering::Acquire) > version;
        match &route.slots[..usize::from(route.n)] {
            [] => is_newer(&self.current),
            slots => {
                is_newer(&self.global)
                    || slots.iter().any(|slot| is_newer(&self.slots[usize::from(*slot)]))
            }
        }
    }

    /// Records a change of a command. `vhost` looks up a vhost as the command has left it.
    pub(super) fn note_change<'a>(
        &self,
        change: &Change,
        vhost: impl FnOnce(&str) -> Option<&'a Vhost>,
    ) {
        match change {
            Change::QueueAdded(queue) | Change::QueueRemoved(queue) => {
                self.note(key_slot(&queue.vhost, "", queue.name.as_bytes()));
            }
            Change::BindingRemoved(spec) => self.note_binding(spec, vhost(&spec.vhost)),
            Change::ExchangeAdded(exchange)
            | Change::ExchangeRemoved(exchange)
            | Change::ExchangeChanged(exchange) => {
                self.note(exchange_slot(&exchange.vhost, &exchange.name));
            }
            Change::QueueChanged(_) | Change::ExchangeUnused(_) => {}
            Change::VhostAdded(_)
            | Change::VhostRemoved(_)
            | Change::VhostChanged(_)
            | Change::UserAdded(_)
            | Change::UserRemoved(_)
            | Change::UserChanged(_)
            | Change::PermissionChanged { .. }
            | Change::ParametersChanged { .. } => self.global.store(self.next(), Ordering::Release),
        }
    }

    /// Records that a binding was added or removed.
    pub(super) fn note_binding(&self, spec: &BindingSpec, vhost: Option<&Vhost>) {
        match vhost {
            Some(vhost) => self.note(vhost.binding_slot(&spec.source, &spec.key)),
            None => self.note(exchange_slot(&spec.vhost, &spec.source)),
        }
    }

    /// Records that routes begin or cease to skip a queue, which keeps its bindings.
    pub(super) fn note_queue(&self, vhost: &Vhost, queue: &str) {
        self.note(key_slot(vhost.name(), "", queue.as_bytes()));
        for binding in vhost.bindings_to_queue(queue) {
            self.note(vhost.binding_slot(&binding.source, &binding.key));
        }
    }

    /// Records that all routes through an exchange are stale.
    pub(super) fn note_exchange(&self, vhost: &str, exchange: &str) {
        self.note(exchange_slot(vhost, exchange));
    }

    /// Increments the routing version, after the changes of a command are recorded.
    pub(super) fn publish(&self) {
        self.current.fetch_add(1, Ordering::Release);
    }

    fn note(&self, slot: u16) {
        self.slots[usize::from(slot)].store(self.next(), Ordering::Release);
    }

    /// Returns the version of the change in progress. The topology is borrowed mutably meanwhile.
    fn next(&self) -> u64 {
        self.current.load(Ordering::Relaxed) + 1
    }
}

impl std::fmt::Debug for RouteVersions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RouteVersions").field("current", &self.current).finish_non_exhaustive()
    }
}

impl RouteDependencies {
    /// Returns the dependencies of an exchange's existence and flags.
    #[must_use]
    pub fn of_exchange(vhost: &str, exchange: &str) -> Self {
        let mut slots = [0; DEPENDENCIES_MAX];
        slots[0] = exchange_slot(vhost, exchange);
        Self { slots, n: 1 }
    }

    /// Returns the dependencies of the route that a successful [`Vhost::route`] has just found for
    /// a message with the single routing key `key`.
    #[must_use]
    pub fn of_route(vhost: &Vhost, key: &[u8], routed: &Routed) -> Self {
        let mut all = Self::default();
        let visited = (0..).map_while(|position| routed.visited(position));
        for entry in visited.filter_map(|slot| vhost.exchanges.at(slot)) {
            let vhost = vhost.name();
            let name = &entry.meta.name;
            let own = exchange_slot(vhost, name);
            let of_key = matches_exactly(entry).then(|| key_slot(vhost, name, key));
            // A missing alternate exchange is not visited, but may be declared later.
            let alternate = entry.meta.alternate.as_ref().map(|name| exchange_slot(vhost, name));
            for slot in [Some(own), of_key, alternate].into_iter().flatten() {
                let Some(free) = all.slots.get_mut(usize::from(all.n)) else {
                    return Self::default();
                };
                *free = slot;
                all.n += 1;
            }
        }
        all
    }
}

impl Vhost {
    /// Returns the slot of the routes that a binding from `source` with this key can affect.
    fn binding_slot(&self, source: &str, key: &[u8]) -> u16 {
        if self.exchanges.get(source).is_some_and(matches_exactly) {
            key_slot(self.name(), source, key)
        } else {
            exchange_slot(self.name(), source)
        }
    }
}

/// Returns whether a binding of this exchange matches only its own key.
fn matches_exactly(exchange: &ExchangeEntry) -> bool {
    matches!(exchange.index, Index::ByName | Index::Direct(_))
}

fn exchange_slot(vhost: &str, exchange: &str) -> u16 {
    (FixedState::default().hash_one((vhost, exchange)) % SLOTS as u64) as u16
}

fn key_slot(vhost: &str, exchange: &str, key: &[u8]) -> u16 {
    (FixedState::default().hash_one((vhost, exchange, key)) % SLOTS as u64) as u16
}
