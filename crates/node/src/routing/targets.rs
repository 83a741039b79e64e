//! The queues that one of the node's own messages is routed to.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::drops::DropCause;
use leveret_engine::exchange::rules::PlannedCopy;
use leveret_engine::{Block, ConfirmRun, QueueId};
use leveret_frontend::Screening;
use smallvec::SmallVec;

use crate::state::{QueueCell, Recipient};

/// The result of routing an [`InternalMessage`](super::InternalMessage).
pub(super) struct Targets {
    pub(super) cells: SmallVec<[Arc<QueueCell>; 2]>,
    /// The drop cause to record for a dead letter if `cells` is empty.
    pub(super) if_none: DropCause,
    /// Whether the message is addressed to a queue or a topic whose status refuses it.
    pub(super) is_closed: bool,
    pub(super) screening: Screening,
    /// Whether the copies may be made in steps.
    pub(super) may_wait: bool,
    /// All that a queue gets if rules ask for copies for it. `None` is the message itself.
    copies: BTreeMap<QueueId, Vec<Option<Box<PlannedCopy>>>>,
}

impl Targets {
    pub(super) fn none(screening: Screening) -> Self {
        Self {
            cells: SmallVec::new(),
            if_none: DropCause::DeadLetterUnroutable,
            is_closed: false,
            screening,
            may_wait: true,
            copies: BTreeMap::new(),
        }
    }

    /// Adds a rule's copy. The queues that get the message itself must have been added.
    pub(super) fn add_copy(&mut self, cell: Arc<QueueCell>, copy: &PlannedCopy) {
        let copies = self.copies.entry(cell.id).or_insert_with(|| {
            if self.cells.iter().any(|it| it.id == cell.id) {
                return vec![None];
            }
            self.cells.push(cell);
            Vec::new()
        });
        copies.push(Some(Box::new(copy.clone())));
    }

    /// Returns the number of publishes to all queues.
    pub(super) fn n_publishes(&self) -> usize {
        self.cells.iter().map(|cell| self.copies.get(&cell.id).map_or(1, Vec::len)).sum()
    }

    /// Returns the bytes of all publishes of the message in `block`.
    pub(super) fn bytes(&self, block: &Block) -> usize {
        let mut bytes = self.n_publishes() * block.byte_len();
        for copy in self.cells.iter().filter_map(|it| self.copies.get(&it.id)).flatten().flatten() {
            let record = block.record(0);
            bytes += copy.growth(record.properties(), record.sections());
        }
        bytes
    }

    /// Returns the publishes. `confirm_for` gets each queue and the number of publishes to it.
    pub(super) fn into_recipients(
        mut self,
        mut confirm_for: impl FnMut(QueueId, usize) -> Option<ConfirmRun>,
    ) -> SmallVec<[Recipient; 2]> {
        let mut recipients = SmallVec::new();
        for cell in self.cells {
            let Some(copies) = self.copies.remove(&cell.id) else {
                let confirm = confirm_for(cell.id, 1);
                recipients.push(Recipient { cell, confirm, number: 0, copy: None });
                continue;
            };
            let confirm = confirm_for(cell.id, copies.len());
            for (copy, number) in copies.into_iter().zip(0..) {
                recipients.push(Recipient { cell: Arc::clone(&cell), confirm, number, copy });
            }
        }
        recipients
    }
}
