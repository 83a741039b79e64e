//! Answers the [calls to a stream](crate::queue::tracking).

use super::Queue;
use crate::format::QueueFormat;
use crate::queue::effects::Effects;
use crate::queue::features::stream::extent::{Extent, PagedOut};
use crate::queue::features::stream::references::{Action, StoredOffset, TrackingChange};
use crate::queue::features::stream::{LEVEL, Stream};
use crate::queue::lookup::{Found, LookupError, Progress};
use crate::queue::storage::ops::QueueOp;
use crate::queue::tracking::{
    OffsetLag, Reference, Start, StreamAnswer, StreamCall, StreamError, StreamStats, Tracking,
};
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::collections::BTreeMap;
use std::ops::Range;

/// The argument in which a consumer that stores its own offsets names their reference.
const REFERENCE_ARGUMENT: &str = "name";

/// Views, which any replica gives at once, and memory.
#[doc(hidden)]
impl Queue {
    /// Returns the extent of a stream.
    #[must_use]
    pub fn stream_stats(&self) -> Option<StreamStats> {
        Some(self.extent()?.stats())
    }

    /// Returns the stored offsets of a stream, sorted by reference.
    #[must_use]
    pub fn offset_lags(&self, now: Timestamp) -> Vec<OffsetLag> {
        let Some((stream, extent)) = self.stream.as_ref().zip(self.extent()) else {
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

    /// Returns the offsets, sequences and groups of a stream. Only its leader knows groups.
    #[must_use]
    pub fn tracking(&self, now: Timestamp) -> Option<Tracking> {
        let stream = self.stream.as_ref()?;
        Some(Tracking {
            stats: self.stream_stats()?,
            offsets: self.offset_lags(now),
            sequences: stream.references.sequences().collect(),
            groups: stream.groups.list(),
        })
    }

    /// Returns the memory of a stream's stored offsets and publisher references, in bytes.
    #[must_use]
    pub fn reference_memory(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.references.memory())
    }

    /// Sets whether a stream accepts new offsets, publishers and groups that store offsets.
    pub fn set_reference_room(&mut self, has_room: bool) {
        self.stream.iter_mut().for_each(|stream| stream.lacks_room = !has_room);
    }
}

/// Calls.
impl Queue {
    /// Does one step of a [`Lookup::Stream`](crate::queue::lookup::Lookup::Stream).
    pub(super) fn step_stream_call(
        &mut self,
        call: &StreamCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Progress, StreamError> {
        if !self.is_stream() {
            return Err(StreamError::NotAStream);
        } else if !self.replica.is_delivery_enabled() {
            return Ok(Progress::Waiting);
        }
        let Some(answer) = self.answer_stream_call(call, now, fx)? else {
            return Ok(Progress::Waiting);
        };
        if let StreamCall::DeclarePublisherAt { at, .. } = *call
            && let StreamAnswer::Publisher { number, .. } = answer
            && self.expect_stream().queries.refuses_declare(number, at)
        {
            return Ok(Progress::Answered(Err(LookupError::Unavailable)));
        }
        let found = Found::Stream(answer);
        let is_about_stored_state = call.reference().is_some()
            || matches!(call, StreamCall::ListTracking | StreamCall::Truncate { .. });
        match self.log.last().filter(|op| is_about_stored_state && !self.log.is_durable(*op)) {
            Some(op) => Ok(Progress::Pending { op, found }),
            None => Ok(Progress::Answered(Ok(found))),
        }
    }

    /// Executes a call. Returns `None` if it waits for a block, or for the members of an earlier
    /// leader.
    fn answer_stream_call(
        &mut self,
        call: &StreamCall,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Option<StreamAnswer>, StreamError> {
        let stream = &*self.expect_stream();
        let Stream { references, groups, .. } = stream;
        let answer = match call {
            // Other nodes resend their publishes before they answer the roll call.
            StreamCall::QuerySequence { .. } if groups.awaits_members => return Ok(None),
            StreamCall::QuerySequence { reference } => {
                let sequence = references.sequence(reference);
                if let Some(number) = references.number(reference) {
                    self.expect_stream().queries.note_query(number, now);
                }
                StreamAnswer::Sequence(sequence)
            }
            StreamCall::QueryOffset { reference } => {
                StreamAnswer::Offset(references.offset(reference).and_then(|offset| offset.0))
            }
            StreamCall::DeclarePublisher { reference } => self.declare_publisher(reference, fx)?,
            StreamCall::DeclarePublisherAt { reference, at } => {
                if references.is_later_declare(reference, *at, now) {
                    self.track(reference, Action::FencePublisher(*at), fx)?;
                }
                self.declare_publisher(reference, fx)?
            }
            StreamCall::DeleteSequence { reference } => {
                let number = references.number(reference).ok_or(StreamError::NoSuchReference)?;
                self.expect_stream().queries.forget(number);
                self.track(reference, Action::DeletePublisher, fx)?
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
                self.track(reference, Action::DeleteOffset, fx)?
            }
            StreamCall::StoreOffset { reference, offset } => {
                stream.admit_offset(reference)?;
                self.track(reference, Action::StoreOffset(StoredOffset(Some(*offset))), fx)?
            }
            StreamCall::ResetOffset { reference, to } => {
                stream.admit_offset(reference)?;
                let Some(next) = self.resolve(*to, fx) else { return Ok(None) };
                self.track(reference, Action::StoreOffset(StoredOffset::before(next)), fx)?;
                StreamAnswer::Position(next)
            }
            StreamCall::Stats => StreamAnswer::Stats(self.stream_stats().unwrap_or_default()),
            StreamCall::QueryPosition { consumer } => {
                StreamAnswer::Position(self.next_offset_of(*consumer).unwrap_or(0))
            }
            StreamCall::ListTracking => {
                StreamAnswer::Tracking(Box::new(self.tracking(now).unwrap_or_default()))
            }
            StreamCall::ResolveStart(start) => {
                return Ok(self.resolve(*start, fx).map(StreamAnswer::Position));
            }
            StreamCall::Truncate { .. } if self.behaviours.has(Behaviour::Compacts) => {
                return Err(StreamError::Internal);
            }
            StreamCall::Truncate { before } => {
                let Some(end) = self.resolve(*before, fx) else { return Ok(None) };
                // A message that is not confirmed yet stays.
                let end = end.min(self.stream_stats().unwrap_or_default().end);
                self.drop_before(end, fx);
                StreamAnswer::Position(end)
            }
            StreamCall::StartReading { member, start } => {
                let Some(offset) = self.resolve(*start, fx) else { return Ok(None) };
                self.start_offered_member(*member, offset, now, fx);
                StreamAnswer::Done
            }
            StreamCall::KeepAlive { member } => {
                self.expect_stream().groups.keep_alive(*member, now);
                self.review_groups(now, fx);
                StreamAnswer::Done
            }
            StreamCall::Release { member } => {
                self.expect_stream().groups.release(*member, now);
                self.review_groups(now, fx);
                StreamAnswer::Done
            }
        };
        Ok(Some(answer))
    }

    fn declare_publisher(
        &mut self,
        reference: &Reference,
        fx: &mut Effects,
    ) -> Result<StreamAnswer, StreamError> {
        let references = &self.expect_stream().references;
        if let Some(number) = references.number(reference) {
            return Ok(StreamAnswer::Publisher {
                number,
                sequence: references.sequence(reference),
            });
        }
        let number = self.expect_stream().admit_publisher()?;
        self.track(reference, Action::AddPublisher(number), fx)?;
        Ok(StreamAnswer::Publisher { number, sequence: None })
    }

    /// Emits the change of a reference, if the feature level allows it.
    fn track(
        &mut self,
        reference: &Reference,
        action: Action,
        fx: &mut Effects,
    ) -> Result<StreamAnswer, StreamError> {
        if self.format < QueueFormat::V3 {
            return Err(StreamError::NeedsLevel3);
        }
        if matches!(action, Action::StoreOffset(_) | Action::DeleteOffset) {
            self.expect_stream().groups.forget_progress_below(reference, u64::MAX);
        }
        self.emit_tracking(reference, action, fx);
        Ok(StreamAnswer::Done)
    }

    pub(super) fn emit_tracking(
        &mut self,
        reference: &Reference,
        action: Action,
        fx: &mut Effects,
    ) {
        let change = TrackingChange { reference: reference.clone(), action };
        self.emit(QueueOp::Track(Box::new(change)), fx);
    }

    /// Returns the offset of a start, or requests the block that has it.
    fn resolve(&mut self, start: Start, fx: &mut Effects) -> Option<u64> {
        match self.extent()?.resolve(start) {
            Ok(offset) => Some(offset),
            Err(PagedOut(position)) => {
                self.messages.level_mut(LEVEL)?.request_chunks(position, 1, &mut fx.loads);
                None
            }
        }
    }

    pub(super) fn extent(&self) -> Option<Extent<'_>> {
        Some(Extent::new(&self.messages, &self.stream.as_ref()?.segments))
    }

    pub(super) fn expect_stream(&mut self) -> &mut Stream {
        let Some(stream) = &mut self.stream else { unreachable!("the queue is a stream") };
        stream
    }
}
