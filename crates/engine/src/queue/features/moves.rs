//! Numbers the messages that leave a queue for others, so that their targets recognise
//! [repeats](super::repeats) and know when to forget them.

use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::OpIndex;
use crate::record::send_id::MoveNumber;
use crate::seq::RangeSet;
use crate::time::Timestamp;

/// The numbers of one leader's letters, or of one job's copies.
#[derive(Debug)]
pub struct MoveNumbers {
    term: Timestamp,
    /// The messages with lower serials have left the queue, and no crash brings them back.
    finished_below: u64,
    /// The next value of `finished_below`, which holds once this op is durable.
    pending: (OpIndex, u64),
}

impl MoveNumbers {
    /// Begins a term.
    #[must_use]
    pub fn new(now: Timestamp) -> Self {
        Self { term: now, finished_below: 0, pending: (OpIndex(0), 0) }
    }

    /// Notes that the ops so far have removed all messages with a serial below `serial`.
    pub(in crate::queue) fn note_removed_below(&mut self, serial: u64, log: &OpLog) {
        let (op, removed_below) = self.pending;
        if log.is_durable(op) {
            self.finished_below = removed_below;
            self.pending = (log.last().unwrap_or_default(), serial);
        }
    }

    /// Returns the number of the message with this serial.
    #[must_use]
    pub fn of(&self, serial: u64) -> MoveNumber {
        debug_assert!(serial >= self.finished_below, "a finished message is not sent");
        MoveNumber { term: self.term, serial, finished_below: self.finished_below }
    }
}

/// The serials of one leader's letters, which end in any order. The first is 1.
#[derive(Debug, Default)]
pub(in crate::queue) struct Serials {
    last: u64,
    ended: RangeSet,
    /// `None` until the first letter is numbered.
    numbers: Option<MoveNumbers>,
}

impl Serials {
    pub(in crate::queue) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Notes that a letter has left the queue, or that no target has it under this serial.
    pub(in crate::queue) fn end(&mut self, serial: Option<u64>) {
        if let Some(serial) = serial {
            self.ended.insert(serial..serial + 1);
        }
    }

    pub(in crate::queue) fn number(
        &mut self,
        serial: u64,
        log: &OpLog,
        now: Timestamp,
    ) -> MoveNumber {
        let ended_below = self.ended.first().filter(|it| it.start == 1).map_or(1, |it| it.end);
        let numbers = self.numbers.get_or_insert_with(|| MoveNumbers::new(now));
        numbers.note_removed_below(ended_below, log);
        numbers.of(serial)
    }
}
