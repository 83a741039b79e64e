//! [`Admission`]: takes the duplicates, and the messages that lack a session, out of a batch.
//!
//! Each filter judges only records that the filters before it have passed. It judges a record once,
//! and learns of a run from the op that publishes it.

use super::Log;
use crate::block::Block;
use crate::queue::effects::{ConfirmRun, Effects, PublishBatch};
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::repeats::{Repeats, Screening};
use crate::record::send_id::SendId;
use crate::session::id_of;
use crate::time::Timestamp;
use std::ops::Range;

/// A reason to keep a message out of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filter {
    /// It has no session id, and the queue has sessions.
    Session,
    /// It does not continue the sequence of a stream's publisher.
    Sequence,
    /// Its sender has sent it before.
    SendId,
    /// Its key is in the deduplication window.
    Key,
}

const FILTERS: [Filter; 4] = [Filter::Session, Filter::Sequence, Filter::SendId, Filter::Key];

/// The progress of one batch through the filters.
#[derive(Default)]
pub(in crate::queue) struct Admission {
    /// The first record that is neither admitted nor answered.
    next: u32,
    /// The end of the records that each filter has passed.
    passed: [u32; FILTERS.len()],
}

impl Admission {
    /// Whether any filter applies to a block.
    #[inline]
    pub(in crate::queue) fn is_needed(log: &Log, block: &Block) -> bool {
        block.may_have_send_ids() || log.tables.filter_publishes()
    }

    /// Returns the next records that pass all filters, and answers those before them. The caller
    /// must publish them before the next call.
    pub(in crate::queue) fn next_run(
        &mut self,
        log: &mut Log,
        batch: &PublishBatch,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<Range<u32>> {
        'records: while self.next < batch.block.len() {
            let mut run = self.next..batch.block.len();
            for (filter, passed) in FILTERS.into_iter().zip(&mut self.passed) {
                if *passed <= run.start {
                    match filter.judge(log, &batch.block, run.clone(), now) {
                        Screening::Admit(n) => *passed = run.start + n,
                        Screening::Duplicate => {
                            filter.drop_duplicate(log, batch, run.start, fx);
                            self.next += 1;
                            continue 'records;
                        }
                        Screening::Refuse(n) => {
                            filter.refuse(log, batch, run.start..run.start + n, fx);
                            self.next += n;
                            continue 'records;
                        }
                    }
                }
                run.end = *passed;
            }
            self.next = run.end;
            return Some(run);
        }
        None
    }
}

impl Filter {
    /// Decides about the leading ones of `records`.
    #[inline(always)]
    fn judge(self, log: &mut Log, block: &Block, records: Range<u32>, now: Timestamp) -> Screening {
        let all = Screening::Admit(records.end - records.start);
        match self {
            Self::Session if log.tables.session_states().is_none() => all,
            Self::Session => {
                let has_id = |at: u32| id_of(block.record(at).properties()).is_some();
                let is_valid = has_id(records.start);
                let n = 1 + records.skip(1).take_while(|at| has_id(*at) == is_valid).count() as u32;
                if is_valid { Screening::Admit(n) } else { Screening::Refuse(n) }
            }
            Self::Sequence => match log.tables.stream_mut() {
                Some(index) if index.references.has_had_publishers() => {
                    index.judge(block, records, now)
                }
                _ => all,
            },
            Self::SendId if !block.may_have_send_ids() => all,
            Self::SendId => log.tables.repeats_mut().judge(block, records, now),
            Self::Key => match log.tables.window_mut() {
                Some(window) => {
                    window.judge(&log.identity.name, block, records, &log.messages, now)
                }
                None => all,
            },
        }
    }

    /// Drops the record `at`, and confirms it once its first copy is durable.
    fn drop_duplicate(self, log: &mut Log, batch: &PublishBatch, at: u32, fx: &mut Effects) {
        let original = match self {
            Self::Session => unreachable!("this filter only refuses"),
            Self::Sequence => log.ops.last(),
            // A recovered replica does not know which op that was, nor if it is committed.
            Self::SendId if log.replica.is_replicated() => log.ops.last(),
            Self::SendId => log.tables.repeats().map(Repeats::last_op),
            Self::Key => log.tables.window().map(DeduplicationWindow::last_op),
        };
        log.confirm_copy(at, &batch.confirms, original.unwrap_or_default(), fx);
        // A move that the broker repeats is no publisher's duplicate.
        let is_move = self == Self::SendId
            && SendId::of(batch.block.record(at).sections()).is_some_and(|id| id.moved.is_some());
        if !is_move {
            log.report_duplicate(&batch.block, at, fx);
        }
    }

    fn refuse(self, log: &mut Log, batch: &PublishBatch, records: Range<u32>, fx: &mut Effects) {
        if self == Self::Session {
            log.discards.counts_mut().refused += records.len() as u64;
        }
        log.refuse_records(&batch.block, records, &batch.confirms, fx);
    }
}

/// Copies `records` into a batch of their own, with their confirms.
pub(in crate::queue) fn part_of(batch: &PublishBatch, records: Range<u32>) -> PublishBatch {
    let mut part = PublishBatch::default();
    for run in &batch.confirms {
        let start = run.first_record.max(records.start);
        let end = (run.first_record + run.n).min(records.end);
        if start < end {
            part.confirms.push(ConfirmRun {
                first_record: start - records.start,
                n: end - start,
                channel: run.channel,
                first_tag: run.first_tag + u64::from(start - run.first_record),
            });
        }
    }
    part.block.append_from(&batch.block, records);
    part
}
