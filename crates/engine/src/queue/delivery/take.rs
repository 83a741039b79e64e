//! Delivers messages: a connection takes its consumer's assigned messages, and `basic.get` takes
//! one. Hot path: a sole consumer costs constant work per block.

use super::consumers::{Consumer, Consumers};
use super::failover::ConsumerWait;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::effects::{Budget, Delivery};
use crate::queue::storage::level::{Level, Piece};
use crate::queue::storage::ops::{AckRanges, ReturnCounts};
use crate::queue::{Effects, Queue, QueueOp, positions, seq_range};
use crate::time::Timestamp;
use std::ops::Range;

impl Queue {
    /// Takes a consumer's assigned messages within the budget, including those assigned during the
    /// call. Returns `true` if more remain, in which case the caller must call again.
    pub fn take(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        if self.is_stream() {
            return self.read(consumer, budget, out, fx);
        }
        let Some(consumers) = &self.consumers else { return false };
        let Some(key) = consumers.key(consumer) else { return false };
        let mut left = budget;
        if let Some(burst) = consumers.get(key).and_then(Consumer::burst) {
            left.records = left.records.min(burst);
        }
        loop {
            let Some(mut consumers) = self.consumers.take() else { return false };
            self.take_assigned(&mut consumers, key, &mut left, now, out, fx);
            consumers.set_awake(key, true);
            // Taking messages has freed room in the consumer's window.
            consumers.add_to_ring(key);
            self.consumers = Some(consumers);
            self.assign(now, fx);
            let Some(consumers) = &mut self.consumers else { return false };
            let more = consumers.get(key).is_some_and(|consumer| consumer.has_assigned());
            if !more || left.is_spent() {
                consumers.set_awake(key, more);
                return more;
            }
        }
    }

    fn take_assigned(
        &mut self,
        consumers: &mut Consumers,
        key: u32,
        left: &mut Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        let Some(consumer) = consumers.get_mut(key) else { return };
        let no_ack = consumer.spec.no_ack;
        let mut done = AckRanges::new();
        while !left.is_spent() {
            let Some(next) = consumer.assigned.front() else { break };
            let Some(at) = self.level_index(next.first.level()) else { break };
            let level = &self.levels[at];
            let Some(piece) = level.piece(positions(*next)) else { break };
            let (piece, before) = clip_piece(level, piece, left);
            let amount = piece.amount();
            out.push(delivery(level, &piece, consumer.spec.id, before));
            let range = seq_range(level.priority, &piece.positions());
            consumer.note_taken(range.n, amount.bytes);
            left.spend(range.n, amount.bytes);
            self.count_delivery(amount.n, no_ack, before.redelivered);
            self.latency.on_taken(range, self.stats.n_delivered(), now, fx);
            if no_ack {
                self.in_flight -= amount;
                self.unacked += amount;
                done.push(range);
            }
        }
        // No-ack deliveries are done immediately.
        if !done.is_empty() {
            self.emit(QueueOp::Ack(done), fx);
        }
    }

    fn count_delivery(&mut self, n: u64, no_ack: bool, redelivered: bool) {
        let delivered =
            if no_ack { &mut self.stats.delivered_no_ack } else { &mut self.stats.delivered };
        *delivered += n;
        if redelivered {
            self.stats.redelivered += n;
        }
    }

    /// Fetches the next message for `basic.get`, bypassing consumers, and returns it with the
    /// number of ready messages left. The message must be settled later. The call counts as use for
    /// `x-expires`.
    ///
    /// `None` means that the queue is empty, unless [`Self::should_retry_get`] is true.
    // rabbitmq: basic.get
    pub fn get(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(now, fx)?;
        self.stats.got += 1;
        self.sample_get_latency(&delivery, now, fx);
        self.unsettled_gets += u32::from(self.settings.quorum_consumers);
        Some((delivery, self.ready.n))
    }

    /// Like [`Self::get`], but acknowledges the message at once.
    pub fn get_no_ack(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(now, fx)?;
        self.stats.got_no_ack += 1;
        self.sample_get_latency(&delivery, now, fx);
        let range = SeqRange { first: delivery.first_seq, n: 1 };
        self.emit(QueueOp::Ack(AckRanges::from([range])), fx);
        Some((delivery, self.ready.n))
    }

    fn sample_get_latency(&mut self, delivery: &Delivery, now: Timestamp, fx: &mut Effects) {
        let range = SeqRange { first: delivery.first_seq, n: 1 };
        self.latency.on_taken(range, self.stats.n_delivered(), now, fx);
    }

    /// Whether a `basic.get` that found nothing should be retried, because the next message is
    /// being loaded or is behind expired ones, or delivery is disabled or held.
    #[must_use]
    pub fn should_retry_get(&self) -> bool {
        self.is_loading() || self.replica.head_waits || !self.serves_gets()
    }

    fn serves_gets(&self) -> bool {
        self.replica.delivery_enabled && self.consumer_wait != ConsumerWait::HoldDeliveries
    }

    fn fetch(&mut self, now: Timestamp, fx: &mut Effects) -> Option<Delivery> {
        self.last_used = now;
        let head = if self.serves_gets() { self.head(1, now, fx) } else { None };
        let delivery = head.and_then(|(at, range)| self.fetch_at(at, range));
        // The new head may have expired, and must not count among the remaining messages.
        self.expire(now, fx);
        match &delivery {
            Some(delivery) => self.stats.redelivered += u64::from(delivery.redelivered),
            None => {
                self.stats.got_empty += u64::from(!self.is_loading() && !self.replica.head_waits)
            }
        }
        delivery
    }

    fn fetch_at(&mut self, at: usize, range: Range<u64>) -> Option<Delivery> {
        let level = &self.levels[at];
        let one = Budget { records: 1, bytes: u32::MAX };
        let (piece, before) = clip_piece(level, level.piece(range)?, &one);
        let amount = piece.amount();
        let delivery = delivery(level, &piece, ConsumerId::GET, before);
        self.leave_ready(at, delivery.first_seq, delivery.n);
        self.count_assigned(amount, false);
        Some(delivery)
    }
}

/// The delivery history shared by all messages of a piece.
#[derive(Clone, Copy, Default)]
pub(in crate::queue) struct DeliveryHistory {
    redelivered: bool,
    returns: ReturnCounts,
}

/// Shortens a piece to fit the budget and to have a uniform delivery history.
pub(in crate::queue) fn clip_piece<'a>(
    level: &Level,
    mut piece: Piece<'a>,
    budget: &Budget,
) -> (Piece<'a>, DeliveryHistory) {
    piece.n = piece.n.min(budget.records);
    piece.n = piece.block.fill(piece.records(), u64::from(budget.bytes));
    let Some(marks) = &level.marks else { return (piece, DeliveryHistory::default()) };
    let (end, redelivered) = marks.redelivered(piece.positions());
    let (end, returns) = marks.equal_returns(piece.start..end);
    piece.n = (end - piece.start) as u32;
    (piece, DeliveryHistory { redelivered, returns })
}

pub(in crate::queue) fn delivery(
    level: &Level,
    piece: &Piece<'_>,
    consumer: ConsumerId,
    before: DeliveryHistory,
) -> Delivery {
    Delivery {
        consumer,
        block: piece.block.clone(),
        first: piece.first,
        n: piece.n,
        first_seq: Seq::new(level.priority, piece.start),
        redelivered: before.redelivered,
        returns: before.returns,
        from_stream: false,
    }
}
