//! Garbage collection of segments: deletes free ones, and moves the chunks out of sparse ones.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;

use super::{GcReport, Pass};
use crate::rocks::{RocksStore, chunk_data};
use crate::segments::{Kind, SPARE, file_bytes};
use crate::{ChunkKey, StoreError};

/// The free commit log segments that a quiet store keeps, so that a slow publisher still overwrites
/// a file instead of growing one.
const QUIET_SPARE: usize = 1;

/// The segments' live bytes over time.
#[derive(Debug, Default)]
pub(super) struct SegmentCollector {
    /// The live bytes of each segment at the end of the last period, and whether they were the same
    /// one period earlier.
    seen: HashMap<Kind, HashMap<u64, (u64, bool)>>,
}

/// The size of a segment that holds chunks.
#[derive(Clone, Copy, Debug)]
struct Usage {
    number: u64,
    file: u64,
    live: u64,
    /// Whether no chunk was added or dropped for a period.
    is_idle: bool,
}

impl SegmentCollector {
    /// Releases free segments and, once a third of the others is garbage, empties the sparse ones.
    pub(super) fn collect(
        &mut self,
        store: &RocksStore,
        pass: &Pass,
        done: &mut GcReport,
    ) -> Result<(), StoreError> {
        release(store, pass.is_quiet)?;
        let mut has_changed = false;
        let kinds = [Kind::Chunks, Kind::Commits].map(|kind| (kind, self.usage(store, kind, pass)));
        let all = || kinds.iter().flat_map(|(_, usage)| usage);
        let size: u64 = all().map(|it| it.file).sum();
        let garbage: u64 = all().map(|it| it.file - it.live).sum();
        if garbage < pass.small.max(size / 3) {
            return Ok(());
        }
        for (kind, usage) in kinds {
            let sparse = usage.iter().filter(|it| it.is_sparse(pass, garbage));
            let sparse: HashSet<u64> = sparse.map(|it| it.number).collect();
            if sparse.is_empty() {
                continue;
            }
            if kind == Kind::Chunks {
                let mut data = store.data.lock();
                if data.open_segment().is_some_and(|(number, _)| sparse.contains(&number)) {
                    data.end_last().map_err(|error| failed(store, &error))?;
                }
            }
            let keys = store.writer.lock().chunks.keys_in(kind, &sparse);
            move_chunks(store, &keys, pass, done)?;
            has_changed = true;
        }
        if has_changed { release(store, pass.is_quiet) } else { Ok(()) }
    }

    /// Returns the segments of one kind whose chunks can be moved.
    fn usage(&mut self, store: &RocksStore, kind: Kind, pass: &Pass) -> Vec<Usage> {
        let open = store.data.lock().open_segment().map(|(number, _)| number);
        let (mut live, log_in_use) = {
            let writer = store.writer.lock();
            (writer.chunks.bytes_by_segment(kind), writer.log.first_in_use())
        };
        match (kind, open) {
            (Kind::Chunks, Some(open)) if pass.is_quiet => _ = live.entry(open).or_default(),
            (Kind::Chunks, open) => live.retain(|number, _| Some(*number) != open),
            (Kind::Commits, _) => live.retain(|it, _| log_in_use.is_none_or(|first| *it < first)),
        }
        let seen = self.seen.entry(kind).or_default();
        if pass.ends_period {
            let is_same =
                |number: &u64, live: &u64| seen.get(number).is_some_and(|it| it.0 == *live);
            let now = live.iter().map(|(number, live)| (*number, (*live, is_same(number, live))));
            *seen = now.collect();
        }
        let directory = store.database();
        let usage = |(number, live)| {
            let file = file_bytes(&directory, kind, number);
            let is_idle = live == 0 || seen.get(&number).is_some_and(|(_, is_idle)| *is_idle);
            Usage { number, file, live: file.min(live), is_idle }
        };
        live.into_iter().map(usage).collect()
    }
}

impl Usage {
    /// Returns whether to empty the segment, given the `garbage` in all segments. The head of a
    /// queue that is being drained is not idle, and is too little garbage to be moved anyway.
    fn is_sparse(&self, pass: &Pass, garbage: u64) -> bool {
        if pass.is_at_rest {
            return self.live * 3 < self.file * 2;
        }
        (self.is_idle || garbage >= pass.large) && self.live * 2 < self.file
    }
}

/// Moves chunks to the open chunk segment within the budget of the pass, with two fsyncs for each
/// [`Pass::small`] bytes.
fn move_chunks(
    store: &RocksStore,
    keys: &[ChunkKey],
    pass: &Pass,
    done: &mut GcReport,
) -> Result<(), StoreError> {
    let mut copies = Vec::new();
    let mut switched = done.bytes;
    for key in keys {
        if done.bytes >= pass.budget {
            break;
        }
        match chunk_data::copy(store, key) {
            Ok(Some(copied)) => {
                done.chunks += 1;
                done.bytes += copied.bytes();
                copies.push(copied);
            }
            Ok(None) => {}
            Err(error) => {
                store.skip_chunk(key, &error)?;
                done.damaged += 1;
            }
        }
        if done.bytes - switched >= pass.small {
            chunk_data::switch_to(store, std::mem::take(&mut copies))?;
            switched = done.bytes;
        }
    }
    chunk_data::switch_to(store, copies)
}

/// Deletes free segments beyond the spares. A quiet store also truncates the files that it must
/// keep.
pub(in crate::rocks) fn release(store: &RocksStore, is_quiet: bool) -> Result<(), StoreError> {
    let (surplus, header_only) = {
        let mut writer = store.writer.lock();
        store.ensure_running()?;
        // The writes that freed the segments must be durable first.
        store.sync_newest().map_err(|error| store.stop(error))?;
        assert_eq!(store.durable(), writer.last, "a segment is freed by an unsynced write");
        writer.chunks.release_dropped();
        let log = &mut writer.log.segments;
        // A full segment, such as an oversized one, would stay open until the next record.
        if log.open_segment().is_some() && log.needs_new_segment(0) {
            log.end_last().map_err(|error| failed(store, &error))?;
        }
        let surplus = log.take_surplus(if is_quiet { QUIET_SPARE } else { SPARE });
        (surplus, if is_quiet { log.header_only() } else { Vec::new() })
    };
    remove_files(surplus)?;
    for segment in header_only {
        let truncated = segment.truncate_to_header();
        truncated.map_err(|e| StoreError::from_io("truncating a free segment", &e))?;
    }
    let surplus = {
        let mut data = store.data.lock();
        if is_quiet {
            data.trim_last().map_err(|error| failed(store, &error))?;
        }
        data.take_surplus(if is_quiet { 0 } else { SPARE })
    };
    remove_files(surplus)
}

/// Deletes all free chunk segments, including the spares.
pub(in crate::rocks) fn remove_spare(store: &RocksStore) -> Result<(), StoreError> {
    release(store, false)?;
    let spare = store.data.lock().take_surplus(0);
    remove_files(spare)
}

fn remove_files(paths: Vec<PathBuf>) -> Result<(), StoreError> {
    for path in paths {
        let removed = std::fs::remove_file(path);
        removed.map_err(|e| StoreError::from_io("removing a free segment", &e))?;
    }
    Ok(())
}

fn failed(store: &RocksStore, error: &io::Error) -> StoreError {
    store.stop(StoreError::from_io("closing a segment", error))
}
