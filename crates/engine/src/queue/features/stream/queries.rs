//! [`SequenceQueries`]: notices that a late entry has outdated the answer to a query of a sequence.
//!
//! Many clients query the sequence first, and fence their predecessor only with the declare that
//! follows. That declare must fail if the predecessor has taken further ids in between.

use crate::block::Block;
use crate::record::sequence::{PublisherNumber, Sequence};
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::ops::Range;

/// How long a declare may follow its query, in milliseconds.
const QUERY_MATTERS_MS: u64 = 30_000;

/// The last query for each publisher. Only the leader knows them.
#[derive(Debug, Default)]
pub(in crate::queue) struct SequenceQueries {
    by_publisher: BTreeMap<PublisherNumber, Query>,
    last_at: Timestamp,
}

#[derive(Debug)]
struct Query {
    at: Timestamp,
    is_outdated: bool,
}

impl SequenceQueries {
    pub(in crate::queue) fn note_query(&mut self, publisher: PublisherNumber, now: Timestamp) {
        self.by_publisher.insert(publisher, Query { at: now, is_outdated: false });
        self.last_at = now;
    }

    pub(in crate::queue) fn forget(&mut self, publisher: PublisherNumber) {
        self.by_publisher.remove(&publisher);
    }

    #[inline]
    pub(in crate::queue) fn note_stored(
        &mut self,
        block: &Block,
        records: Range<u32>,
        now: Timestamp,
    ) {
        if now.since(self.last_at) >= QUERY_MATTERS_MS {
            return;
        }
        for message in records.filter_map(|at| Sequence::of(block.record(at).sections())) {
            if let Some(query) = self.by_publisher.get_mut(&message.publisher) {
                query.is_outdated |= message.is_late_for(query.at, now);
            }
        }
    }

    /// Returns whether a declare of the time `at` must fail, until its client queries again.
    pub(in crate::queue) fn refuses_declare(
        &self,
        publisher: PublisherNumber,
        at: Timestamp,
    ) -> bool {
        let query = self.by_publisher.get(&publisher);
        query.is_some_and(|query| query.is_outdated && at.since(query.at) < QUERY_MATTERS_MS)
    }
}
