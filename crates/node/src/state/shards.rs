//! A table in several parts with a lock each, so that threads with different keys neither wait for
//! each other nor write to one cache line.

/// The number of parts. It is several times the threads that are busy at once on most machines.
const SHARDS: usize = 32;

/// The parts `T` of a table whose keys are consecutive numbers.
#[derive(Default)]
pub(crate) struct Shards<T>([Shard<T>; SHARDS]);

/// Processors fetch cache lines in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Shard<T>(T);

impl<T> Shards<T> {
    /// Returns the part that has `key`.
    #[inline]
    pub(crate) fn of(&self, key: u64) -> &T {
        &self.0[key as usize % SHARDS].0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|shard| &shard.0)
    }
}
