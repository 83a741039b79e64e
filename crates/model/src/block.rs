//! A block: consecutive message records in one buffer. It is the unit of allocation, disk IO and
//! delivery. Hot path.
//!
//! A block knows the lengths and expiries of its records, but nothing about queues. A *hole* is a
//! placeholder record for an absent message; it keeps later records at their positions.

mod stored;
#[cfg(test)]
mod tests;

use crate::record::sections::{SectionKind, Sections, arrival_section};
use crate::record::send_id::SendId;
use crate::record::{
    self, Body, EXPIRES, FAILURES, FLAGS, HEAD, HOLE_BYTES, NewRecord, PRIORITY, Record,
};
use crate::time::Timestamp;
use bytes::Bytes;
use std::ops::Range;

/// The size, including shared bodies, at which a block is full. It is large enough to amortise
/// per-block work, and small enough that one unacknowledged record pins little memory.
pub const BLOCK_TARGET: usize = 64 * 1024;

/// The size above which a body carries a charge of the memory budget, which a copy would lack.
#[doc(hidden)]
pub const UNCOUNTED_BYTES_MAX: usize = 32 * 1024;

/// The size of a block's first allocation, chosen so that an idle queue stays small.
const FIRST_BYTES: usize = 256;

/// A record's end offset, and the running total of counted bytes (bodies, and properties where they
/// count) up to and including it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct IndexEntry {
    end: u32,
    bodies: u32,
}

/// A sequence of records. One owner appends to it; once shared in an `Arc` it is read-only.
#[derive(Clone, Debug, Default)]
pub struct Block {
    bytes: Vec<u8>,
    index: Vec<IndexEntry>,
    bodies: Vec<Bytes>,
    /// The number of records with an expiry.
    expiring: u32,
    /// The number of persistent records.
    persistent: u32,
    /// The number of holes.
    holes: u32,
    /// The lowest and highest priority among the records; (0, 0) if empty.
    priorities: (u8, u8),
    /// Whether a record, or a block from which records were copied, has a send id.
    may_have_send_ids: bool,
}

impl Block {
    /// Creates an empty block without allocating.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            bytes: Vec::new(),
            index: Vec::new(),
            bodies: Vec::new(),
            expiring: 0,
            persistent: 0,
            holes: 0,
            priorities: (0, 0),
            may_have_send_ids: false,
        }
    }

    /// Creates an empty block with capacity for `bytes` bytes and `records` records.
    #[must_use]
    pub fn with_capacity(bytes: usize, records: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), index: Vec::with_capacity(records), ..Self::new() }
    }

    /// Removes all records and keeps the allocation.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.index.clear();
        self.bodies.clear();
        self.expiring = 0;
        self.persistent = 0;
        self.holes = 0;
        self.priorities = (0, 0);
        self.may_have_send_ids = false;
    }

    /// Appends a record. The caller starts a new block once this one [is full](Self::is_full).
    #[inline]
    pub fn push(&mut self, new: &NewRecord<'_>) {
        self.push_with(new, Sections::NONE);
    }

    /// Like [`Self::push`], for a message with extension sections.
    #[doc(hidden)]
    pub fn push_with(&mut self, new: &NewRecord<'_>, sections: Sections<'_>) {
        let len = new.stored_len() + sections.as_bytes().len();
        self.make_room(len);
        self.bytes.extend_from_slice(&new.head(len));
        self.bytes.extend_from_slice(new.address);
        self.bytes.extend_from_slice(new.properties);
        if !sections.is_empty() {
            self.bytes.extend_from_slice(sections.as_bytes());
            self.may_have_send_ids |= sections.has_send_id();
        }
        match new.body {
            Body::Inline(body) => self.bytes.extend_from_slice(body),
            Body::Shared(body) => self.push_body(body.clone()),
        }
        self.note_priority(new.priority);
        self.expiring += u32::from(new.expires_at.is_some());
        self.persistent += u32::from(new.persistent);
        self.push_entry(new.body.len());
    }

    /// Appends a hole.
    #[doc(hidden)]
    #[inline]
    pub fn push_hole(&mut self) {
        self.make_room(HEAD);
        self.bytes.extend_from_slice(&HOLE_BYTES);
        self.holes += 1;
        self.push_entry(0);
    }

    /// Reserves `len` more bytes. The buffer doubles, but not beyond [`BLOCK_TARGET`] unless
    /// needed. One that is far beyond, for a stream's batch, grows by a quarter.
    #[inline]
    fn make_room(&mut self, len: usize) {
        let needed = self.bytes.len() + len;
        let capacity = self.bytes.capacity();
        if needed > capacity {
            let doubled = (2 * capacity).clamp(FIRST_BYTES, BLOCK_TARGET);
            let grown = if capacity > 2 * BLOCK_TARGET { capacity + capacity / 4 } else { doubled };
            self.bytes.reserve_exact(grown.max(needed) - self.bytes.len());
        }
    }

    #[inline]
    fn push_body(&mut self, body: Bytes) {
        let at = self.bodies.len() as u32;
        self.bytes.extend_from_slice(&at.to_le_bytes());
        self.bodies.push(body);
    }

    #[inline]
    fn push_entry(&mut self, body_len: usize) {
        let bodies = self.index.last().map_or(0, |last| last.bodies) + body_len as u32;
        self.index.push(IndexEntry { end: self.bytes.len() as u32, bodies });
    }

    #[inline]
    fn note_priority(&mut self, priority: u8) {
        if self.index.is_empty() {
            self.priorities = (priority, priority);
        } else {
            let (low, high) = self.priorities;
            self.priorities = (low.min(priority), high.max(priority));
        }
    }

    /// Returns the number of records.
    #[must_use]
    #[inline]
    pub fn len(&self) -> u32 {
        self.index.len() as u32
    }

    /// Whether the block has no records.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns the size of the records in bytes, excluding shared bodies.
    #[must_use]
    #[inline]
    pub fn byte_len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the block has reached [`BLOCK_TARGET`].
    #[must_use]
    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.len() + self.shared_bytes() >= BLOCK_TARGET
    }

    /// Whether the records of `other` may be added. Bodies that fill a block stay apart, because
    /// every other message in their chunk would have to read them, and would keep them in memory.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn has_room_for(&self, other: &Self) -> bool {
        !self.is_full()
            && self.byte_len() + other.byte_len() <= BLOCK_TARGET
            && other.shared_bytes() < BLOCK_TARGET
    }

    #[inline]
    fn shared_bytes(&self) -> usize {
        if self.bodies.is_empty() { 0 } else { self.bodies.iter().map(Bytes::len).sum() }
    }

    #[inline]
    fn start_of(&self, at: u32) -> usize {
        match at.checked_sub(1) {
            Some(before) => self.index[before as usize].end as usize,
            None => 0,
        }
    }

    #[inline]
    fn bodies_before(&self, at: u32) -> u32 {
        at.checked_sub(1).map_or(0, |before| self.index[before as usize].bodies)
    }

    #[inline]
    fn span(&self, at: u32) -> Range<usize> {
        self.start_of(at)..self.index[at as usize].end as usize
    }

    /// Returns the record at index `at`.
    ///
    /// # Panics
    ///
    /// If `at` is out of bounds.
    #[must_use]
    #[expect(
        clippy::expect_used,
        reason = "blocks are only filled by push, append_from and from_parts"
    )]
    #[inline]
    pub fn record(&self, at: u32) -> Record<'_> {
        Record::new(&self.bytes[self.span(at)], &self.bodies)
            .expect("a block holds only complete records")
    }

    /// Returns the body bytes of these records in constant time. Includes the properties of records
    /// that were published to a quorum queue.
    #[must_use]
    #[inline]
    pub fn body_bytes(&self, range: Range<u32>) -> u64 {
        u64::from(self.bodies_before(range.end) - self.bodies_before(range.start))
    }

    /// Returns how many records of `range` are needed to fill `room` body bytes. The last one may
    /// exceed it. Returns 0 if `room` is 0 or the range is empty.
    #[must_use]
    pub fn fill(&self, range: Range<u32>, room: u64) -> u32 {
        if range.is_empty() || room == 0 {
            return 0;
        }
        let n = range.end - range.start;
        if self.body_bytes(range.start..range.end - 1) < room {
            return n;
        }
        let limit = u64::from(self.bodies_before(range.start)) + room;
        let entries = &self.index[range.start as usize..range.end as usize];
        let below = entries.partition_point(|entry| u64::from(entry.bodies) < limit);
        n.min(u32::try_from(below).unwrap_or(n).saturating_add(1))
    }

    /// Returns the expiry of record `at`.
    #[must_use]
    #[inline]
    pub fn expires_at(&self, at: u32) -> Option<Timestamp> {
        let start = self.start_of(at);
        record::expiry_from_bytes(&self.bytes[start + EXPIRES.start..start + EXPIRES.end])
    }

    /// Whether any record has an expiry.
    #[must_use]
    #[inline]
    pub fn any_expires(&self) -> bool {
        self.expiring > 0
    }

    /// Returns `false` only if no record has a [`SendId`](crate::record::send_id::SendId).
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn may_have_send_ids(&self) -> bool {
        self.may_have_send_ids
    }

    /// Whether any record is persistent.
    #[must_use]
    #[inline]
    pub fn any_persistent(&self) -> bool {
        self.persistent > 0
    }

    /// Whether all records other than holes are persistent.
    #[doc(hidden)]
    #[inline]
    pub fn all_persistent(&self) -> bool {
        self.persistent + self.holes == self.len()
    }

    /// Whether record `at` is persistent.
    #[doc(hidden)]
    #[inline]
    pub fn is_persistent(&self, at: u32) -> bool {
        record::is_persistent(&self.bytes[self.start_of(at)..])
    }

    /// Makes all records persistent.
    #[doc(hidden)]
    #[inline]
    pub fn make_persistent(&mut self) {
        if self.all_persistent() {
            return;
        }
        for at in 0..self.len() {
            if !self.is_persistent(at) && !self.is_hole(at) {
                let span = self.span(at);
                record::make_persistent(&mut self.bytes[span]);
                self.persistent += 1;
            }
        }
    }

    /// Includes the properties of all records in [`Self::body_bytes`].
    #[doc(hidden)]
    #[inline]
    pub fn count_properties(&mut self) {
        let mut sum = 0;
        for at in 0..self.len() {
            let span = self.span(at);
            record::count_properties(&mut self.bytes[span]);
            sum += self.record(at).counted_len() as u32;
            self.index[at as usize].bodies = sum;
        }
    }

    /// Returns the number of holes.
    #[doc(hidden)]
    #[inline]
    pub fn holes(&self) -> u32 {
        self.holes
    }

    /// Whether record `at` is a placeholder for an absent message.
    #[must_use]
    #[inline]
    pub fn is_hole(&self, at: u32) -> bool {
        record::is_hole(&self.bytes[self.start_of(at)..])
    }

    /// Returns the size of the records in bytes, including shared bodies.
    #[doc(hidden)]
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.bytes.len() + self.shared_bytes()
    }

    /// Returns the size of record `at` in bytes, including a shared body.
    #[doc(hidden)]
    #[inline]
    pub fn record_bytes(&self, at: u32) -> usize {
        let shared = (!self.bodies.is_empty()).then(|| self.record(at));
        let shared = shared.filter(|record| record.is_shared());
        self.span(at).len() + shared.map_or(0, |record| record.body_len())
    }

    /// Returns the lowest and highest priority among the records.
    #[must_use]
    #[inline]
    pub fn priorities(&self) -> (u8, u8) {
        self.priorities
    }

    /// Returns the priority of record `at`.
    #[must_use]
    #[inline]
    pub fn priority(&self, at: u32) -> u8 {
        self.bytes[self.start_of(at) + PRIORITY]
    }

    /// Sets the expiry of record `at`.
    #[inline]
    pub fn set_expiry(&mut self, at: u32, expires_at: Option<Timestamp>) {
        self.expiring -= u32::from(self.expires_at(at).is_some());
        self.expiring += u32::from(expires_at.is_some());
        let start = self.start_of(at);
        self.bytes[start + EXPIRES.start..start + EXPIRES.end]
            .copy_from_slice(&record::expiry_to_bytes(expires_at));
    }

    /// Caps the expiry of every record at `at`.
    #[inline]
    pub fn limit_expiry(&mut self, at: Timestamp) {
        for record in 0..self.len() {
            if self.expires_at(record).is_none_or(|own| own > at) {
                self.set_expiry(record, Some(at));
            }
        }
    }

    /// Stores the arrival time in every record's expiry field, which streams do not otherwise use.
    #[doc(hidden)]
    #[inline]
    pub fn stamp(&mut self, now: Timestamp) {
        for record in 0..self.len() {
            self.set_expiry(record, Some(now));
        }
    }

    /// Returns the arrival time of record `at` of a stream.
    #[doc(hidden)]
    #[inline]
    pub fn arrived_at(&self, at: u32) -> Option<Timestamp> {
        self.expires_at(at)
    }

    /// Marks record `at` as having had failed deliveries; see [`Record::redelivered`] and
    /// [`Record::failures`].
    #[inline]
    pub fn mark_redelivered(&mut self, at: u32, failures: u16) {
        let span = self.span(at);
        record::mark_redelivered(&mut self.bytes[span.clone()]);
        self.bytes[span][FAILURES].copy_from_slice(&failures.to_le_bytes());
    }

    /// Returns and clears a dead letter's count of failed deliveries, so that its new queue can
    /// continue the count.
    #[doc(hidden)]
    #[inline]
    pub fn take_failures(&mut self) -> u16 {
        if !self.is_redelivered() {
            return 0;
        }
        let failures = self.record(0).failures();
        self.bytes[FAILURES].fill(0);
        failures
    }

    /// Whether the block is a single record marked as redelivered. Dead letters arrive one per
    /// block.
    #[doc(hidden)]
    #[inline]
    pub fn is_redelivered(&self) -> bool {
        self.len() == 1 && record::is_redelivered(&self.bytes)
    }

    /// Hides the first record's redelivered flag from consumers.
    #[doc(hidden)]
    #[inline]
    pub fn hide_redelivered(&mut self) {
        record::hide_redelivered(&mut self.bytes);
    }

    /// Excludes the CC header of record `at` from routing; see [`Record::cc_spent`].
    #[inline]
    pub fn mark_cc_spent(&mut self, at: u32) {
        let span = self.span(at);
        record::mark_cc_spent(&mut self.bytes[span]);
    }

    /// Copies records of another block to the end of this one.
    pub fn append_from(&mut self, other: &Self, range: Range<u32>) {
        if range.is_empty() {
            return;
        }
        if !other.bodies.is_empty() {
            return self.append_each(other, range, &[]);
        }
        self.note_summary(other, &range);
        let from = other.start_of(range.start);
        let to = other.start_of(range.end);
        let bytes_base = self.bytes.len() as u32;
        let bodies_base = self.index.last().map_or(0, |last| last.bodies);
        let skip_bytes = from as u32;
        let skip_bodies = other.bodies_before(range.start);
        self.make_room(to - from);
        self.bytes.extend_from_slice(&other.bytes[from..to]);
        let entries = &other.index[range.start as usize..range.end as usize];
        self.index.extend(entries.iter().map(|entry| IndexEntry {
            end: entry.end - skip_bytes + bytes_base,
            bodies: entry.bodies - skip_bodies + bodies_base,
        }));
    }

    /// Like [`Self::append_from`], and gives the records that have no arrival time this one.
    #[cold]
    #[doc(hidden)]
    pub fn append_arrived(&mut self, other: &Self, range: Range<u32>, at: Timestamp) {
        self.append_each(other, range, &arrival_section(at));
    }

    /// Returns whether a queue must accept any of the records beyond its limits.
    #[doc(hidden)]
    #[must_use]
    pub fn any_admitted(&self) -> bool {
        (0..self.len()).any(|at| self.record(at).sections().is_admitted())
    }

    /// Returns a copy of a block whose only record gets this id. It must have neither an id nor an
    /// arrival time.
    #[doc(hidden)]
    #[must_use]
    pub fn with_send_id(&self, id: SendId) -> Self {
        debug_assert!(self.len() == 1 && !self.record(0).has_send_id());
        let mut section = Vec::with_capacity(64);
        id.write_section(&mut section);
        let mut block = Self::with_capacity(self.bytes.len() + section.len(), 1);
        block.append_each(self, 0..1, &section);
        debug_assert_eq!(SendId::of(block.record(0).sections()), Some(id));
        block.may_have_send_ids = true;
        block
    }

    /// Like [`Self::append_from`] for records that are no holes, and leaves out their send ids.
    #[doc(hidden)]
    pub fn append_without_send_ids(&mut self, other: &Self, range: Range<u32>) {
        if !other.may_have_send_ids {
            return self.append_from(other, range);
        }
        for at in range {
            let record = other.record(at);
            let Ok(sections) = record.sections().replacing(SectionKind::SEND_ID, None) else {
                unreachable!("a part of valid sections is valid")
            };
            let start = self.bytes.len();
            self.push_with(&record.to_new(), sections.view());
            // A new record lacks some flags, of which one changes its counted length.
            let original = &other.bytes[other.span(at)];
            self.bytes[start + 4..start + HEAD].copy_from_slice(&original[4..HEAD]);
            self.index.pop();
            self.push_entry(record.counted_len());
        }
    }

    /// Updates the summary fields for the records that [`Self::append_from`] is about to copy.
    fn note_summary(&mut self, other: &Self, range: &Range<u32>) {
        self.may_have_send_ids |= other.may_have_send_ids;
        let (low, high) = other.priorities;
        self.note_priority(low);
        self.priorities.1 = self.priorities.1.max(high);
        if range.start == 0 && range.end == other.len() {
            self.expiring += other.expiring;
            self.persistent += other.persistent;
            self.holes += other.holes;
            return;
        }
        if other.expiring > 0 {
            let expiring = range.clone().filter(|at| other.expires_at(*at).is_some()).count();
            self.expiring += expiring as u32;
        }
        if other.persistent > 0 {
            let persistent = range.clone().filter(|at| other.is_persistent(*at)).count();
            self.persistent += persistent as u32;
        }
        if other.holes > 0 {
            self.holes += range.clone().filter(|at| other.is_hole(*at)).count() as u32;
        }
    }

    /// Copies records one by one, because their shared bodies must be renumbered, or because those
    /// without an arrival time get `section` as their first.
    fn append_each(&mut self, other: &Self, range: Range<u32>, section: &[u8]) {
        self.may_have_send_ids |= other.may_have_send_ids;
        for at in range {
            let record = other.record(at);
            self.note_priority(record.priority());
            self.expiring += u32::from(record.expires_at().is_some());
            self.persistent += u32::from(record.persistent());
            self.holes += u32::from(other.is_hole(at));
            let bytes = &other.bytes[other.span(at)];
            let has_own =
                other.is_hole(at) || record.sections().get(SectionKind::ARRIVAL).is_some();
            let added = if has_own { &[] } else { section };
            let total = bytes.len() + added.len();
            let (front, back) = bytes.split_at(record.sections_offset());
            self.make_room(total);
            self.bytes.extend_from_slice(&(total as u32).to_le_bytes());
            self.bytes.extend_from_slice(&front[4..]);
            self.bytes.extend_from_slice(added);
            if let Body::Shared(body) = record.body() {
                self.bytes.extend_from_slice(&back[..back.len() - 4]);
                self.push_body(body.clone());
            } else {
                self.bytes.extend_from_slice(back);
            }
            self.push_entry(record.counted_len());
        }
    }

    /// Returns the bytes of the records. With [`Self::shared_bodies`] they describe the whole
    /// block.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the bodies held by reference, in record order.
    #[must_use]
    #[inline]
    pub fn shared_bodies(&self) -> &[Bytes] {
        &self.bodies
    }

    /// Rebuilds a block from [`Self::bytes`] and [`Self::shared_bodies`]. Returns `None` if they do
    /// not form complete records.
    #[must_use]
    pub fn from_parts(bytes: Vec<u8>, bodies: Vec<Bytes>) -> Option<Self> {
        let mut block = Self { bodies, ..Self::new() };
        let mut at = 0;
        while at < bytes.len() {
            let total = bytes.get(at..)?.first_chunk::<4>()?;
            let total = u32::from_le_bytes(*total) as usize;
            let record = Record::checked(bytes.get(at..at.checked_add(total)?)?, &block.bodies)?;
            let body_len = record.body_len();
            if record.is_shared() {
                let body = block.bodies.get(record.shared_index()?)?;
                if body.len() != body_len {
                    return None;
                }
            }
            let expires = record.expires_at().is_some();
            let persistent = record.persistent();
            let priority = record.priority();
            let counted = record.counted_len();
            block.may_have_send_ids |= record.has_send_id();
            block.note_priority(priority);
            block.expiring += u32::from(expires);
            block.persistent += u32::from(persistent);
            at += total;
            let bodies = block.index.last().map_or(0, |last| last.bodies);
            let bodies = bodies.checked_add(u32::try_from(counted).ok()?)?;
            block.index.push(IndexEntry { end: u32::try_from(at).ok()?, bodies });
        }
        block.bytes = bytes;
        Some(block)
    }

    /// Releases spare capacity if there is a lot of it.
    pub fn trim(&mut self) {
        if self.bytes.capacity() > self.bytes.len() + self.bytes.len() / 4 + FIRST_BYTES {
            self.bytes.shrink_to_fit();
            self.index.shrink_to_fit();
        }
    }

    /// Returns the bytes of memory that the block holds, including shared bodies.
    #[must_use]
    pub fn memory(&self) -> usize {
        size_of::<Self>()
            + self.bytes.capacity()
            + self.index.capacity() * size_of::<IndexEntry>()
            + self.bodies.capacity() * size_of::<Bytes>()
            + self.shared_bytes()
    }
}

const _: () = assert!(HEAD == 24 && FLAGS < HEAD && PRIORITY < HEAD && EXPIRES.end <= HEAD);
