//! The RECEIPT and ERROR frames that wait for earlier messages to be confirmed.
//!
//! *Invariant:* responses leave in the order of their frames, and a receipt only after every
//! message that preceded it is confirmed.
// spec: a receipt covers all earlier frames

use std::collections::VecDeque;

use leveret_frontend::{Output, reuse};

use crate::fault::Fault;
use crate::frame::Version;
use crate::limits::{ITEM_BYTES, WAITING_RESPONSE_BYTES_MAX};
use crate::writer::{put_error, put_receipt};

#[derive(Debug)]
pub(crate) enum Response {
    Receipt(Vec<u8>),
    Error(Box<Fault>),
}

impl Response {
    fn n_bytes(&self) -> usize {
        ITEM_BYTES
            + match self {
                Self::Receipt(id) => id.len(),
                Self::Error(fault) => {
                    fault.detail.len() + fault.receipt.as_ref().map_or(0, Vec::len)
                }
            }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Responses {
    /// Each with the tag of the last publish before it.
    waiting: VecDeque<(u64, Response)>,
    n_bytes: usize,
    /// The tag of the last publish.
    last_tag: u64,
    /// The lowest tag that a queue has rejected.
    rejected: Option<u64>,
}

impl Responses {
    /// Counts publishes that the publisher has given a tag.
    pub(crate) fn note_publishes(&mut self, n: u64) {
        self.last_tag += n;
    }

    pub(crate) fn push(&mut self, response: Response) {
        self.n_bytes += response.n_bytes();
        self.waiting.push_back((self.last_tag, response));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.n_bytes >= WAITING_RESPONSE_BYTES_MAX
    }

    /// Discards the responses that would cover a rejected publish. Returns the error to send in
    /// their place, unless an earlier publish has one.
    pub(crate) fn reject(&mut self, tag: u64) -> Option<Box<Fault>> {
        if self.rejected.is_some_and(|earlier| earlier < tag) {
            return None;
        }
        self.rejected = Some(tag);
        let at = self.waiting.partition_point(|(after, _)| *after < tag);
        Some(self.discard_from(at, Fault::rejected()))
    }

    /// Discards all responses, and returns `fault` with the first receipt among them.
    pub(crate) fn abandon(&mut self, fault: Box<Fault>) -> Box<Fault> {
        self.discard_from(0, fault)
    }

    fn discard_from(&mut self, at: usize, mut fault: Box<Fault>) -> Box<Fault> {
        for (_, response) in self.waiting.drain(at..) {
            self.n_bytes -= response.n_bytes();
            if let Response::Receipt(id) = response {
                fault.receipt.get_or_insert(id);
            }
        }
        fault
    }

    /// Writes the responses that precede the publish `first_unconfirmed`, or all if there is none.
    pub(crate) fn write(
        &mut self,
        first_unconfirmed: Option<u64>,
        version: Version,
        out: &mut Output,
    ) {
        let is_ready = |(after, _): &mut (u64, _)| first_unconfirmed.is_none_or(|tag| *after < tag);
        while let Some((after, response)) = self.waiting.pop_front_if(is_ready) {
            self.n_bytes -= response.n_bytes();
            match response {
                Response::Receipt(id) => {
                    assert!(self.rejected.is_none_or(|tag| after < tag), "a receipt covers a loss");
                    put_receipt(&id, version, out);
                }
                Response::Error(fault) => put_error(&fault, version, out),
            }
        }
        reuse::release_if_empty(&mut self.waiting);
    }
}
