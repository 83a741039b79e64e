//! Assigns ready messages to consumers. Hot path.
//!
//! A sole consumer gets whole runs of a block. Several consumers of equal priority get one message
//! each, round-robin, or longer runs while the node cannot keep a record per message.

use crate::ids::{Seq, SeqRange};
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::ranges::positions;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::messages::transition::Taker;
use crate::queue::storage::take;
use std::cmp::Reverse;
use std::ops::Range;

/// The number of messages checked for expiry before each round-robin pass.
pub(in crate::queue) const SCAN: u32 = 256;

/// The divisor of the average consumer's unacknowledged messages that gives the length of such a
/// run. It is the same for all, so that a consumer which hoards messages gets no more than others.
const RUN_SHARE: u64 = 16;

/// The leading messages of a run that consumers have accepted. They are still ready.
pub(in crate::queue) struct Assignment {
    pub(in crate::queue) range: SeqRange,
    pub(in crate::queue) taker: Taker,
}

impl Assignment {
    /// Returns `None` if no message was assigned.
    fn new(first: Seq, unacked: Amount, in_flight: Amount) -> Option<Self> {
        let range = SeqRange { first, n: (unacked.n + in_flight.n) as u32 };
        (range.n > 0).then_some(Self { range, taker: Taker::Consumers { unacked, in_flight } })
    }
}

/// Assigns as much of a run as fits to the only consumer in turn.
#[inline]
pub(in crate::queue) fn to_sole(
    consumers: &mut Consumers,
    level: &Level,
    range: Range<u64>,
    fx: &mut Effects,
) -> Option<Assignment> {
    let piece = level.piece(range)?;
    let first = Seq::new(level.priority, piece.start);
    let mut with_ack = Amount::default();
    let mut without = Amount::default();
    consumers.serve_next(|consumer| {
        let fits = piece.block.fill(piece.records(), consumer.byte_room());
        let n = consumer.take_credit(fits);
        if n > 0 {
            let bytes = piece.block.body_bytes(piece.first..piece.first + n);
            consumer.assign(first, n, bytes, fx);
            let sum = if consumer.spec.no_ack { &mut without } else { &mut with_ack };
            *sum = Amount { n: u64::from(n), bytes };
        }
        n < fits
    });
    Assignment::new(first, with_ack, without)
}

/// Assigns as much of a run as fits to the owner of its session.
pub(in crate::queue) fn to_one(
    consumer: &mut Consumer,
    level: &Level,
    range: Range<u64>,
    fx: &mut Effects,
) -> Option<Assignment> {
    let piece = level.piece(range)?;
    let first = Seq::new(level.priority, piece.start);
    let n = consumer.take_credit(piece.block.fill(piece.records(), consumer.byte_room()));
    let bytes = piece.block.body_bytes(piece.first..piece.first + n);
    if n > 0 {
        consumer.assign(first, n, bytes, fx);
    }
    let taken = Amount { n: u64::from(n), bytes };
    let none = Amount::default();
    let (unacked, in_flight) = if consumer.spec.no_ack { (none, taken) } else { (taken, none) };
    Assignment::new(first, unacked, in_flight)
}

/// Returns the most messages of one turn, in a queue with `n_unacked` messages.
#[inline]
pub(in crate::queue) fn turn_length(consumers: &Consumers, n_unacked: u64) -> u32 {
    if !consumers.assigns_in_runs {
        return 1;
    }
    (n_unacked / u64::from(consumers.len().max(1)) / RUN_SHARE).clamp(1, SCAN.into()) as u32
}

/// Assigns a run round-robin, until it is used up or only one consumer remains in turn.
#[inline]
pub(in crate::queue) fn in_turn(
    consumers: &mut Consumers,
    level: &Level,
    range: Range<u64>,
    turn_length: u32,
    fx: &mut Effects,
) -> Option<Assignment> {
    let piece = level.piece(range)?;
    let mut with_ack = Amount::default();
    let mut without = Amount::default();
    let mut n = 0;
    while n < piece.n && consumers.several_in_turn() {
        let first = piece.first + n;
        let seq = Seq::new(level.priority, piece.start + u64::from(n));
        consumers.serve_next(|consumer| {
            let mut wanted = 1;
            if turn_length > 1 {
                let most = turn_length.min(piece.n - n).min(consumer.room());
                wanted = piece.block.fill(first..first + most, consumer.byte_room());
            }
            let taken = consumer.take_credit(wanted);
            if taken == 0 {
                return true;
            }
            let bytes = piece.block.body_bytes(first..first + taken);
            consumer.assign(seq, taken, bytes, fx);
            let sum = if consumer.spec.no_ack { &mut without } else { &mut with_ack };
            *sum += Amount { n: taken.into(), bytes };
            n += taken;
            taken < wanted
        });
    }
    Assignment::new(Seq::new(level.priority, piece.start), with_ack, without)
}

/// Takes back the messages assigned to these consumers, each range with whether it needed no ack.
/// The last range comes first, so that none counts as overtaken by a later one.
pub(in crate::queue) fn withdraw(consumers: &mut Consumers, keys: &[u32]) -> Vec<(SeqRange, bool)> {
    let mut all: Vec<(SeqRange, bool)> = Vec::new();
    for key in keys {
        let Some(consumer) = consumers.get_mut(*key) else { continue };
        let no_ack = consumer.spec.no_ack;
        all.extend(consumer.drain_assigned().into_iter().map(|assigned| (assigned.into(), no_ack)));
    }
    all.sort_unstable_by_key(|(range, _)| Reverse(range.first));
    all
}

/// Takes the next run of a consumer's assigned messages out of the budget, and returns it with its
/// amount. `counts` is whether the queue counts deliveries; otherwise only a consumer in credit
/// mode sees return counts.
#[inline]
pub(in crate::queue) fn next_assigned(
    consumer: &mut Consumer,
    messages: &Messages,
    counts: bool,
    left: &mut Budget,
) -> Option<(Delivery, Amount)> {
    if left.is_spent() {
        return None;
    }
    let next = consumer.assigned.front()?;
    let level = messages.level(next.first.level())?;
    let piece = level.piece(positions(*next))?;
    let counts = || counts || consumer.grant().is_some();
    let (delivery, amount) = take::leading(level, piece, left, consumer.spec.id, counts);
    consumer.note_taken(delivery.n, amount.bytes);
    left.spend(delivery.n, amount.bytes);
    Some((delivery, amount))
}
