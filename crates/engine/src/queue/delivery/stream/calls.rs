//! Answers the [calls to a stream](crate::queue::tracking).

use super::StreamDelivery;
use crate::format::QueueFormat;
use crate::queue::effects::Effects;
use crate::queue::features::stream::LEVEL;
use crate::queue::features::stream::extent::PagedOut;
use crate::queue::features::stream::references::{Action, StoredOffset, TrackingChange};
use crate::queue::log::Log;
use crate::queue::lookup::{Found, Lookup, LookupError, Progress};
use crate::queue::storage::ops::QueueOp;
use crate::queue::tracking::{
    OffsetLag, Reference, Start, StreamAnswer, StreamCall, StreamError, Tracking,
};
use crate::session::SessionError;
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::collections::BTreeMap;
use std::ops::Range;

/// The argument in which a consumer that stores its own offsets names their reference.
const REFERENCE_ARGUMENT: &str = "name";

/// Views, which any replica gives at once.
impl StreamDelivery {
    pub(in crate::queue) fn offset_lags(&self, log: &Log, now: Timestamp) -> Vec<OffsetLag> {
        let Some((stream, extent)) = log.tables.stream().zip(log.extent()) else {
            return Vec::new();
        };
        let skipped = self.skipped_by_reference();
        let lags = stream.references.offsets().map(|(name, stored)| {
            // A client cannot store the offsets of messages that its filter has kept from it.
            let reached = match skipped.get(&**name) {
                Some(range) if range.contains(&stored.next()) => StoredOffset::before(range.end),
                _ => stored,
            };
            OffsetLag { offset: stored.0, ..extent.lag(name, reached, now) }
        });
        lags.collect()
    }

    /// Returns the offsets that each named consumer has filtered out since its last delivery.
    fn skipped_by_reference(&self) -> BTreeMap<&str, Range<u64>> {
        let mut skipped = BTreeMap::new();
        let Some(consumers) = &self.consumers else { return skipped };
        for consumer in consumers.all() {
            if consumer.spec.read.filter.is_some()
                && !consumer.reader.is_held
                && let Some(value) = consumer.spec.arguments.get(REFERENCE_ARGUMENT)
                && let Some(reference) = value.as_str()
            {
                skipped.insert(reference, consumer.reader.skipped());
            }
        }
        skipped
    }

    pub(in crate::queue) fn tracking(&self, log: &Log, now: Timestamp) -> Option<Tracking> {
        let stream = log.tables.stream()?;
        Some(Tracking {
            stats: log.stream_stats()?,
            offsets: self.offset_lags(log, now),
            sequences: stream.references.sequences().collect(),
            groups: self.groups.list(),
        })
    }
}

/// Calls.
impl StreamDelivery {
    pub(in crate::queue) fn step_lookup(
        &mut self,
        log: &mut Log,
        lookup: &Lookup,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Progress, LookupError> {
        match lookup {
            Lookup::Stream(call) => Ok(self.step_stream_call(log, call, now, fx)?),
            Lookup::CheckRoom(_) if !log.replica.is_leader() => Ok(Progress::Waiting),
            Lookup::CheckRoom(_) => Ok(Progress::Answered(Ok(Found::Done))),
            Lookup::Session(_) | Lookup::ConfirmRemoval(_) if !log.replica.is_serving() => {
                Ok(Progress::Waiting)
            }
            Lookup::Session(_) => Err(SessionError::NotRequired.into()),
            Lookup::ConfirmRemoval(positions) => Ok(log.confirm_removal(positions)),
            _ => Err(LookupError::NotNumbered),
        }
    }

    /// Does one step of a [`Lookup::Stream`].
    fn step_stream_call(
        &mut self,
        log: &mut Log,
        call: &StreamCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Progress, StreamError> {
        if !log.replica.is_delivery_enabled() {
            return Ok(Progress::Waiting);
        }
        let Some(answer) = self.answer_stream_call(log, call, now, fx)? else {
            return Ok(Progress::Waiting);
        };
        if let StreamCall::DeclarePublisherAt { at, .. } = *call
            && let StreamAnswer::Publisher { number, .. } = answer
            && log.tables.expect_stream().queries.refuses_declare(number, at)
        {
            return Ok(Progress::Answered(Err(LookupError::Unavailable)));
        }
        let found = Found::Stream(answer);
        let is_about_stored_state = call.reference().is_some()
            || matches!(call, StreamCall::ListTracking | StreamCall::Truncate { .. });
        match log.ops.last().filter(|op| is_about_stored_state && !log.ops.is_durable(*op)) {
            Some(op) => Ok(Progress::Pending { op, found }),
            None => Ok(Progress::Answered(Ok(found))),
        }
    }

    /// Executes a call. Returns `None` if it waits for a block, or for the members of an earlier
    /// leader.
    fn answer_stream_call(
        &mut self,
        log: &mut Log,
        call: &StreamCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Option<StreamAnswer>, StreamError> {
        let references = &log.tables.expect_stream().references;
        let groups = &self.groups;
        let answer = match call {
            // Other nodes resend their publishes before they answer the roll call.
            StreamCall::QuerySequence { .. } if groups.awaits_members => return Ok(None),
            StreamCall::QuerySequence { reference } => {
                let sequence = references.sequence(reference);
                if let Some(number) = references.number(reference) {
                    log.tables.expect_stream().queries.note_query(number, now);
                }
                StreamAnswer::Sequence(sequence)
            }
            StreamCall::QueryOffset { reference } => {
                StreamAnswer::Offset(references.offset(reference).and_then(|offset| offset.0))
            }
            StreamCall::DeclarePublisher { reference } => {
                self.declare_publisher(log, reference, fx)?
            }
            StreamCall::DeclarePublisherAt { reference, at } => {
                if references.is_later_declare(reference, *at, now) {
                    self.track(log, reference, Action::FencePublisher(*at), fx)?;
                }
                self.declare_publisher(log, reference, fx)?
            }
            StreamCall::DeleteSequence { reference } => {
                let number = references.number(reference).ok_or(StreamError::NoSuchReference)?;
                log.tables.expect_stream().queries.forget(number);
                self.track(log, reference, Action::DeletePublisher, fx)?
            }
            StreamCall::DeleteOffset { .. } | StreamCall::ResetOffset { .. }
                if groups.awaits_members =>
            {
                return Ok(None);
            }
            StreamCall::DeleteOffset { reference } | StreamCall::ResetOffset { reference, .. }
                if groups.has_members(reference) =>
            {
                return Err(StreamError::GroupHasMembers);
            }
            StreamCall::DeleteOffset { reference } => {
                references.offset(reference).ok_or(StreamError::NoSuchReference)?;
                self.track(log, reference, Action::DeleteOffset, fx)?
            }
            StreamCall::StoreOffset { reference, offset } => {
                self.admit_offset(log, reference)?;
                let stored = StoredOffset(Some(*offset));
                let read_beyond = stored.next()..self.groups.end_of_repeats(reference);
                let (_, end) = log.offsets();
                let earlier = log.tables.expect_stream().references.offset(reference);
                let answer = self.track(log, reference, Action::StoreOffset(stored), fx)?;
                self.groups.mark_repeats(reference, read_beyond);
                // Some clients store the offset of the next message instead of the last.
                let is_ahead = |stored: StoredOffset| stored.next() > end + 1;
                if is_ahead(stored) && !earlier.is_some_and(is_ahead) {
                    self.groups.incidents.note_ahead(reference, *offset);
                }
                answer
            }
            StreamCall::ResetOffset { reference, to } => {
                self.admit_offset(log, reference)?;
                let Some(next) = resolve(log, *to, fx) else { return Ok(None) };
                self.track(log, reference, Action::StoreOffset(StoredOffset::before(next)), fx)?;
                StreamAnswer::Position(next)
            }
            StreamCall::Stats => StreamAnswer::Stats(log.stream_stats().unwrap_or_default()),
            StreamCall::QueryPosition { consumer } => {
                StreamAnswer::Position(self.next_offset_of(*consumer).unwrap_or(0))
            }
            StreamCall::ListTracking => {
                StreamAnswer::Tracking(Box::new(self.tracking(log, now).unwrap_or_default()))
            }
            StreamCall::ResolveStart(start) => {
                return Ok(resolve(log, *start, fx).map(StreamAnswer::Position));
            }
            StreamCall::Truncate { .. } if log.behaviours.has(Behaviour::Compacts) => {
                return Err(StreamError::Internal);
            }
            StreamCall::Truncate { before } => {
                let Some(end) = resolve(log, *before, fx) else { return Ok(None) };
                // A message that is not confirmed yet stays.
                let end = end.min(log.stream_stats().unwrap_or_default().end);
                self.drop_before(log, end, fx);
                StreamAnswer::Position(end)
            }
            StreamCall::StartReading { member, start } => {
                let Some(offset) = resolve(log, *start, fx) else { return Ok(None) };
                self.start_offered_member(log, *member, *start, offset, now, fx);
                StreamAnswer::Done
            }
            StreamCall::KeepAlive { member } => {
                self.groups.keep_alive(*member, now);
                self.review_groups(log, now, fx);
                StreamAnswer::Done
            }
            StreamCall::Release { member } => {
                self.groups.release(*member, now);
                self.review_groups(log, now, fx);
                StreamAnswer::Done
            }
        };
        Ok(Some(answer))
    }

    /// Checks that an offset may be stored. A group's members have paid for its memory.
    pub(super) fn admit_offset(&self, log: &Log, reference: &str) -> Result<(), StreamError> {
        let Some(index) = log.tables.stream() else { unreachable!("the queue is a stream") };
        index.references.admit_offset(reference)?;
        let is_known =
            index.references.offset(reference).is_some() || self.groups.has_members(reference);
        if index.lacks_room && !is_known { Err(StreamError::NoRoom) } else { Ok(()) }
    }

    fn declare_publisher(
        &mut self,
        log: &mut Log,
        reference: &Reference,
        fx: &mut Effects,
    ) -> Result<StreamAnswer, StreamError> {
        let references = &log.tables.expect_stream().references;
        if let Some(number) = references.number(reference) {
            return Ok(StreamAnswer::Publisher {
                number,
                sequence: references.sequence(reference),
            });
        }
        let number = log.tables.expect_stream().admit_publisher()?;
        self.track(log, reference, Action::AddPublisher(number), fx)?;
        Ok(StreamAnswer::Publisher { number, sequence: None })
    }

    /// Emits the change of a reference, if the feature level allows it.
    fn track(
        &mut self,
        log: &mut Log,
        reference: &Reference,
        action: Action,
        fx: &mut Effects,
    ) -> Result<StreamAnswer, StreamError> {
        if log.format < QueueFormat::V3 {
            return Err(StreamError::NeedsLevel3);
        }
        if matches!(action, Action::StoreOffset(_) | Action::DeleteOffset) {
            self.groups.forget_progress_below(reference, u64::MAX);
        }
        self.emit_tracking(log, reference, action, fx);
        Ok(StreamAnswer::Done)
    }

    pub(super) fn emit_tracking(
        &mut self,
        log: &mut Log,
        reference: &Reference,
        action: Action,
        fx: &mut Effects,
    ) {
        let stored = log.tables.expect_stream().references.offset(reference);
        let is_start = matches!(action, Action::StoreOffset(new)
            if stored.is_none_or(|stored| new.next() < stored.next()));
        let change = TrackingChange { reference: reference.clone(), action };
        log.emit(QueueOp::Track(Box::new(change)), fx, self);
        if is_start && let Some(op) = log.ops.last() {
            self.unstored_starts.insert(reference.clone(), op);
        }
    }
}

/// Returns the offset of a start, or requests the block that has it.
fn resolve(log: &mut Log, start: Start, fx: &mut Effects) -> Option<u64> {
    match log.extent()?.resolve(start) {
        Ok(offset) => Some(offset),
        Err(PagedOut(position)) => {
            log.messages.level_mut(LEVEL)?.request_chunks(position, 1, &mut fx.loads);
            None
        }
    }
}
