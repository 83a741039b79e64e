//! Keeps a client from repeating a failed declare on the strength of an outdated sequence.
//!
//! The stream refuses a declare for a while if a predecessor's late entries have taken further ids
//! since the last query. It cannot do so for good, because it does not know who has queried. The
//! connection does: its client would reuse those ids, and have its messages dropped as duplicates.

use std::collections::BTreeMap;

use leveret_model::QueueId;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::tracking::{Reference, StreamAnswer};

/// The most sequences that a connection remembers, which is as many as it can have publishers. A
/// further one replaces another, preferably one whose declare has not failed.
const SEQUENCES_MAX: usize = 256;

type Key = (QueueId, Reference);

/// The sequence that a connection has last got for each publisher that it has yet to declare.
#[derive(Debug, Default)]
pub(crate) struct LastSequences {
    /// The unanswered queries by ticket.
    open: BTreeMap<u64, Key>,
    known: BTreeMap<Key, Known>,
}

#[derive(Debug)]
struct Known {
    sequence: u64,
    has_declare_failed: bool,
}

impl LastSequences {
    pub(super) fn note_query(&mut self, ticket: u64, stream: QueueId, reference: Reference) {
        self.open.insert(ticket, (stream, reference));
    }

    /// Takes the result of any query.
    pub(super) fn note_result(&mut self, ticket: u64, result: &Result<Found, LookupError>) {
        let Some(key) = self.open.remove(&ticket) else { return };
        let Ok(Found::Stream(StreamAnswer::Sequence(sequence))) = *result else { return };
        if self.known.len() >= SEQUENCES_MAX
            && !self.known.contains_key(&key)
            && self.known.extract_if(.., |_, it| !it.has_declare_failed).next().is_none()
        {
            self.known.pop_first();
        }
        self.known
            .insert(key, Known { sequence: sequence.unwrap_or(0), has_declare_failed: false });
    }

    /// Forgets a sequence that the connection's own publisher is about to move on.
    pub(crate) fn forget(&mut self, stream: QueueId, reference: &str) {
        if !self.known.is_empty() {
            self.known.remove(&(stream, reference.into()));
        }
    }

    /// Turns the result of a repeated declare into a failure if the sequence has moved on.
    pub(crate) fn check_declare(
        &mut self,
        stream: QueueId,
        reference: &str,
        result: &mut Result<Found, LookupError>,
    ) {
        let key = (stream, reference.into());
        let Some(known) = self.known.get_mut(&key) else { return };
        let Ok(Found::Stream(StreamAnswer::Publisher { sequence, .. })) = *result else {
            known.has_declare_failed = true;
            return;
        };
        if known.has_declare_failed && sequence > Some(known.sequence) {
            *result = Err(LookupError::Unavailable);
        } else {
            self.known.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::record::sequence::PublisherNumber;

    use super::*;

    const STREAM: QueueId = QueueId(1);

    fn query(last: &mut LastSequences, reference: &str, sequence: u64) {
        last.note_query(1, STREAM, reference.into());
        last.note_result(1, &Ok(Found::Stream(StreamAnswer::Sequence(Some(sequence)))));
    }

    fn declares(last: &mut LastSequences, reference: &str, sequence: u64) -> bool {
        let answer =
            StreamAnswer::Publisher { number: PublisherNumber(0), sequence: Some(sequence) };
        let mut result = Ok(Found::Stream(answer));
        last.check_declare(STREAM, reference, &mut result);
        result.is_ok()
    }

    #[test]
    fn repeated_declare_fails_until_its_client_knows_the_sequence() {
        let last = &mut LastSequences::default();
        query(last, "p", 10);
        last.check_declare(STREAM, "p", &mut Err(LookupError::Unavailable));
        (0..2 * SEQUENCES_MAX).for_each(|n| query(last, &format!("q{n}"), 0));
        assert_eq!(last.known.len(), SEQUENCES_MAX);
        assert_eq!(["p", "other", "p"].map(|it| declares(last, it, 30)), [false, true, false]);
        query(last, "p", 30);
        last.check_declare(STREAM, "p", &mut Err(LookupError::Unavailable));
        assert!(declares(last, "p", 30) && declares(last, "p", 40));
    }

    #[test]
    fn own_entries_do_not_outdate_a_query_that_followed_the_declare() {
        let last = &mut LastSequences::default();
        query(last, "p", 10);
        last.forget(STREAM, "p");
        last.check_declare(STREAM, "p", &mut Err(LookupError::Unavailable));
        assert!(declares(last, "p", 1000));
    }

    #[test]
    fn first_declare_may_share_its_reference_with_a_running_publisher() {
        let last = &mut LastSequences::default();
        query(last, "p", 10);
        assert!(declares(last, "p", 30));
    }
}
