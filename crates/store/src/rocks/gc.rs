//! Garbage collection: deletes and shrinks files whose data has been dropped.
//!
//! Files can only be deleted whole, so a few live chunks can retain much space. They are then
//! moved, with the same key and content. A busy store tolerates more garbage than a quiet one: it
//! will reuse the files, and its chunks may be dropped soon.

pub(super) mod database;
pub(super) mod files;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use self::database::DatabaseCollector;
use self::files::SegmentCollector;
use super::RocksStore;
use crate::StoreError;

/// The shortest period over which the store's activity is judged.
pub(super) const PERIOD: Duration = Duration::from_secs(4);

/// The result of a garbage collection pass.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GcReport {
    /// Chunks rewritten.
    pub chunks: u64,
    /// Bytes rewritten.
    pub bytes: u64,
    /// The estimated size of the dropped values whose keys were compacted away.
    pub compacted: u64,
    /// Corrupt chunks skipped. Reading one reports the corruption.
    pub damaged: u64,
}

/// The conditions of one pass.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    now: Instant,
    /// Whether a period ends with this pass.
    ends_period: bool,
    /// Whether less than [`Self::small`] bytes were written in the last period.
    is_quiet: bool,
    /// Whether the store is quiet and the number of its chunks did not change in that period.
    is_at_rest: bool,
    /// The garbage that is never worth collecting: a quarter of a commit log segment, or 4 MiB.
    small: u64,
    /// The garbage that is collected even while it changes: eight of those segments, or 128 MiB.
    large: u64,
    /// The bytes of chunks to rewrite.
    budget: u64,
    /// The bytes that may be written without filling the disk.
    room: u64,
}

/// The state that garbage collection keeps between passes.
#[derive(Debug, Default)]
pub(super) struct Collector {
    /// The start of the current period, with the bytes written and the number of chunks then.
    period: Option<(Instant, u64, u64)>,
    is_quiet: bool,
    is_at_rest: bool,
    segments: SegmentCollector,
    database: DatabaseCollector,
}

impl Collector {
    /// Runs a pass that rewrites about `bytes` of chunks, and uses at most half of the `free` disk
    /// space.
    pub(super) fn collect(
        &mut self,
        store: &RocksStore,
        (bytes, free): (u64, u64),
        now: Instant,
    ) -> Result<GcReport, StoreError> {
        let ((_, segment_bytes), chunks) = {
            let writer = store.writer.lock();
            (writer.log.segments.last_number_and_size(), writer.chunks.count())
        };
        let small = segment_bytes / 4;
        let large = segment_bytes * 8;
        let room = free / 2;
        let written = store.counters.written_bytes.load(Ordering::Relaxed);
        let (start, written_before, chunks_before) =
            *self.period.get_or_insert((now, written, chunks));
        let ends_period = now.saturating_duration_since(start) >= PERIOD;
        if ends_period {
            self.period = Some((now, written, chunks));
            self.is_quiet = written - written_before < small;
            self.is_at_rest = self.is_quiet && chunks == chunks_before;
        }
        let is_quiet = self.is_quiet;
        let is_at_rest = self.is_at_rest;
        let budget = bytes.min(room);
        let pass = Pass { now, ends_period, is_quiet, is_at_rest, small, large, budget, room };
        let mut done = GcReport::default();
        self.segments.collect(store, &pass, &mut done)?;
        self.database.collect(store, &pass, &mut done)?;
        Ok(done)
    }
}
