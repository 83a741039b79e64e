//! A client's message whose copies exceed a turn, and so reach their queues in steps.
//!
//! Backpressure acts only between turns, and each queue has its own copy of the properties. The
//! message therefore waits here once, and its connection's input waits until all queues have it.
//! If the connection ends first, the rest joins the line of the node's own messages.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use leveret_engine::exchange::rules::PlannedCopy;
use leveret_engine::queue::Attempt;
use leveret_engine::record::sections::Sections;
use leveret_engine::{Block, ChannelKey, ConfirmRun, QueueId};
use leveret_frontend::FanOut;
use leveret_frontend::memory::Charge;

use crate::state::{self, QueueCell, Recipient};

/// The most bytes that one step copies. The store copies them several times more.
const STEP_BYTES_MAX: usize = 1 << 20;

/// A message that some of its queues still lack.
pub(super) struct DeferredFanOut {
    /// One record.
    block: Block,
    queues: Vec<QueueId>,
    copies: Vec<PlannedCopy>,
    confirm: Option<(ChannelKey, u64)>,
    /// How many of `queues` have the message. The copies follow them.
    n_queues_served: usize,
    n_copies_served: usize,
    _charge: Charge,
}

impl DeferredFanOut {
    /// `charge` counts its bytes, besides a body that has a charge of its own.
    pub(super) fn new(
        fan_out: FanOut<'_>,
        sections: Sections<'_>,
        charge: impl FnOnce(usize) -> Charge,
    ) -> Self {
        let mut block = Block::new();
        block.push_with(fan_out.record, sections);
        // That is what it takes if the connection ends.
        let n_recipients = fan_out.queues.len() + fan_out.copies.len();
        let bytes = state::FanOut::bytes_with(&block, n_recipients) + size_of_val(fan_out.copies);
        Self {
            _charge: charge(bytes),
            block,
            queues: fan_out.queues.to_vec(),
            copies: fan_out.copies.to_vec(),
            confirm: fan_out.confirm,
            n_queues_served: 0,
            n_copies_served: 0,
        }
    }

    pub(super) fn sections(&self) -> Sections<'_> {
        self.block.record(0).sections()
    }

    /// Returns the body, if the queues share it.
    pub(super) fn shared_body(&self) -> Option<&Bytes> {
        self.block.shared_bodies().first()
    }

    pub(super) fn confirm(&self) -> Option<(ChannelKey, u64)> {
        self.confirm
    }

    /// Passes the next destinations to `publish`, until their copies reach `bytes_max` or a step.
    pub(super) fn step(&mut self, bytes_max: usize, publish: impl FnOnce(FanOut<'_>)) {
        let stored = self.block.record(0);
        let bytes_each = self.block.byte_len();
        // Each step may write the body to disk again, which must not outweigh the copies.
        let bytes_max = bytes_max.clamp(1, STEP_BYTES_MAX).max(stored.body_len());
        let queues = &self.queues[self.n_queues_served..];
        let queues = &queues[..queues.len().min(bytes_max.div_ceil(bytes_each))];
        let mut bytes = queues.len() * bytes_each;
        let first_copy = self.n_copies_served;
        while bytes < bytes_max
            && let Some(copy) = self.copies.get(self.n_copies_served)
        {
            bytes += bytes_each + copy.growth(stored.properties(), stored.sections());
            self.n_copies_served += 1;
        }
        self.n_queues_served += queues.len();
        let copies = &self.copies[first_copy..self.n_copies_served];
        publish(FanOut { record: &stored.to_new(), queues, copies, confirm: self.confirm });
    }

    /// Returns the queue of each copy that is not made yet.
    pub(super) fn remaining(&self) -> impl Iterator<Item = QueueId> {
        let copies = self.copies[self.n_copies_served..].iter().map(|copy| copy.queue);
        self.queues[self.n_queues_served..].iter().copied().chain(copies)
    }

    /// Returns those copies, unless `find` finds none of their queues.
    pub(super) fn into_remainder(
        self,
        attempt: Attempt,
        mut find: impl FnMut(QueueId) -> Option<Arc<QueueCell>>,
    ) -> Option<state::FanOut> {
        let run = |(channel, first_tag)| ConfirmRun { first_record: 0, n: 1, channel, first_tag };
        let confirm = self.confirm.map(run);
        let n_remaining = self.remaining().count();
        let queues = self.queues[self.n_queues_served..].iter().map(|queue| (*queue, None));
        let copies = self.copies.into_iter().skip(self.n_copies_served);
        let mut recipients = VecDeque::with_capacity(n_remaining);
        for (queue, copy) in queues.chain(copies.map(|copy| (copy.queue, Some(Box::new(copy))))) {
            if let Some(cell) = find(queue) {
                recipients.push_back(Recipient { cell, confirm, number: 0, copy });
            }
        }
        if recipients.is_empty() {
            return None;
        }
        Some(state::FanOut { block: self.block, id: None, attempt, publisher: None, recipients })
    }

    pub(super) fn is_done(&self) -> bool {
        self.remaining().next().is_none()
    }
}
