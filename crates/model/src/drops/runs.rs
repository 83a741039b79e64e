//! [`DroppedRuns`]: dropped messages on their way to the node, which describes them for operators
//! once no queue is locked. Only messages that are in memory are collected.

use super::DropCause;
use crate::block::Block;
use crate::record::Record;
use std::ops::Range;
use std::sync::Arc;

/// The messages that one call collects for the list of recent drops.
const SAMPLED_MAX: u32 = 100;

/// The messages that one call collects while traces are recorded, since any may be traced.
const TRACED_MAX: u32 = 100_000;

/// How many of the dropped messages of one call are collected. The others are only counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DropDetail {
    /// None.
    #[default]
    Counted,
    /// The first `SAMPLED_MAX`.
    Sampled,
    /// The first `TRACED_MAX`.
    Traced,
}

/// Dropped messages in the order of their drops. They keep their blocks alive.
#[derive(Debug, Default)]
pub struct DroppedRuns {
    runs: Vec<Run>,
    n_messages: u32,
}

#[derive(Debug)]
struct Run {
    cause: DropCause,
    block: Arc<Block>,
    records: Range<u32>,
}

impl DroppedRuns {
    /// Whether no message is collected.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns how many more messages `detail` allows.
    #[inline]
    #[must_use]
    pub fn room(&self, detail: DropDetail) -> u32 {
        let n_max = match detail {
            DropDetail::Counted => 0,
            DropDetail::Sampled => SAMPLED_MAX,
            DropDetail::Traced => TRACED_MAX,
        };
        n_max.saturating_sub(self.n_messages)
    }

    /// Adds records of a shared block, as far as there is room.
    pub fn share(
        &mut self,
        detail: DropDetail,
        cause: DropCause,
        block: &Arc<Block>,
        records: Range<u32>,
    ) {
        let n = self.room(detail).min(records.end - records.start);
        if n == 0 {
            return;
        }
        self.n_messages += n;
        let continues = |run: &&mut Run| {
            run.cause == cause && run.records.end == records.start && Arc::ptr_eq(&run.block, block)
        };
        match self.runs.last_mut().filter(continues) {
            Some(run) => run.records.end += n,
            None => {
                let records = records.start..records.start + n;
                self.runs.push(Run { cause, block: Arc::clone(block), records });
            }
        }
    }

    /// Adds the one record that `push` appends to a block, if there is room.
    #[inline]
    pub fn copy(&mut self, detail: DropDetail, cause: DropCause, push: impl FnOnce(&mut Block)) {
        if self.room(detail) == 0 {
            return;
        }
        self.n_messages += 1;
        if let Some(run) = self.runs.last_mut().filter(|run| run.cause == cause)
            && let Some(block) = Arc::get_mut(&mut run.block)
            && run.records.end == block.len()
            && !block.is_full()
        {
            run.records.end += 1;
            return push(block);
        }
        let mut block = Block::new();
        push(&mut block);
        self.runs.push(Run { cause, block: Arc::new(block), records: 0..1 });
    }

    /// Returns each cause that occurs, once.
    pub fn causes(&self) -> impl Iterator<Item = DropCause> {
        let present = self.runs.iter().fold(0_u32, |bits, run| bits | 1 << run.cause as u32);
        DropCause::ALL.into_iter().filter(move |cause| present & 1 << *cause as u32 != 0)
    }

    /// Returns the messages with their causes, oldest first.
    pub fn messages(&self) -> impl Iterator<Item = (DropCause, Record<'_>)> {
        self.runs.iter().flat_map(|run| {
            let present = run.records.clone().filter(|at| !run.block.is_hole(*at));
            present.map(|at| (run.cause, run.block.record(at)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Body, NewRecord};

    const RECORD: NewRecord<'_> = NewRecord {
        address: b"\x00\x01q",
        properties: &[0, 0],
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b"x"),
    };

    #[test]
    fn detail_limits_shared_and_copied_messages_together() {
        let mut block = Block::new();
        (0..60).for_each(|_| block.push(&RECORD));
        let block = Arc::new(block);
        for (detail, n_expected) in [
            (DropDetail::Counted, 0),
            (DropDetail::Sampled, SAMPLED_MAX),
            (DropDetail::Traced, TRACED_MAX),
        ] {
            let mut runs = DroppedRuns::default();
            for _ in 0..2000 {
                runs.share(detail, DropCause::Expired, &block, 0..60);
                runs.copy(detail, DropCause::Refused, |copy| copy.push(&RECORD));
                runs.copy(detail, DropCause::Refused, |copy| copy.push(&RECORD));
            }
            assert_eq!(runs.messages().count(), n_expected as usize);
        }
        assert_eq!((block.len(), Arc::strong_count(&block)), (60, 1));
    }
}
