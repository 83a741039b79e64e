//! Adds, serves and removes the consumers of a stream. Hot path.

use super::StreamDelivery;
use crate::error::{BrokerError, ResourceName};
use crate::format::QueueFormat;
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::delivery::consumers::{ConsumerSpec, Consumers, HandOver, sample_requeue};
use crate::queue::delivery::failover;
use crate::queue::delivery::failover::Resumed;
use crate::queue::delivery::reader::Reader;
use crate::queue::delivery::stream::readers::Readers;
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::stream::{LEVEL, StreamOffset};
use crate::queue::log::Log;
use crate::queue::membership::{Membership, Mode, Standing};
use crate::queue::storage::loads::READ_AHEAD;
use crate::queue::storage::ops::ReturnCounts;
use crate::queue::storage::slot::Slot;
use crate::queue::tracking::StreamError;
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;

/// Consumers.
impl StreamDelivery {
    /// Adds a consumer of a stream, or replaces the one with its id. Returns the deliveries of
    /// `resumed` that the stream now expects it to settle.
    pub(in crate::queue) fn resume(
        &mut self,
        log: &mut Log,
        spec: ConsumerSpec,
        resumed: Resumed<'_>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Vec<SeqRange>, BrokerError> {
        let id = spec.id;
        let membership = Membership::of(&spec.arguments);
        if let Some(membership) = &membership {
            self.admit_member(log, membership)?;
        }
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(id)
        {
            consumers.leave(key, HandOver::AtOnce);
            consumers.note_settled(key, u32::MAX);
        }
        let mut reader = Reader::new(spec.read.from, log, now);
        let mut adopted = Vec::new();
        if let Some(membership) = membership {
            if membership.mode != Mode::Client {
                adopted.extend_from_slice(resumed.held);
            }
            reader.is_held = true;
            self.groups.join(&spec, membership, reader.next(), &adopted, now);
        } else {
            reader.counted_from = reader.next();
        }
        let consumers = self.consumers.get_or_insert_with(|| {
            Box::new(Consumers::new(
                log.settings.single_active_consumer,
                log.settings.quorum_consumers,
            ))
        });
        consumers.add(spec, reader);
        failover::restore(Some(consumers), id, &adopted, resumed);
        self.review_groups(log, now, fx);
        self.wake(log, id, fx);
        Ok(adopted)
    }

    fn admit_member(&self, log: &Log, membership: &Membership) -> Result<(), BrokerError> {
        let has_format = log.format >= QueueFormat::V3;
        let has_room = match membership.mode {
            Mode::Acks { .. } if membership.standing == Standing::Waiting => {
                self.admit_offset(log, &membership.group)
            }
            // A member that resumes with its turn was admitted by an earlier leader.
            Mode::Acks { .. } | Mode::Client => Ok(()),
        };
        let reason = if !has_format {
            StreamError::NeedsLevel3.to_string()
        } else if !self.groups.agrees_with(membership) {
            "its members must all consume the super stream, or all only this stream".to_owned()
        } else if let Err(error) = has_room {
            error.to_string()
        } else {
            return Ok(());
        };
        let queue = ResourceName::queue(&log.identity.vhost, log.identity.name.clone());
        let text = format!("cannot join group '{}' of {queue}: {reason}", membership.group);
        Err(BrokerError::Validation(text.into()))
    }

    /// Cancels a consumer, and returns whether it was the last.
    pub(in crate::queue) fn cancel(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Some(consumers) = &mut self.consumers else { return false };
        let Some(key) = consumers.key(consumer) else { return false };
        let is_link = consumers.is_link(consumer);
        if !consumers.leave(key, hand_over) {
            return false;
        }
        let was_last = consumers.len() == 0;
        consumers.forget_if_done(key);
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.groups.leave(consumer, now);
        self.review_groups(log, now, fx);
        self.with_work(|work| {
            if was_last && !is_link {
                work.note_consumer_left(log, fx);
            }
            work.drop_excess(log, fx);
        });
        was_last
    }

    pub(in crate::queue) fn suspend(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.set_suspended(key, true);
        }
        self.groups.suspend(consumer);
        self.review_groups(log, now, fx);
        self.wake_all(log, fx);
    }

    /// Makes a consumer's spec resume at its offset, and with its standing in its group.
    pub(in crate::queue) fn write_position(&self, spec: &mut ConsumerSpec) {
        if let Some(offset) = self.next_offset_of(spec.id) {
            spec.read.from = StreamOffset::At(offset);
        }
        if let Some(standing) = self.groups.standing(spec.id) {
            standing.write(&mut spec.arguments);
        }
    }

    /// Lets every consumer that has room count as ready again.
    pub(in crate::queue) fn readmit_all(&mut self) {
        if let Some(consumers) = &mut self.consumers {
            for key in consumers.keys() {
                consumers.add_to_ring(key);
            }
        }
    }

    pub(in crate::queue) fn has_ready_consumer(&self, log: &Log) -> bool {
        !log.replica.is_paused() && self.consumers.as_deref().is_some_and(Consumers::any_eligible)
    }

    pub(in crate::queue) fn next_offset_of(&self, consumer: ConsumerId) -> Option<u64> {
        Some(self.consumers.as_ref()?.find(consumer)?.reader.next())
    }
}

/// Deliveries.
impl StreamDelivery {
    /// Wakes every consumer that has room and a message to read.
    pub(in crate::queue) fn wake_all(&mut self, log: &mut Log, fx: &mut Effects) {
        if log.messages.ready().n > 0
            && log.replica.may_deliver()
            && let Some(mut readers) = self.readers(log)
        {
            readers.wake_all(fx);
        }
    }

    /// Like [`Self::wake_all`], for one consumer.
    pub(in crate::queue) fn wake(&mut self, log: &mut Log, id: ConsumerId, fx: &mut Effects) {
        if log.messages.ready().n > 0
            && let Some(mut readers) = self.readers(log)
        {
            readers.wake(id, fx);
        }
    }

    fn readers<'a>(&'a mut self, log: &'a mut Log) -> Option<Readers<'a>> {
        Some(Readers::new(self.consumers.as_mut()?, &mut self.groups, log))
    }

    pub(in crate::queue) fn take(
        &mut self,
        log: &mut Log,
        id: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let n_before = out.len();
        let has_more = self.readers(log).is_some_and(|mut it| it.read(id, budget, out, fx));
        if log.format < QueueFormat::V4 {
            // An older node would send a message that has counts without its offset.
            out[n_before..].iter_mut().for_each(|it| it.returns = ReturnCounts::default());
        }
        if let Some(consumer) = self.consumers.as_ref().and_then(|all| all.find(id)) {
            let unacked = if consumer.spec.no_ack { &[] } else { &out[n_before..] };
            self.groups.note_read(id, unacked, consumer.reader.next());
            if consumer.spec.no_ack && self.consumers.as_ref().is_some_and(|all| all.len() == 1) {
                evict_replayed(log, &out[n_before..], consumer.reader.next());
            }
        }
        self.review_groups(log, now, fx);
        has_more
    }

    pub(in crate::queue) fn settle(
        &mut self,
        log: &mut Log,
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for settle in settles {
            let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            let n_held = self.groups.settle(settle);
            if n_held > 0 && is_requeue {
                sample_requeue(log, self.consumers.as_deref(), settle, now);
            }
            if !log.replica.is_leader() {
                self.free_prefetch(settle.consumer, n_held);
            }
        }
        self.review_groups(log, now, fx);
        if log.replica.is_leader() {
            if let Some(mut readers) = self.readers(log) {
                readers.settle(settles, fx);
            }
            self.consumers.take_if(|consumers| consumers.is_vacant());
        }
    }

    pub(in crate::queue) fn release_taken(
        &mut self,
        log: &mut Log,
        consumer: Option<ConsumerId>,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if ranges.is_empty() {
            return;
        }
        let requeue = |&range: &SeqRange| Settle { consumer, range, how: Settlement::Requeue };
        self.settle(log, &Vec::from_iter(ranges.iter().map(requeue)), now, fx);
    }

    pub(in crate::queue) fn discount_duplicates(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        n: u32,
        fx: &mut Effects,
    ) {
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.note_settled(key, n);
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.wake_all(log, fx);
    }

    /// Only the members of groups hold messages that can be returned.
    pub(in crate::queue) fn return_undelivered(
        &mut self,
        log: &mut Log,
        id: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for range in ranges {
            let n_held = self.groups.take_back(id, *range, true);
            self.free_prefetch(Some(id), n_held);
        }
        self.review_groups(log, now, fx);
    }

    /// Settles the deliveries that a member has from an earlier leader. The next tick reviews its
    /// group.
    pub(in crate::queue) fn settle_adopted_reads(&mut self, settle: &Settle) {
        let n_held = self.groups.settle(settle);
        self.free_prefetch(settle.consumer, n_held);
    }

    fn free_prefetch(&mut self, member: Option<ConsumerId>, n_held: u64) {
        if n_held > 0
            && let Some((consumers, id)) = self.consumers.as_mut().zip(member)
            && let Some(key) = consumers.key(id)
        {
            consumers.note_settled(key, n_held as u32);
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
    }
}

/// Evicts the blocks that a stream's only reader has finished, if it reads on from disk at `next`.
/// The next loads then reuse memory that is still in the CPU's cache.
fn evict_replayed(log: &mut Log, deliveries: &[Delivery], next: u64) {
    let Some(at) = log.messages.index_of(LEVEL) else { return };
    // Its own block and the read-ahead may have been loaded already.
    if !log.messages[at].slots_from(next).take(READ_AHEAD + 2).any(Slot::is_paged_out) {
        return;
    }
    for delivery in deliveries.iter().filter(|it| it.first + it.n == it.block.len()) {
        let first = delivery.first_seq.index() - u64::from(delivery.first);
        log.parked.evict(&mut log.messages, at, first);
    }
}
