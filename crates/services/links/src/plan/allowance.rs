//! [`Allowance`]: bounds the memory and the time that one vhost's federation takes in a plan.
//!
//! The number of links is the product of the federated objects and their upstreams, so small
//! definitions can ask for millions. Those beyond the allowance are never built.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use leveret_model::auth::Pattern;
use leveret_model::policy::Policy;
use leveret_model::{Table, footprint};

use crate::federation::{Selected, Selector, Upstreams};
use crate::limits::LINKS_MAX;

/// The federation links of one vhost that are planned, per node that can run links. It exceeds
/// [`LINKS_MAX`], so that the status shows some links as stopped before any is left out.
pub(super) const PLANNED_PER_NODE_MAX: usize = LINKS_MAX + LINKS_MAX / 10;

/// A link counts once more for each such amount of its definition, of which it holds copies.
const LINK_BYTES: u64 = 4096;

/// The CPU time for the upstream patterns of one vhost.
const MATCHING_TIME_MAX: Duration = Duration::from_millis(500);

/// An upstream of a policy, with the estimated memory of its definition.
pub(super) type Weighed = (Arc<Selected>, u64);

/// The selections of one vhost's policies, and the links that it may still plan.
pub(super) struct Allowance<'a> {
    upstreams: &'a Upstreams,
    /// Policies with the same selector share its result.
    selections: HashMap<Selector<'a>, Arc<[Weighed]>>,
    n_links_left: u64,
    time_left: Duration,
    /// Reads the thread's CPU time, so that a busy machine stops no link.
    stopwatch: fn() -> Duration,
    is_exceeded: bool,
}

impl<'a> Allowance<'a> {
    pub(super) fn new(
        upstreams: &'a Upstreams,
        n_nodes: usize,
        stopwatch: fn() -> Duration,
    ) -> Self {
        Self {
            upstreams,
            selections: HashMap::new(),
            n_links_left: (PLANNED_PER_NODE_MAX * n_nodes.max(1)) as u64,
            time_left: MATCHING_TIME_MAX,
            stopwatch,
            is_exceeded: false,
        }
    }

    /// Returns whether a link was left out.
    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    /// Returns the upstreams of a policy, but no more than there is room for.
    pub(super) fn select(&mut self, policy: &'a Policy) -> Arc<[Weighed]> {
        let Some(selector) = Selector::of(&policy.definition) else { return Arc::default() };
        if let Some(known) = self.selections.get(&selector) {
            return Arc::clone(known);
        }
        let pattern = match selector {
            Selector::Pattern(source) => {
                self.timed(|| Pattern::filters(&[source.to_owned()]).ok()?.pop()).flatten()
            }
            _ => None,
        };
        let upstreams = self.upstreams;
        let mut room = self.n_links_left;
        let mut is_cut = false;
        let matches = |name: &str| {
            pattern.as_ref().and_then(|it| self.timed(|| it.matches(name))).unwrap_or(false)
        };
        let mut selection = Vec::new();
        if pattern.is_some() || !matches!(selector, Selector::Pattern(_)) {
            for selected in upstreams.selected_by(selector, matches) {
                let bytes = footprint::json(&selected.value) + selected.name.len() as u64;
                let Some(left) = room.checked_sub(1 + bytes / LINK_BYTES) else {
                    is_cut = true;
                    break;
                };
                room = left;
                selection.push((Arc::new(selected), bytes));
            }
        }
        self.is_exceeded |= is_cut;
        Arc::clone(self.selections.entry(selector).insert_entry(selection.into()).get())
    }

    /// Takes the room for a link of an object with these arguments. Once that has failed, it always
    /// does.
    pub(super) fn take(&mut self, upstream_bytes: u64, arguments: &Table) -> bool {
        let weight = || 1 + (upstream_bytes + footprint::table(arguments)) / LINK_BYTES;
        let left =
            (self.n_links_left > 0).then(|| self.n_links_left.checked_sub(weight())).flatten();
        self.n_links_left = left.unwrap_or(0);
        self.is_exceeded |= left.is_none();
        left.is_some()
    }

    /// Runs `search`, unless the time is spent.
    fn timed<T>(&mut self, search: impl FnOnce() -> T) -> Option<T> {
        if self.time_left.is_zero() {
            self.is_exceeded = true;
            return None;
        }
        let started = (self.stopwatch)();
        let found = search();
        self.time_left = self.time_left.saturating_sub((self.stopwatch)().saturating_sub(started));
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn searches_end_when_their_time_is_spent() {
        thread_local!(static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) });
        let upstreams = Upstreams::default();
        let mut allowance = Allowance::new(&upstreams, 1, || SPENT.get());
        assert!(allowance.timed(|| SPENT.set(MATCHING_TIME_MAX)).is_some());
        assert!(!allowance.is_exceeded());
        assert!(allowance.timed(|| ()).is_none() && allowance.is_exceeded());
    }
}
