//! The annotations of one level's messages.

use crate::annotation::Reason;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::ops::Range;

/// The memory of an entry besides its content, in bytes.
const ENTRY_BYTES: usize = 96;

/// The annotations of live positions.
#[derive(Debug, Default)]
pub(in crate::queue) struct Annotations {
    /// The reasons for dead letters. Durable.
    reasons: BTreeMap<u64, Reason>,
    /// The merged headers of amendments. Durable.
    headers: BTreeMap<u64, Box<[u8]>>,
    /// The sum of [`reason_memory`] over `reasons` and of [`headers_memory`] over `headers`.
    memory: usize,
    /// The due times of requeues that are about to be applied.
    delays: BTreeMap<u64, Timestamp>,
}

impl Annotations {
    pub(super) fn is_empty(&self) -> bool {
        self.reasons.is_empty() && self.headers.is_empty() && self.delays.is_empty()
    }

    /// Returns the approximate memory of the reasons and headers, in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.memory
    }

    pub(in crate::queue) fn reason(&self, at: u64) -> Option<&Reason> {
        self.reasons.get(&at)
    }

    /// Returns all reasons, lowest position first.
    pub(in crate::queue) fn reasons(&self) -> impl Iterator<Item = (u64, &Reason)> {
        self.reasons.iter().map(|(at, reason)| (*at, reason))
    }

    /// Returns the end of the leading run of `range` that can be one dead letter, with its reason:
    /// either one position with a reason, or all positions up to the next such one.
    pub(in crate::queue) fn leading_run(&self, range: Range<u64>) -> (u64, Option<&Reason>) {
        leading_run(&self.reasons, range)
    }

    /// Like [`Self::leading_run`], for amended headers.
    pub(in crate::queue) fn leading_headers(&self, range: Range<u64>) -> (u64, Option<&[u8]>) {
        let (end, headers) = leading_run(&self.headers, range);
        (end, headers.map(|headers| &**headers))
    }

    /// Returns all amended headers, lowest position first.
    pub(in crate::queue) fn all_headers(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.headers.iter().map(|(at, headers)| (*at, &**headers))
    }

    pub(in crate::queue) fn set_headers(&mut self, at: u64, headers: Box<[u8]>) {
        self.memory += headers_memory(&headers);
        self.memory -= self.headers.insert(at, headers).as_deref().map_or(0, headers_memory);
    }

    pub(in crate::queue) fn set_reason(&mut self, at: u64, reason: Reason) {
        self.memory += reason_memory(&reason);
        self.memory -= self.reasons.insert(at, reason).as_ref().map_or(0, reason_memory);
    }

    pub(in crate::queue) fn set_delay(&mut self, at: u64, until: Timestamp) {
        self.delays.insert(at, until);
    }

    /// Like [`Self::leading_run`], for the due times of requeues. Returns only the end.
    pub(in crate::queue) fn delay_run_end(&self, range: Range<u64>) -> u64 {
        leading_run(&self.delays, range).0
    }

    /// Removes and returns the due times of a range's requeues.
    pub(in crate::queue) fn take_delays(&mut self, range: Range<u64>) -> Vec<(u64, Timestamp)> {
        self.delays.extract_if(range, |_, _| true).collect()
    }

    /// Removes the annotations of positions that are done.
    #[inline]
    pub(super) fn forget(&mut self, range: &Range<u64>) {
        if !self.is_empty() {
            self.remove(range.clone(), |_| true);
        }
    }

    /// Removes the annotations of the positions in `range` for which `is_done` holds.
    pub(super) fn remove(&mut self, range: Range<u64>, is_done: impl Fn(u64) -> bool) {
        self.delays.extract_if(range.clone(), |at, _| is_done(*at)).for_each(drop);
        for (_, headers) in self.headers.extract_if(range.clone(), |at, _| is_done(*at)) {
            self.memory -= headers_memory(&headers);
        }
        for (_, reason) in self.reasons.extract_if(range, |at, _| is_done(*at)) {
            self.memory -= reason_memory(&reason);
        }
    }
}

/// Returns the approximate memory of a stored reason, in bytes.
pub(in crate::queue) fn reason_memory(reason: &Reason) -> usize {
    ENTRY_BYTES + reason.summary().len() + reason.description().len()
}

/// Returns the approximate memory of a message's amended headers, in bytes.
pub(in crate::queue) fn headers_memory(headers: &[u8]) -> usize {
    ENTRY_BYTES + headers.len()
}

/// Returns the end of the leading run of `range`: one position with its entry, or all positions up
/// to the next entry.
pub(super) fn leading_run<T>(entries: &BTreeMap<u64, T>, range: Range<u64>) -> (u64, Option<&T>) {
    match entries.range(range.clone()).next() {
        Some((at, entry)) if *at == range.start => (at + 1, Some(entry)),
        Some((at, _)) => (*at, None),
        None => (range.end, None),
    }
}
