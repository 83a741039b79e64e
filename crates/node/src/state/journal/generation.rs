//! The [`Generation`] of a queue's cell, which identifies work that completes too late.
//!
//! Writes, commit records, checkpoints, chunk loads and rebuilds run without the queue's lock. Each
//! carries the generation in which it began, and its result counts only if [`Generation::covers`]
//! says so for the [`Scope`] that it depends on.

use std::sync::atomic::{AtomicU64, Ordering};

/// The bits of a generation for each scope. Only equality is tested, so a count may wrap.
const SCOPE_BITS: u32 = 21;

/// The part of a cell that an event renews. Each scope includes those listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The queue in memory, which a rebuild renews. Checkpoints and chunk loads depend on it.
    Queue,
    /// The stored data, which a snapshot replaces. Commit records depend on it.
    Data,
    /// The whole replica, which an assignment discards. Journal entries and their fsyncs depend on
    /// it.
    Replica,
}

impl Scope {
    fn shift(self) -> u32 {
        self as u32 * SCOPE_BITS
    }
}

/// A cell's generation at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation(u64);

impl Generation {
    /// Returns whether `scope` has not been renewed between `earlier` and this generation.
    pub(crate) fn covers(self, earlier: Self, scope: Scope) -> bool {
        (self.0 ^ earlier.0) >> scope.shift() == 0
    }

    fn renewed(self, scope: Scope) -> Self {
        let mask = ((1 << SCOPE_BITS) - 1) << scope.shift();
        Self((self.0 & !mask) | ((self.0 + (1 << scope.shift())) & mask))
    }
}

/// A cell's current generation.
#[derive(Debug, Default)]
pub(super) struct CurrentGeneration(AtomicU64);

impl CurrentGeneration {
    pub(super) fn get(&self) -> Generation {
        Generation(self.0.load(Ordering::Acquire))
    }

    pub(super) fn renew(&self, scope: Scope) {
        let next = |bits| Some(Generation(bits).renewed(scope).0);
        _ = self.0.try_update(Ordering::AcqRel, Ordering::Acquire, next);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPES: [Scope; 3] = [Scope::Queue, Scope::Data, Scope::Replica];

    #[test]
    fn renewal_outdates_its_own_scope_and_the_narrower_ones() {
        let covered = |renewed| {
            let current = CurrentGeneration::default();
            let before = current.get();
            current.renew(renewed);
            SCOPES.map(|scope| current.get().covers(before, scope))
        };
        assert_eq!(SCOPES.map(covered), [[false, true, true], [false, false, true], [false; 3]]);
    }

    #[test]
    fn wrapping_count_leaves_the_wider_scopes_alone() {
        let last = Generation((1 << SCOPE_BITS) - 1);
        let wrapped = last.renewed(Scope::Queue);
        assert_eq!(SCOPES.map(|scope| wrapped.covers(last, scope)), [false, true, true]);
    }
}
