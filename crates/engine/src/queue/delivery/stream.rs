//! [`StreamDelivery`]: the delivery of a stream, whose consumers read without removing. Hot path.
//!
//! Each consumer reads from its own offset, and an ack only frees prefetch. Retention removes whole
//! segments, oldest first. No reader slows a publisher down. A method without a comment is
//! documented on its namesake in [`Queue`].
//!
//! *Invariant:* a reader sees only messages that survive a crash of this node, so an offset that a
//! client has seen is never reused for another message.
// rabbitmq: streams

mod calls;
mod consume;
pub(in crate::queue) mod groups;
mod readers;
mod turns;

use crate::block::Block;
use crate::ids::{Seq, SeqRange};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::work::WorkDelivery;
use crate::queue::effects::{Effects, PublishBatch};
use crate::queue::features::last_use::LastUse;
use crate::queue::features::stream::LEVEL;
use crate::queue::log::append::Attempt;
use crate::queue::log::{Log, Observer};
use crate::queue::ranges::push_seq_ranges;
use crate::queue::storage::messages::transition::Transition;
use crate::queue::storage::ops::{DiskFootprint, DropReason, OpIndex, QueueOp};
use crate::queue::storage::paging::Needs;
use crate::queue::tracking::Reference;
use crate::record::sections::SectionKind;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use groups::ConsumerGroups;
use leveret_model::behaviour::Behaviour;
use std::collections::BTreeMap;

/// The consumers of a stream, and their groups.
#[derive(Debug, Default)]
pub(in crate::queue) struct StreamDelivery {
    /// `None` while the stream has no consumers.
    pub(super) consumers: Option<Box<Consumers>>,
    groups: ConsumerGroups,
    /// The ops that store a group's first offset, or a lower one, until they are durable. The group
    /// waits for that, because a takeover marks repeats only from the stored offset on.
    unstored_starts: BTreeMap<Reference, OpIndex>,
    /// Applies the settings of a work queue, which the released API lets an embedder give to a
    /// stream. No argument or policy sets them.
    pub(super) work: Option<Box<WorkDelivery>>,
}

/// A reader finds removed messages when it reaches them.
impl Observer for StreamDelivery {
    fn on_append(&mut self, _: Seq, _: Timestamp) {}

    fn on_transition(&mut self, _: &Log, _: SeqRange, _: Transition, _: DiskFootprint) {}
}

impl StreamDelivery {
    pub(super) fn new(settings: &QueueSettings, now: Timestamp) -> Self {
        let work = needs_work_rules(settings).then(|| Box::new(WorkDelivery::for_stream(now)));
        Self { work, ..Self::default() }
    }

    pub(in crate::queue) fn follow_settings(
        &mut self,
        log: &mut Log,
        before: &QueueSettings,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if needs_work_rules(&log.settings) {
            self.work.get_or_insert_with(|| Box::new(WorkDelivery::for_stream(now)));
        }
        if log.settings.quorum_consumers != before.quorum_consumers
            || log.settings.single_active_consumer != before.single_active_consumer
        {
            self.wake_all(log, fx);
        }
        self.truncate(log, now, fx);
        self.with_work(|work| work.follow_settings(log, before, now, fx));
    }

    pub(super) fn forget_consumers(&mut self, log: &Log) {
        self.consumers = None;
        self.groups.forget_members();
        // A leader that only pauses needs the progress, because no takeover marks its backlogs.
        if !log.replica.is_leader() {
            self.groups.forget_progress();
        }
    }

    /// Publishes a batch that has passed the [admission](crate::queue::log::admission).
    pub(super) fn publish(
        &mut self,
        log: &mut Log,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let PublishBatch { mut block, confirms } = batch;
        if block.is_empty() {
            return;
        }
        if log.ops.persists_all(&log.replica) {
            block.make_persistent();
        }
        block.stamp(now);
        self.drop_compacted(log, &block, fx);
        if self.work.is_some() {
            return self.publish_within_limits(
                log,
                PublishBatch { block, confirms },
                attempt,
                now,
                fx,
            );
        }
        if block.is_redelivered() && log.messages.ready().n == 0 && self.has_ready_consumer(log) {
            block.hide_redelivered();
        }
        let all = 0..block.len();
        log.accept(block, &confirms, all, now, fx, self);
        self.wake_all(log, fx);
        self.truncate(log, now, fx);
    }

    pub(in crate::queue) fn purge(&mut self, log: &mut Log, fx: &mut Effects) -> u64 {
        if let Some(n) = self.with_work(|work| work.purge(log, fx)) {
            return n;
        }
        // The ready ranges of a stream include holes, which are no messages.
        log.emit_purge(log.messages.ready().n, log.messages.ready_and_delayed(), fx, self)
    }

    pub(in crate::queue) fn tick(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.truncate(log, now, fx);
        self.tick_groups(log, now, fx);
    }

    /// Returns the next time at which retention or a group has work.
    pub(in crate::queue) fn next_deadline(
        &self,
        log: &Log,
        last_used: LastUse,
    ) -> Option<Timestamp> {
        if self.groups.have_changed() {
            return Some(last_used.time());
        }
        let handover = self.groups.next_deadline().map(|(at, _)| at);
        let retention =
            log.tables.stream()?.segments.deadline(log.settings.stream.as_ref()?, log.format);
        handover.into_iter().chain(retention).chain(self.groups.letter_deadline()).min()
    }

    /// Starts on the messages of an earlier leader or process.
    pub(in crate::queue) fn take_over(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.mark_group_backlogs(log);
        self.truncate(log, now, fx);
    }

    /// Returns what paging should keep: the next messages of each reader. While the node is short
    /// of memory, that is only for the readers that have room.
    pub(super) fn needs(&self, log: &Log) -> Needs {
        // Readers are usually near the end.
        let mut needs = Needs { evicts_oldest_first: true, ..Needs::default() };
        if let Some(consumers) = &self.consumers
            && let Some(at) = log.messages.index_of(LEVEL)
        {
            let is_short = log.disk.is_short_of_memory();
            let readers =
                consumers.all().filter(|it| !it.reader.is_held && (!is_short || it.room() > 0));
            needs.heads = readers.map(|it| (at, it.reader.next())).collect();
            needs.head_need = consumers.head_need();
        }
        needs
    }
}

/// Retention.
impl StreamDelivery {
    /// Removes the segments that exceed the size or age limit.
    pub(in crate::queue) fn truncate(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        if !log.replica.is_leader() {
            return;
        }
        let Some(settings) = &log.settings.stream else { return };
        let (_, next) = log.offsets();
        if let Some(end) =
            log.tables.expect_stream().segments.excess(settings, log.format, next, now)
        {
            self.drop_before(log, end, fx);
            // No op does this for segments whose messages were gone already.
            log.note_truncated(end);
        }
    }

    /// Removes the messages of a stream before the offset `end`.
    fn drop_before(&mut self, log: &mut Log, end: u64, fx: &mut Effects) {
        let (first, _) = log.offsets();
        let offsets = log.tables.expect_stream().references.offsets();
        // A group that is behind already was reported then.
        let overtaken = offsets.filter(|(_, stored)| (first..end).contains(&stored.next()));
        if let [(group, _), others @ ..] = &overtaken.collect::<Vec<_>>()[..] {
            self.groups.incidents.note_overtaken(group, others.len());
        }
        let mut ranges = Vec::new();
        push_seq_ranges(LEVEL, first..end, &mut ranges);
        for range in ranges {
            log.report_drop_op(DropReason::Truncated, range, fx);
            log.emit(QueueOp::Drop { range, reason: DropReason::Truncated }, fx, self);
        }
    }

    /// Removes the start of a stream that compacts if a record of `block` declares it obsolete.
    fn drop_compacted(&mut self, log: &mut Log, block: &Block, fx: &mut Effects) {
        if !log.behaviours.has(Behaviour::Compacts) {
            return;
        }
        let offset_in = |at| {
            let section = block.record(at).sections().get(SectionKind::COMPACTION)?;
            section.content.try_into().ok().map(u64::from_le_bytes)
        };
        let (first, _) = log.offsets();
        let next = log.messages.next_position(LEVEL);
        let end = (0..block.len()).filter_map(offset_in).max();
        let Some(end) = end.filter(|end| (first + 1..=next).contains(end)) else { return };
        let mut ranges = Vec::new();
        push_seq_ranges(LEVEL, first..end, &mut ranges);
        for range in ranges {
            log.emit(QueueOp::Drop { range, reason: DropReason::Truncated }, fx, self);
        }
    }
}

/// The rules of a work queue.
impl StreamDelivery {
    /// Runs a rule, if the rules apply, and lends it the consumers.
    #[inline]
    pub(in crate::queue) fn with_work<T>(
        &mut self,
        rule: impl FnOnce(&mut WorkDelivery) -> T,
    ) -> Option<T> {
        let work = self.work.as_deref_mut()?;
        work.consumers = self.consumers.take();
        let result = rule(work);
        self.consumers = work.consumers.take();
        Some(result)
    }

    #[cold]
    fn publish_within_limits(
        &mut self,
        log: &mut Log,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.with_work(|work| work.store(log, batch, attempt, now, fx)) == Some(true) {
            self.wake_all(log, fx);
            self.truncate(log, now, fx);
            self.with_work(|work| work.drop_excess(log, fx));
        }
    }
}

/// Whether a stream has a setting that only the rules of a work queue apply.
fn needs_work_rules(settings: &QueueSettings) -> bool {
    settings.max_length.is_some()
        || settings.max_length_bytes.is_some()
        || settings.expires.is_some()
        || settings.auto_delete
        || settings.dead_letter.is_some()
        || settings.delays_for.is_some()
        || settings.max_priority.is_some()
        || settings.message_ttl.is_some()
        || settings.quorum_consumers
        || settings.single_active_consumer
}
