//! Reads a queue block by block without changing it.
//!
//! Taking a [`Slice`] is the only step under the queue's lock. The reader of a paged-out block
//! decodes a private copy of its chunk, so the queue loads and evicts nothing on its behalf.

use super::chunk::load_chunk;
use super::level::Level;
use super::ops::ReturnCounts;
use super::slot::Durability;
use crate::block::Block;
use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::features::parked::Parked;
use crate::queue::storage::stored::ChunkId;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use crate::wire::Corrupt;
use bytes::Bytes;
use leveret_model::browse::{BrowsedMessage, Cursor, Era};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// The messages of one block that a scan visits, as they were at one moment.
#[derive(Debug)]
pub struct Slice {
    /// The position of the block's first record.
    first: Seq,
    /// The number of records in the block.
    n: u32,
    content: Content,
    runs: Vec<Run>,
    arrived: RangeInclusive<Timestamp>,
    durability: Durability,
    from_stream: bool,
}

#[derive(Debug)]
enum Content {
    Loaded(Arc<Block>),
    PagedOut(ChunkId),
}

/// Consecutive messages with the same delivery history.
#[derive(Debug)]
struct Run {
    positions: Range<u64>,
    redelivered: bool,
    returns: ReturnCounts,
    delayed_until: Option<Timestamp>,
}

/// Does the work of [`Queue::slice`].
pub(in crate::queue) fn first(
    levels: &[Level],
    from: Seq,
    until: &[Seq],
    parked: &Parked,
    settings: &QueueSettings,
    forwards: bool,
) -> Option<Slice> {
    let has_retries = parked.delayed_retries(settings).n > 0;
    first_in(Scope::Waiting { has_retries, forwards }, levels, from, until, settings)
}

/// Does the work of `Log::stored_slice`.
pub(in crate::queue) fn first_stored(
    levels: &[Level],
    from: Seq,
    until: &[Seq],
    settings: &QueueSettings,
) -> Option<Slice> {
    first_in(Scope::Stored, levels, from, until, settings)
}

fn first_in(
    scope: Scope,
    levels: &[Level],
    from: Seq,
    until: &[Seq],
    settings: &QueueSettings,
) -> Option<Slice> {
    levels.iter().filter(|level| level.priority <= from.level()).find_map(|level| {
        let end = until.iter().find(|end| end.level() == level.priority)?.index();
        let start = if level.priority == from.level() { from.index() } else { 0 };
        let listing = Listing { level, scope };
        first_slice(listing, start..end.min(level.visible()), settings.stream.is_some())
    })
}

/// The messages of a level that a scan visits.
#[derive(Clone, Copy)]
struct Listing<'a> {
    level: &'a Level,
    scope: Scope,
}

#[derive(Clone, Copy)]
enum Scope {
    /// The ready messages, and those that these flags add.
    Waiting {
        /// The delayed messages are retries, and not those of a delayed message exchange.
        has_retries: bool,
        /// The queue has messages that wait to be forwarded.
        forwards: bool,
    },
    Stored,
}

impl Listing<'_> {
    /// Returns the first listed part of `range`, with its due time if it is listed as a retry.
    fn first(self, range: Range<u64>) -> Option<(Range<u64>, Option<Timestamp>)> {
        let Scope::Waiting { has_retries, forwards } = self.scope else {
            return (!range.is_empty()).then_some((range, None));
        };
        let delayed = if has_retries { self.level.first_delayed(&range) } else { None };
        let end = delayed.map_or(range.end, |(at, _)| at);
        let ready = self.level.first_waiting(range.start..end, forwards);
        let delayed = delayed.map(|(at, until)| (at..at + 1, Some(until)));
        ready.map(|ready| (ready, None)).or(delayed)
    }
}

fn first_slice(listing: Listing<'_>, mut range: Range<u64>, from_stream: bool) -> Option<Slice> {
    let level = listing.level;
    loop {
        // The ready positions of a stream include holes.
        let start = level.live_from(listing.first(range.clone())?.0.start)?;
        let mut slots = level.slots_from(start);
        let slot = slots.next()?;
        let runs = runs_of(listing, start..range.end.min(slot.end()));
        if runs.is_empty() {
            range.start = slot.end();
            continue;
        }
        let first = Seq::new(level.priority, slot.first());
        let content = match (&slot.block, slot.stored_gcn()) {
            (Some(block), _) => Content::Loaded(Arc::clone(block)),
            (None, Some(gcn)) => Content::PagedOut(ChunkId { first, gcn }),
            (None, None) => unreachable!("a live block is in memory or in a stored chunk"),
        };
        let latest = slots.next().map_or(level.last_arrival, |next| next.arrived_at());
        let arrived = slot.arrived_at()..=latest.max(slot.arrived_at());
        let durability = slot.kind;
        return Some(Slice { first, n: slot.n, content, runs, arrived, durability, from_stream });
    }
}

fn runs_of(listing: Listing<'_>, range: Range<u64>) -> Vec<Run> {
    let level = listing.level;
    let mut live = Vec::new();
    let mut runs = Vec::new();
    level.live_parts(range, &mut live);
    for mut part in live {
        while let Some((listed, delayed_until)) = listing.first(part.clone()) {
            let marks = level.marks.as_deref();
            let (end, redelivered) =
                marks.map_or((listed.end, false), |marks| marks.redelivered(listed.clone()));
            let (end, returns) = marks.map_or_else(
                || (end, ReturnCounts::default()),
                |marks| marks.equal_returns(listed.start..end),
            );
            let redelivered = redelivered || delayed_until.is_some();
            runs.push(Run { positions: listed.start..end, redelivered, returns, delayed_until });
            part.start = end;
        }
    }
    runs
}

impl Slice {
    /// Returns the position at which the scan continues.
    #[must_use]
    pub fn end(&self) -> Seq {
        self.first.plus(self.n.into())
    }

    /// Passes over up to `n` messages, and returns how many that were.
    pub fn skip(&mut self, n: u64) -> u64 {
        let mut left = n;
        self.runs.retain_mut(|Run { positions, .. }| {
            let skipped = left.min(positions.end - positions.start);
            positions.start += skipped;
            left -= skipped;
            positions.start < positions.end
        });
        n - left
    }

    /// Returns the chunk that must be passed to [`Self::load`] before [`Self::messages`], if any.
    #[must_use]
    pub fn chunk(&self) -> Option<ChunkId> {
        match self.content {
            Content::PagedOut(id) if !self.runs.is_empty() => Some(id),
            Content::PagedOut(_) | Content::Loaded(_) => None,
        }
    }

    /// Decodes the bytes of [`Self::chunk`].
    ///
    /// # Errors
    ///
    /// If they are corrupt or do not hold the slice's messages.
    pub fn load(&mut self, data: &Bytes) -> Result<(), Corrupt> {
        let positions = self.runs.iter().flat_map(|run| run.positions.clone());
        let live = positions.map(|at| (at - self.first.index()) as u32);
        let block = load_chunk(data, (self.first, self.n), self.durability, live)?;
        self.content = Content::Loaded(Arc::new(block));
        Ok(())
    }

    /// Returns the messages in order.
    ///
    /// # Panics
    ///
    /// If [`Self::chunk`] has not been loaded.
    pub fn messages(&self, era: Era) -> impl Iterator<Item = BrowsedMessage<'_>> {
        let positions =
            self.runs.iter().flat_map(|run| run.positions.clone().map(move |at| (at, run)));
        positions.map(move |(at, run)| {
            let Content::Loaded(block) = &self.content else {
                panic!("read a slice whose chunk is not loaded")
            };
            let record = block.record((at - self.first.index()) as u32);
            let (earliest, latest) = self.arrived.clone().into_inner();
            let earliest = record.sections().arrival().unwrap_or(earliest);
            let stamped = if self.from_stream { record.expires_at() } else { None };
            BrowsedMessage {
                cursor: Cursor { era, seq: Seq::new(self.first.level(), at) },
                record,
                redelivered: !self.from_stream && (run.redelivered || record.redelivered()),
                returns: if self.from_stream { ReturnCounts::default() } else { run.returns },
                arrived: stamped.map_or_else(|| earliest..=latest.max(earliest), |at| at..=at),
                from_stream: self.from_stream,
                delayed_until: run.delayed_until,
            }
        })
    }
}
