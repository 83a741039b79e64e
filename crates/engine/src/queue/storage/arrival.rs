//! The arrival times of messages.
//!
//! A slot knows when its first record arrived. A record that joins the slot
//! [`ARRIVAL_PRECISION_MS`] or more later gets an arrival section, so a busy queue, whose blocks
//! fill sooner, stores none.

use super::slot::Slot;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::limits::ARRIVAL_PRECISION_MS;
use crate::record::sections::arrival_section;
use crate::time::Timestamp;
use std::ops::Range;

/// The arrival of records that are appended to a slot.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Arrival(Option<Timestamp>);

impl Arrival {
    /// The arrival of a slot's own records, which need no section.
    pub(super) const OWN: Self = Self(None);

    /// Describes records that arrived at `at` and join `slot`.
    #[inline]
    pub(super) fn joining(slot: &Slot, at: Timestamp, format: QueueFormat) -> Self {
        let is_late = format >= QueueFormat::V2 && at.since(slot.at) >= ARRIVAL_PRECISION_MS;
        Self(is_late.then_some(at))
    }

    /// Returns the most bytes that `n` records grow by.
    #[inline]
    pub(super) fn bytes_for(self, n: u32) -> usize {
        self.0.map_or(0, |at| arrival_section(at).len() * n as usize)
    }

    /// Copies `records` of `from` to the end of `to`.
    #[inline]
    pub(super) fn copy(self, from: &Block, records: Range<u32>, to: &mut Block) {
        match self.0 {
            Some(at) => to.append_arrived(from, records, at),
            None => to.append_from(from, records),
        }
    }
}

impl Slot {
    /// Returns the arrival time of the record at `position`, or a slightly earlier time. While the
    /// block is paged out, it is that of the first record that was live when it left.
    pub(in crate::queue) fn arrival_of(&self, position: u64) -> Timestamp {
        let record = self.records(&(position..position + 1)).next();
        let own = self.block.as_ref().zip(record);
        let own = own.and_then(|(block, record)| block.record(record).sections().arrival());
        own.unwrap_or(self.at)
    }

    /// Advances the slot's time to that of its first live record, which a chunk's descriptor and a
    /// paged-out slot then report.
    pub(super) fn forget_done_arrivals(&mut self) {
        self.at = self.arrival_of(self.first_live());
    }
}
