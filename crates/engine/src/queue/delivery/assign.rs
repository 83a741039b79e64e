//! Assigns ready messages to consumers. Hot path.
//!
//! A sole consumer gets whole runs of a block. Several consumers of equal priority get one message
//! each, round-robin.

use super::consumers::Consumers;
use super::failover::ConsumerWait;
use crate::ids::{Seq, SeqRange};
use crate::queue::features::expiry;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::{DropReason, Effects, Queue, positions};
use crate::time::Timestamp;
use std::ops::Range;

/// The number of messages checked for expiry before each round-robin pass.
const SCAN: u32 = 256;

impl Queue {
    /// Assigns ready messages to eligible consumers. A message that has expired by `expired_by` is
    /// never assigned; it is discarded when it reaches the head.
    pub(in crate::queue) fn assign(&mut self, expired_by: Timestamp, fx: &mut Effects) {
        self.reserve_claimed();
        if self.ready.n == 0 || !self.replica.delivery_enabled || self.waits_for_hidden() {
            return;
        }
        if self.is_stream() {
            return self.wake_readers(fx);
        }
        if self.consumer_wait == ConsumerWait::HoldDeliveries {
            return;
        }
        let Some(mut consumers) = self.consumers.take() else { return };
        while consumers.any_in_turn() {
            let alone = consumers.sole_in_turn().map(|consumer| consumer.room().max(1));
            let Some((level, range)) = self.head(alone.unwrap_or(SCAN), expired_by, fx) else {
                break;
            };
            if alone.is_some() {
                self.assign_run(&mut consumers, level, range, fx);
            } else {
                self.assign_in_turn(&mut consumers, level, range, fx);
            }
        }
        self.consumers = Some(consumers);
        if self.disk.is_some() {
            self.read_ahead(fx);
        }
    }

    /// Returns the level index and positions of up to `want` deliverable messages at the head, all
    /// in one block. Discards expired messages on the way. Returns `None` while the head is being
    /// loaded from disk or dead-lettered. With message groups, the head is the first message whose
    /// group is free.
    pub(in crate::queue) fn head(
        &mut self,
        want: u32,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> Option<(usize, Range<u64>)> {
        // Only consumers can free the space of messages that cannot be dead-lettered.
        let is_denied = self.is_denied_letters() && self.settings.dead_letter.is_some();
        let expired_by = if is_denied { Timestamp(0) } else { expired_by };
        loop {
            let (at, head) = if self.has_groups() {
                self.next_in_groups(expired_by, fx)?
            } else {
                self.next_to_deliver(Level::visible_head)?
            };
            let Some(piece) = self.levels[at].piece(head.clone()) else {
                self.load_from(at, head.start, fx);
                return None;
            };
            let n = piece.n.min(want);
            let range = piece.start..piece.start + u64::from(n);
            if !piece.block.any_expires() {
                return Some((at, range));
            }
            let alive = expiry::count_leading(&piece, n, |expires| expires > expired_by);
            if alive > 0 {
                return Some((at, piece.start..piece.start + u64::from(alive)));
            }
            let dead = expiry::count_leading(&piece, piece.n, |expires| expires <= expired_by);
            if dead == 0 {
                return None;
            }
            let range = piece.start..piece.start + u64::from(dead);
            let Some(range) = self.granted_part(at, range).filter(|_| !self.is_step_full(fx))
            else {
                self.replica.head_waits = true;
                return None;
            };
            self.discard(at, range, DropReason::Expired, fx);
        }
    }

    /// Assigns as much of a run as fits to the only consumer in turn.
    fn assign_run(
        &mut self,
        consumers: &mut Consumers,
        at: usize,
        range: Range<u64>,
        fx: &mut Effects,
    ) {
        let level = &self.levels[at];
        let Some(piece) = level.piece(range) else { return };
        let (mut amount, mut no_ack) = (Amount::default(), false);
        consumers.serve_next(|consumer| {
            let fits = piece.block.fill(piece.records(), consumer.byte_room());
            let n = consumer.take_credit(fits);
            if n > 0 {
                let bytes = piece.block.body_bytes(piece.first..piece.first + n);
                consumer.assign(Seq::new(level.priority, piece.start), n, bytes, fx);
                (amount, no_ack) = (Amount { n: u64::from(n), bytes }, consumer.spec.no_ack);
            }
            n < fits
        });
        let first = Seq::new(level.priority, piece.start);
        self.leave_ready(at, first, amount.n as u32);
        self.count_assigned(amount, no_ack);
    }

    /// Assigns a run round-robin, until it is used up or only one consumer remains in turn.
    fn assign_in_turn(
        &mut self,
        consumers: &mut Consumers,
        at: usize,
        range: Range<u64>,
        fx: &mut Effects,
    ) {
        let level = &self.levels[at];
        let Some(piece) = level.piece(range) else { return };
        let (mut with_ack, mut without) = (Amount::default(), Amount::default());
        let mut n = 0;
        while n < piece.n && consumers.several_in_turn() {
            let bytes = piece.block.body_bytes(piece.first + n..piece.first + n + 1);
            let seq = Seq::new(level.priority, piece.start + u64::from(n));
            consumers.serve_next(|consumer| {
                if consumer.take_credit(1) == 0 {
                    return true;
                }
                consumer.assign(seq, 1, bytes, fx);
                let sum = if consumer.spec.no_ack { &mut without } else { &mut with_ack };
                *sum += Amount { n: 1, bytes };
                n += 1;
                false
            });
        }
        let first = Seq::new(level.priority, piece.start);
        self.leave_ready(at, first, n);
        self.count_assigned(with_ack, false);
        self.count_assigned(without, true);
    }

    /// Removes `n` messages starting at `first` from the ready set.
    pub(super) fn leave_ready(&mut self, at: usize, first: Seq, n: u32) {
        if n > 0 {
            self.levels[at].assign(positions(SeqRange { first, n }));
            self.note_reassigned(first, n);
            self.withhold_in_groups(SeqRange { first, n });
        }
    }

    pub(super) fn count_assigned(&mut self, amount: Amount, no_ack: bool) {
        self.ready -= amount;
        if no_ack {
            self.in_flight += amount;
        } else {
            self.unacked += amount;
        }
    }
}
