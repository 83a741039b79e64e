//! Applies the annotations of deliveries: a reason stays with its message until that leaves the
//! queue, and a delay replaces the backoff of the next requeue.

use crate::annotation::{Annotation, Reason};
use crate::ids::Seq;
use crate::limits::QUEUE_REASON_BYTES_MAX;
use crate::queue::storage::annotations::{Annotations, reason_memory};
use crate::queue::storage::ops::{DiskFootprint, QueueOp};
use crate::queue::{Effects, Queue};
use crate::time::Timestamp;
use std::ops::Range;

impl Queue {
    /// Annotates a message. Call it directly before the message's settlement. A position that is
    /// done or already dead is ignored.
    ///
    /// The reason is dropped if the queue has no dead-letter exchange, or if its reasons would
    /// exceed [`QUEUE_REASON_BYTES_MAX`].
    pub fn annotate(
        &mut self,
        position: Seq,
        annotation: &Annotation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let may_annotate = self.replica.is_leader && !self.is_stream();
        let Some(at) = self.level_index(position.level()).filter(|_| may_annotate) else { return };
        let (level, index) = (&mut self.levels[at], position.index());
        let is_dead = level.marks.as_ref().is_some_and(|marks| marks.death(index).is_some());
        if is_dead || !level.is_live(index) {
            return;
        }
        // The settlement of a delayed or held message is ignored, and would leave its delay behind.
        if let Some(delay) = annotation.delay_ms.filter(|_| !level.has_parked(&(index..index + 1)))
        {
            level.marks.get_or_insert_default().annotations.set_delay(index, now.plus(delay));
        }
        let Some(reason) = &annotation.reason else { return };
        // A reason from another node has bypassed the limits of the constructor.
        let reason = Reason::new(reason.summary().as_bytes(), reason.description().as_bytes());
        let before = self.annotations(at).and_then(|all| all.reason(index));
        let is_new = before.is_none_or(|before| !reason.is_empty() && *before != reason);
        let others = self.reason_bytes() - before.map_or(0, reason_memory);
        let fits = others + reason_memory(&reason) <= QUEUE_REASON_BYTES_MAX;
        if is_new && fits && self.settings.dead_letter.is_some() {
            self.emit(QueueOp::Reason { at: position, reason: reason.into() }, fx);
        }
    }

    /// Returns the reasons of all messages that have one.
    pub fn reasons(&self) -> impl Iterator<Item = (Seq, &Reason)> {
        self.levels.iter().flat_map(|level| {
            let reasons = level.marks.iter().flat_map(|marks| marks.annotations.reasons());
            reasons.map(|(index, reason)| (Seq::new(level.priority, index), reason))
        })
    }

    /// Returns the approximate memory of all reasons, in bytes.
    pub(in crate::queue) fn reason_bytes(&self) -> usize {
        (0..self.levels.len()).filter_map(|at| self.annotations(at)).map(Annotations::memory).sum()
    }

    /// Executes [`QueueOp::Reason`], and returns its disk footprint.
    pub(in crate::queue) fn execute_reason(&mut self, at: Seq, reason: Reason) -> DiskFootprint {
        let (level, index) = (self.level_index(at.level()), at.index());
        // A follower with manual sync lacks the older messages.
        let Some(level) = level.map(|it| &mut self.levels[it]).filter(|it| it.is_live(index))
        else {
            return DiskFootprint::None;
        };
        level.marks.get_or_insert_default().annotations.set_reason(index, reason);
        level.footprint(index..index + 1)
    }

    /// Whether an annotation delays the next requeue of any message in a range.
    #[inline]
    pub(in crate::queue) fn has_annotated_delays(&self, at: usize, range: &Range<u64>) -> bool {
        self.annotations(at).is_some_and(|all| all.has_delays(range))
    }

    /// Removes and returns the due time that an annotation has set for a message's next requeue.
    pub(in crate::queue) fn take_annotated_delay(
        &mut self,
        at: usize,
        index: u64,
    ) -> Option<Timestamp> {
        let annotations = &mut self.levels[at].marks.as_mut()?.annotations;
        annotations.take_delays(index..index + 1).pop().map(|(_, until)| until)
    }

    /// Applies the annotated delays of ready messages, which a leader change has requeued before
    /// their consumer did.
    pub(in crate::queue) fn delay_ready(&mut self, at: usize, range: Range<u64>, fx: &mut Effects) {
        let Some(marks) = &mut self.levels[at].marks else { return };
        for (index, until) in marks.annotations.take_delays(range) {
            self.park_retry(at, index, until, fx);
        }
    }

    fn annotations(&self, at: usize) -> Option<&Annotations> {
        self.levels[at].marks.as_ref().map(|marks| &marks.annotations)
    }
}
