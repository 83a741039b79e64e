//! Keeps a client from repeating a failed declare on the strength of an outdated sequence.
//!
//! The stream refuses a declare for a while if a predecessor's late entries have taken further ids
//! since the last query. It cannot do so for good, because it does not know who has queried. The
//! connection does: its client would reuse those ids, and have its messages dropped as duplicates.

use leveret_model::QueueId;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::tracking::{Reference, StreamAnswer};

/// A connection's last query of a sequence, until it has declared that publisher.
#[derive(Debug, Default)]
pub(crate) struct LastSequence(Option<Query>);

#[derive(Debug)]
struct Query {
    ticket: u64,
    stream: QueueId,
    reference: Reference,
    /// The sequence as the client has got it.
    answer: Option<u64>,
    has_declare_failed: bool,
}

impl LastSequence {
    pub(super) fn note_query(&mut self, ticket: u64, stream: QueueId, reference: Reference) {
        self.0 = Some(Query { ticket, stream, reference, answer: None, has_declare_failed: false });
    }

    pub(super) fn note_answer(&mut self, ticket: u64, sequence: u64) {
        if let Some(query) = self.0.as_mut().filter(|query| query.ticket == ticket) {
            query.answer = Some(sequence);
        }
    }

    /// Turns the result of a repeated declare into a failure if the sequence has moved on.
    pub(crate) fn check_declare(
        &mut self,
        stream: QueueId,
        reference: &str,
        result: &mut Result<Found, LookupError>,
    ) {
        let is_same = |query: &&mut Query| query.stream == stream && *query.reference == *reference;
        let Some(query) = self.0.as_mut().filter(is_same) else { return };
        let Ok(Found::Stream(StreamAnswer::Publisher { sequence, .. })) = *result else {
            query.has_declare_failed = true;
            return;
        };
        if query.has_declare_failed && query.answer.is_some() && sequence > query.answer {
            *result = Err(LookupError::Unavailable);
        } else {
            self.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use leveret_model::record::sequence::PublisherNumber;

    use super::*;

    const STREAM: QueueId = QueueId(1);

    fn query(last: &mut LastSequence, sequence: u64) {
        last.note_query(1, STREAM, "p".into());
        last.note_answer(1, sequence);
    }

    fn declares(last: &mut LastSequence, reference: &str, sequence: u64) -> bool {
        let answer =
            StreamAnswer::Publisher { number: PublisherNumber(0), sequence: Some(sequence) };
        let mut result = Ok(Found::Stream(answer));
        last.check_declare(STREAM, reference, &mut result);
        result.is_ok()
    }

    #[test]
    fn repeated_declare_fails_until_its_client_knows_the_sequence() {
        let last = &mut LastSequence::default();
        query(last, 10);
        last.check_declare(STREAM, "p", &mut Err(LookupError::Unavailable));
        assert_eq!(["p", "other", "p"].map(|it| declares(last, it, 30)), [false, true, false]);
        query(last, 30);
        last.check_declare(STREAM, "p", &mut Err(LookupError::Unavailable));
        assert!(declares(last, "p", 30) && declares(last, "p", 40));
    }

    #[test]
    fn first_declare_may_share_its_reference_with_a_running_publisher() {
        let last = &mut LastSequence::default();
        query(last, 10);
        assert!(declares(last, "p", 30));
    }
}
