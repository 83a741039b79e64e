//! [`FanOut`]: the memory that a commit needs for messages with several queues.
//!
//! A commit publishes in one turn, so backpressure cannot slow it. The queues of a large one
//! therefore share even small bodies, and a transaction fails if it cannot fit nevertheless.

use bytes::Bytes;
use leveret_model::exchange::rules::RuleCopy;
use leveret_model::record::sections::Sections;
use leveret_model::{Body, NewRecord};

use crate::turn_budget::FAN_OUT_SHARED_BYTES_MIN;

/// The bytes that a commit may copy without sharing, about as many as any other turn.
const UNSHARED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The sizes of a transaction's copies, without the first of each message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FanOut {
    unshared_bytes: usize,
    least_bytes: usize,
}

impl FanOut {
    /// Counts a message for the queues that get it unchanged.
    pub(super) fn add(&mut self, record: &NewRecord<'_>, sections: Sections<'_>, n_queues: usize) {
        self.count(record, sections, n_queues.saturating_sub(1));
    }

    /// Counts the copies that rules make of a message.
    pub(super) fn add_rule_copies(&mut self, record: &NewRecord<'_>, copies: &[RuleCopy]) {
        for copy in copies.iter().skip(1) {
            self.count(&copy.record(record), copy.sections.view(), 1);
        }
    }

    fn count(&mut self, record: &NewRecord<'_>, sections: Sections<'_>, n_copies: usize) {
        let len = record.stored_len() + sections.as_bytes().len();
        let least = match record.body {
            Body::Inline(body) if body.len() < FAN_OUT_SHARED_BYTES_MIN => len,
            Body::Inline(body) => len - body.len() + size_of::<Bytes>(),
            Body::Shared(_) => len + size_of::<Bytes>(),
        };
        self.unshared_bytes += n_copies * len;
        self.least_bytes += n_copies * least;
    }

    /// Returns a lower bound on the memory of the copies, if they share their bodies.
    pub(super) fn least_bytes(self) -> usize {
        self.least_bytes
    }

    /// Returns an inline body in a buffer of its own, if its queues are to share it.
    pub(super) fn share(self, body: Body<'_>, n_queues: usize) -> Option<Bytes> {
        let Body::Inline(body) = body else { return None };
        let is_worthwhile = self.unshared_bytes > UNSHARED_BYTES_MAX
            && n_queues > 1
            && body.len() >= FAN_OUT_SHARED_BYTES_MIN;
        is_worthwhile.then(|| Bytes::copy_from_slice(body))
    }
}
