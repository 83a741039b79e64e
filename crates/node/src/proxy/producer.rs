//! Numbers one connection's publishes to one queue, and retains them until they are confirmed, so
//! that they can be resent to the next leader.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::ids::ProducerId;
use leveret_engine::drops::{DropCause, DropDetail, DroppedRuns};
use leveret_engine::queue::effects::{confirms_for, n_unconfirmed};
use leveret_engine::record::sections::SectionKind;
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    Block, Confirm, ConfirmOutcome, ConfirmRun, PublishBatch, QueueId, Timestamp,
};
use leveret_frontend::memory::{
    Charge, MemoryBudget, MemoryUse, StalledPublishes, UNCOUNTED_BYTES_MAX, untracked_bytes,
};
use smallvec::SmallVec;

use crate::state::{ConnectionHandle, UnconfirmedCharge, UnsentBlock, connection_of};

/// The estimated overhead of one retained block, in bytes.
const ENTRY_BYTES: usize = 128;

/// The estimated memory of an unconfirmed block besides its records, in bytes.
const PUBLISH_OVERHEAD_BYTES: usize = 512;

/// Refused messages without a confirm, and their publisher.
pub(super) type Refused = (DroppedRuns, Option<Arc<ConnectionHandle>>);

/// The unconfirmed publishes of one connection to one queue.
pub(crate) struct Producer {
    pub(crate) id: ProducerId,
    /// The client's connection, or `None` for messages that the node publishes itself.
    handle: Option<Arc<ConnectionHandle>>,
    /// The number of the next publish.
    pub(super) next: u64,
    /// The numbers that are neither confirmed nor nacked.
    open: RangeSet,
    /// The retained blocks, oldest first. A block is freed once it and all older ones are
    /// confirmed.
    sent: VecDeque<PendingBlock>,
    bytes: usize,
    /// How many of the retained blocks were sent to the current leader.
    n_sent: usize,
    /// Whether an outage has held up any block since the last [`Self::renew_huge`].
    pub(super) was_held_up: bool,
    /// The first number that was never sent to any leader.
    first_never_sent: u64,
    /// Whether the connection has closed.
    pub(crate) ended: bool,
    /// Refused messages without a confirm, until [`Self::take_dropped`] collects them.
    n_dropped: u64,
    /// Those messages, until [`Self::take_refused`] collects them.
    refused: DroppedRuns,
}

struct PendingBlock {
    first: u64,
    block: Arc<Block>,
    confirms: SmallVec<[ConfirmRun; 2]>,
    bytes: usize,
    published_at: Timestamp,
    _charge: Charge,
    _unconfirmed: Option<UnconfirmedCharge>,
    /// The bytes for which it still needs credit. A publisher with little unconfirmed needs none.
    credit_bytes: usize,
    /// See [`UnsentBlock::is_urgent`].
    is_urgent: bool,
    /// Keeps [`MemoryBudget::has_huge`] true until its resend is confirmed.
    huge_turn: Option<Arc<()>>,
}

impl PendingBlock {
    fn end(&self) -> u64 {
        self.first + u64::from(self.block.len())
    }
}

/// Consecutive publishes to send to the leader.
#[derive(Clone)]
pub(crate) struct PublishRun {
    pub(crate) producer: ProducerId,
    /// The last unconfirmed number before `first`, or 0. The leader detects a gap by it.
    pub(crate) after: u64,
    /// The number of the first publish.
    pub(crate) first: u64,
    pub(crate) block: Arc<Block>,
    /// The records of `block` that belong to this run.
    pub(crate) records: std::ops::Range<u32>,
    /// When this node received the publishes.
    pub(crate) published_at: Timestamp,
}

impl Producer {
    pub(crate) fn new(producer: ProducerId, handle: Option<Arc<ConnectionHandle>>) -> Self {
        Self {
            id: producer,
            handle,
            next: 1,
            open: RangeSet::new(),
            sent: VecDeque::new(),
            bytes: 0,
            n_sent: 0,
            was_held_up: false,
            first_never_sent: 1,
            ended: false,
            n_dropped: 0,
            refused: DroppedRuns::default(),
        }
    }

    /// Numbers and retains a batch. It never fails, because each publisher stops at its own limit.
    pub(crate) fn push(
        &mut self,
        incoming: PublishBatch,
        memory: &Arc<MemoryBudget>,
        now: Timestamp,
    ) {
        let n = incoming.block.len();
        let bytes = incoming.block.memory() + ENTRY_BYTES;
        let first = self.next;
        self.next += u64::from(n);
        self.open.insert(first..self.next);
        self.bytes += bytes;
        let payer = self.handle.as_ref();
        let unconfirmed_charge = payer.map(|handle| UnconfirmedCharge::new(handle, bytes));
        let unconfirmed = self.handle.as_ref().map_or(self.bytes, |it| it.unconfirmed.bytes());
        let needs_credit = unconfirmed > UNCOUNTED_BYTES_MAX;
        let untracked = untracked_bytes(&incoming.block) + PUBLISH_OVERHEAD_BYTES;
        let charge = match payer {
            Some(handle) => handle.charge_unstored(memory, untracked),
            None => memory.charge(MemoryUse::Unstored, untracked),
        };
        let PublishBatch { block, confirms } = incoming;
        let block = Arc::new(block);
        self.sent.push_back(PendingBlock {
            first,
            block,
            confirms,
            bytes,
            published_at: now,
            _charge: charge,
            _unconfirmed: unconfirmed_charge,
            credit_bytes: if needs_credit { bytes + PUBLISH_OVERHEAD_BYTES } else { 0 },
            is_urgent: false,
            huge_turn: None,
        });
    }

    pub(super) fn is_of_client(&self) -> bool {
        self.handle.is_some()
    }

    /// Adds the retained blocks.
    pub(super) fn add_to(&self, stalled: &mut StalledPublishes) {
        for pending in &self.sent {
            stalled.add(connection_of(self.id), &pending.block, PUBLISH_OVERHEAD_BYTES);
        }
    }

    /// Returns the size of the retained blocks, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the unconfirmed publishes of the next unsent block: one run, or several if some in
    /// between are confirmed.
    pub(super) fn take_unsent(&mut self) -> SmallVec<[PublishRun; 1]> {
        let mut runs = SmallVec::new();
        while runs.is_empty() {
            let Some(sent) = self.sent.get(self.n_sent) else { break };
            self.n_sent += 1;
            self.first_never_sent = self.first_never_sent.max(sent.end());
            let mut at = sent.first;
            while at < sent.end() {
                let (end, open) = self.open.leading_run(at..sent.end());
                if open {
                    let record = |number: u64| (number - sent.first) as u32;
                    runs.push(PublishRun {
                        producer: self.id,
                        after: self.open_before(at),
                        first: at,
                        block: Arc::clone(&sent.block),
                        records: record(at)..record(end),
                        published_at: sent.published_at,
                    });
                }
                at = end;
            }
        }
        runs
    }

    /// Returns the last unconfirmed number before `number`, or 0 if there is none.
    fn open_before(&self, number: u64) -> u64 {
        let before = self.open.iter().take_while(|range| range.start < number).last();
        before.map_or(0, |range| range.end.min(number) - 1)
    }

    /// Returns the size of the next unsent block in bytes, or 0.
    pub(super) fn next_unsent_bytes(&self) -> usize {
        self.sent.get(self.n_sent).map_or(0, |unsent| unsent.bytes)
    }

    /// Returns the next unsent block, if it needs credit.
    pub(super) fn next_needing_credit(&self) -> Option<UnsentBlock<'_>> {
        let next = self.sent.get(self.n_sent).filter(|next| next.credit_bytes > 0)?;
        Some(UnsentBlock {
            block: &next.block,
            bytes: next.credit_bytes,
            is_urgent: next.is_urgent,
        })
    }

    /// Makes the unsent huge blocks need credit again, and returns whether there are any. Those of
    /// a closed connection do not, because its successor would overtake them.
    pub(super) fn renew_huge(&mut self, memory: &MemoryBudget) -> bool {
        if !std::mem::take(&mut self.was_held_up) || self.ended {
            return false;
        }
        let mut has_huge = false;
        for block in self.sent.range_mut(self.n_sent..) {
            block.huge_turn = memory.hold_turn(block.bytes);
            if block.huge_turn.is_some() {
                block.credit_bytes = block.bytes + PUBLISH_OVERHEAD_BYTES;
                has_huge = true;
            }
        }
        has_huge
    }

    /// Returns whether [`Self::renew_huge`] has held back a block that is still unsent.
    pub(super) fn has_renewed_huge(&self) -> bool {
        self.sent.range(self.n_sent..).any(|block| block.huge_turn.is_some())
    }

    /// Records that this block has its credit, also for a resend unless it is huge.
    pub(super) fn note_credit(&mut self) {
        self.sent[self.n_sent].credit_bytes = 0;
    }

    /// Lets all retained blocks go without waiting for credit.
    pub(super) fn make_urgent(&mut self) {
        for block in &mut self.sent {
            block.is_urgent = true;
        }
    }

    /// Returns whether any block has yet to be sent to the leader.
    pub(super) fn has_more(&self) -> bool {
        self.n_sent < self.sent.len()
    }

    /// Returns whether a publish below `number` has yet to be sent to the leader.
    pub(super) fn has_unsent_before(&self, number: u64) -> bool {
        self.sent.get(self.n_sent).is_some_and(|unsent| unsent.first < number)
    }

    /// Confirms the unsent publishes below `number` without sending them, because a purge would
    /// remove them. Returns how many they are.
    pub(super) fn purge_unsent_before(&mut self, number: u64, confirms: &mut Vec<Confirm>) -> u64 {
        let n_unsent = self.n_unsent();
        let first_block = self.n_sent;
        while self.has_unsent_before(number) {
            assert!(self.sent[self.n_sent].end() <= number, "a request ends its batch");
            self.note_credit();
            self.n_sent += 1;
        }
        let n_purged = n_unsent - self.n_unsent();
        if n_purged > 0 {
            let first = self.sent[first_block].first;
            self.confirm(first, (number - first) as u32, ConfirmOutcome::Accepted, confirms);
        }
        n_purged
    }

    /// Returns whether a publish below `number` is unconfirmed.
    pub(super) fn has_unconfirmed_before(&self, number: u64) -> bool {
        self.sent.front().is_some_and(|oldest| oldest.first < number)
    }

    /// Marks all unconfirmed publishes for resending, after a failover or a lost frame.
    pub(super) fn rewind(&mut self) {
        if self.handle.as_ref().is_some_and(|handle| handle.presence.has_left()) {
            self.abandon_sequenced();
        }
        self.n_sent = 0;
        self.was_held_up = !self.sent.is_empty();
    }

    /// Applies the leader's outcome for `n` publishes, and appends their publisher confirms to
    /// `confirms`. Each publish is reported only once.
    pub(crate) fn confirm(
        &mut self,
        first: u64,
        n: u32,
        outcome: ConfirmOutcome,
        confirms: &mut Vec<Confirm>,
    ) {
        let end = first.saturating_add(u64::from(n)).min(self.next);
        let mut at = first;
        while at < end {
            let (stop, open) = self.open.leading_run(at..end);
            if open {
                self.open.remove(at..stop);
                self.report(at..stop, outcome, confirms);
            }
            at = stop;
        }
        self.forget_confirmed();
    }

    fn report(
        &mut self,
        numbers: std::ops::Range<u64>,
        outcome: ConfirmOutcome,
        confirms: &mut Vec<Confirm>,
    ) {
        let from = self.sent.partition_point(|sent| sent.end() <= numbers.start);
        for sent in self.sent.range(from..).take_while(|sent| sent.first < numbers.end) {
            let record = |number: u64| (number.clamp(sent.first, sent.end()) - sent.first) as u32;
            let records = record(numbers.start)..record(numbers.end);
            if outcome == ConfirmOutcome::Rejected {
                let n_dropped = n_unconfirmed(&sent.confirms, records.clone());
                self.n_dropped += n_dropped;
                let is_dropped = |at: &u32| n_unconfirmed(&sent.confirms, *at..at + 1) > 0;
                // The block is shared, so collecting all that a trace may need costs little.
                for at in records.clone().filter(is_dropped).take(n_dropped as usize) {
                    self.refused.share(
                        DropDetail::Traced,
                        DropCause::Refused,
                        &sent.block,
                        at..at + 1,
                    );
                }
            }
            confirms.extend(confirms_for(&sent.confirms, records, outcome));
        }
    }

    /// Returns how many messages without a confirm were rejected since the last call.
    pub(super) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.n_dropped)
    }

    /// Takes the messages that [`Self::take_dropped`] counts, with their publisher.
    pub(super) fn take_refused(&mut self) -> Refused {
        (std::mem::take(&mut self.refused), self.handle.clone())
    }

    /// Returns how many unconfirmed messages have not been sent to the current leader.
    pub(super) fn n_unsent(&self) -> u64 {
        self.n_open_from(self.sent.get(self.n_sent).map_or(self.next, |sent| sent.first))
    }

    /// Returns how many unconfirmed messages no leader can have.
    pub(super) fn n_never_sent(&self) -> u64 {
        self.n_open_from(self.first_never_sent)
    }

    fn n_open_from(&self, first: u64) -> u64 {
        self.open.iter().map(|range| range.end.saturating_sub(range.start.max(first))).sum()
    }

    fn forget_confirmed(&mut self) {
        let first_open = self.open.first().map_or(self.next, |range| range.start);
        while let Some(sent) = self.sent.pop_front_if(|sent| sent.end() <= first_open) {
            self.bytes -= sent.bytes;
            self.n_sent = self.n_sent.saturating_sub(1);
        }
    }

    /// Frees its lists if all is confirmed. A connection has a producer for each queue that it has
    /// ever published to, and no budget counts an idle one.
    pub(super) fn release_if_idle(&mut self) {
        if self.sent.is_empty() {
            debug_assert!(self.open.is_empty(), "an open publish has its block");
            self.sent = VecDeque::new();
            self.open = RangeSet::new();
        }
    }

    /// Returns when the oldest unconfirmed publish was received.
    pub(super) fn oldest_unconfirmed_at(&self) -> Option<Timestamp> {
        self.sent.front().map(|sent| sent.published_at)
    }

    /// Gives up the messages with sequences, once their connection has closed. Its successor may
    /// have read the sequence by the time that they are resent, and use their ids for others.
    pub(super) fn abandon_sequenced(&mut self) {
        for sent in &self.sent {
            for at in (0..sent.block.len()).filter(|at| has_sequence(&sent.block, *at)) {
                let number = sent.first + u64::from(at);
                self.open.remove(number..number + 1);
            }
        }
        self.forget_confirmed();
    }

    /// Returns whether every publish is confirmed or nacked.
    pub(crate) fn is_done(&self) -> bool {
        self.sent.is_empty()
    }

    /// Returns whether the connection has closed and every publish is confirmed or nacked.
    pub(super) fn is_over(&self) -> bool {
        self.ended && self.is_done()
    }

    /// Nacks a client's publishes after a timeout. The node's own publishes are bounded, and keep
    /// waiting.
    pub(super) fn nack_all(&mut self, confirms: &mut Vec<Confirm>) {
        if self.handle.is_some() {
            self.answer_all(ConfirmOutcome::Rejected, confirms);
        }
    }

    /// Confirms all outstanding publishes, as the deletion of their queue does.
    // rabbitmq: publisher confirms
    pub(super) fn confirm_all(&mut self, queue: QueueId, confirms: &mut Vec<Confirm>) {
        if let Some(handle) = &self.handle {
            handle.forget_proxied(queue);
        }
        self.answer_all(ConfirmOutcome::Accepted, confirms);
    }

    fn answer_all(&mut self, outcome: ConfirmOutcome, confirms: &mut Vec<Confirm>) {
        while let Some(range) = self.open.first() {
            self.open.remove(range.clone());
            self.report(range, outcome, confirms);
        }
        self.forget_confirmed();
    }
}

pub(super) fn has_sequence(block: &Block, at: u32) -> bool {
    block.record(at).sections().get(SectionKind::SEQUENCE).is_some()
}

#[cfg(test)]
mod tests {
    use leveret_cluster::ids::Incarnation;
    use leveret_engine::{Body, ChannelKey, ConnectionId, NewRecord};

    use super::*;
    use crate::state::{producer_channel, producer_of};

    const PRODUCER: ProducerId = ProducerId { incarnation: Incarnation(3), channel: 9 };
    const CHANNEL: ChannelKey =
        ChannelKey { connection: ConnectionId(9), number: 1, incarnation: 1 };

    fn batch(n: u32, first_tag: u64) -> PublishBatch {
        let mut block = Block::new();
        for _ in 0..n {
            block.push(&NewRecord {
                address: &[0, 0],
                properties: &[0, 0],
                persistent: false,
                priority: 0,
                expires_at: None,
                body: Body::Inline(b"x"),
            });
        }
        let run = ConfirmRun { first_record: 0, n, channel: CHANNEL, first_tag };
        PublishBatch { block, confirms: SmallVec::from_iter([run]) }
    }

    fn push(publisher: &mut Producer, n: u32, first_tag: u64) {
        publisher.push(batch(n, first_tag), &Arc::default(), Timestamp(0));
    }

    fn drain_unsent(publisher: &mut Producer) -> Vec<(u64, u64, u32)> {
        let mut all = Vec::new();
        while publisher.has_more() {
            let runs = publisher.take_unsent();
            all.extend(
                runs.iter().map(|run| (run.after, run.first, run.records.end - run.records.start)),
            );
        }
        all
    }

    #[test]
    fn only_an_idle_producer_frees_its_lists_and_its_numbers_go_on() {
        let mut publisher = Producer::new(PRODUCER, None);
        push(&mut publisher, 3, 11);
        publisher.release_if_idle();
        assert_eq!(drain_unsent(&mut publisher), [(0, 1, 3)]);
        publisher.open.remove(1..4);
        publisher.forget_confirmed();
        publisher.release_if_idle();
        assert_eq!(publisher.sent.capacity(), 0);
        push(&mut publisher, 1, 14);
        assert_eq!(drain_unsent(&mut publisher), [(0, 4, 1)]);
    }

    #[test]
    fn unconfirmed_publishes_are_resent_in_order_and_confirmed_once() {
        let mut publisher = Producer::new(PRODUCER, None);
        push(&mut publisher, 3, 11);
        push(&mut publisher, 4, 14);
        assert_eq!(drain_unsent(&mut publisher), [(0, 1, 3), (3, 4, 4)]);
        assert!(!publisher.has_more());
        let mut confirms = Vec::new();
        publisher.confirm(2, 4, ConfirmOutcome::Accepted, &mut confirms);
        publisher.confirm(3, 1, ConfirmOutcome::Accepted, &mut confirms);
        let tags = |confirms: &[Confirm]| {
            confirms.iter().map(|it| (it.first_tag, it.n)).collect::<Vec<_>>()
        };
        assert_eq!(tags(&confirms), [(12, 2), (14, 2)]);
        publisher.rewind();
        assert_eq!(drain_unsent(&mut publisher), [(0, 1, 1), (1, 6, 2)]);
        confirms.clear();
        publisher.confirm(1, 7, ConfirmOutcome::Accepted, &mut confirms);
        assert_eq!(tags(&confirms), [(11, 1), (16, 2)]);
        assert!(publisher.is_done() && publisher.bytes == 0);
    }

    #[test]
    fn resend_skips_confirmed_prefix() {
        let mut publisher = Producer::new(PRODUCER, None);
        push(&mut publisher, 2, 1);
        assert_eq!(drain_unsent(&mut publisher).len(), 1);
        publisher.confirm(1, 2, ConfirmOutcome::Rejected, &mut Vec::new());
        push(&mut publisher, 1, 3);
        publisher.rewind();
        assert_eq!(drain_unsent(&mut publisher), [(0, 3, 1)]);
    }

    #[test]
    fn purge_takes_only_the_unsent_publishes_before_it() {
        let mut publisher = Producer::new(PRODUCER, None);
        push(&mut publisher, 2, 1);
        drain_unsent(&mut publisher);
        push(&mut publisher, 3, 3);
        push(&mut publisher, 1, 6);
        let mut confirms = Vec::new();
        assert_eq!(publisher.purge_unsent_before(6, &mut confirms), 3);
        assert_eq!(Vec::from_iter(confirms.iter().map(|it| (it.first_tag, it.n))), [(3, 3)]);
        assert_eq!(drain_unsent(&mut publisher), [(2, 6, 1)]);
        publisher.rewind();
        assert_eq!(drain_unsent(&mut publisher), [(0, 1, 2), (2, 6, 1)]);
    }

    #[test]
    fn producer_id_round_trips_through_channel_key() {
        assert_eq!(producer_of(producer_channel(PRODUCER)), Some(PRODUCER));
        assert_eq!(producer_of(CHANNEL), None);
    }
}
