//! Changes the state of messages, and notifies the parts that follow it. Hot path: the cost is per
//! range.
//!
//! ```text
//!  append ─▶ ready ◀──────▶ outstanding
//!              │ ▲              │
//!              ▼ │ due          │
//!             parked ◀──────────┤
//!              ▼                │
//!             gone ◀────────────┘   (ready messages can go too)
//! ```
//!
//! A part that must know of such changes is a field of [`Observers`].

use super::Messages;
use crate::ids::SeqRange;
use crate::queue::delivery::work::groups::Groups;
use crate::queue::delivery::work::requeued::RequeueOrder;
use crate::queue::features::deduplication::DeduplicationWindow;
use crate::queue::features::parked::Parked;
use crate::queue::latency::LatencySampler;
use crate::queue::ranges::{positions, seq_range};
use crate::queue::stats::Amount;
use crate::queue::storage::level::{Finished, Level};
use crate::queue::storage::marks::Parking;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::DiskFootprint;
use crate::settings::QueueSettings;
use std::ops::Range;

/// A change of state, named by its result.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Transition {
    /// Ready messages become outstanding.
    Outstanding(Taker),
    /// A no-ack consumer takes this amount of its assigned messages. They count as unacknowledged
    /// until the op that removes them, which follows at once.
    Sent(Amount),
    /// Outstanding or delayed messages return to their positions.
    Ready(Return),
    /// The live messages of a range are parked.
    Parked(Parking),
    /// The live messages of a range leave the queue, whatever their state.
    Gone,
}

/// The party for which messages become outstanding.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Taker {
    /// Consumers or `basic.get`, which take the next messages in delivery order. The amounts are
    /// those with and without acknowledgement.
    Consumers { unacked: Amount, in_flight: Amount },
    /// A client that holds the messages from before a leader change or an outage.
    Claim,
    /// A job that copies the messages to another queue.
    Hold,
}

/// The reason for which messages become ready again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Return {
    /// They were assigned, and never reached the client.
    Unassigned { no_ack: bool },
    /// They were delivered, and are requeued.
    Requeued,
    /// The claim on them has ended.
    Unclaimed,
    /// Their hold has ended.
    Released,
    /// The delay of a single message has ended.
    Due,
    /// Like `Due`, for a scheduled message, which has not been delivered before.
    Scheduled,
}

/// The parts that follow the state of messages.
pub(in crate::queue) struct Observers<'a> {
    pub(in crate::queue) groups: &'a mut Groups,
    pub(in crate::queue) parked: &'a mut Parked,
    pub(in crate::queue) dedup: Option<&'a mut DeduplicationWindow>,
    pub(in crate::queue) requeue_order: &'a mut RequeueOrder,
    /// Whether a requeued message returns to its position in every kind of queue.
    pub(in crate::queue) keeps_order: bool,
    pub(in crate::queue) latency: &'a mut LatencySampler,
    pub(in crate::queue) log: &'a OpLog,
    pub(in crate::queue) settings: &'a QueueSettings,
}

/// The result of a transition that an op makes. The others return the default.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Moved {
    /// The number of messages that are gone.
    pub(in crate::queue) n_gone: u64,
    pub(in crate::queue) footprint: DiskFootprint,
}

impl Messages {
    /// Changes the state of a range. Builds with debug assertions check that the change is legal.
    // Callers name the transition, so inlining leaves only its branch.
    #[inline(always)]
    pub(in crate::queue) fn transition(
        &mut self,
        range: SeqRange,
        to: Transition,
        parts: Observers<'_>,
    ) -> Moved {
        let at = self.index_of(range.first.level());
        debug_assert!(
            to.is_legal(at.map(|at| &self.levels[at]), positions(range)),
            "illegal transition of {range:?} to {to:?}"
        );
        // A follower with manual sync lacks the older messages.
        let Some(at) = at else { return Moved::default() };
        match to {
            Transition::Outstanding(taker) => self.make_outstanding(at, range, taker, parts),
            Transition::Sent(amount) => {
                self.in_flight -= amount;
                self.unacked += amount;
            }
            Transition::Ready(cause) => self.make_ready(at, range, cause, parts),
            Transition::Parked(parking) => return self.park(at, range, parking, parts),
            Transition::Gone => return self.finish(at, range, parts),
        }
        Moved::default()
    }

    /// Makes all outstanding messages ready at the end of a leader's term. The parts then rebuild
    /// their state instead of following each range.
    pub(in crate::queue) fn requeue_all(&mut self, parts: Observers<'_>) {
        let redelivered = parts.settings.stream.is_none();
        let ready = self.levels.iter_mut().map(|level| level.requeue_all(redelivered));
        self.ready = ready.fold(Amount::default(), |sum, part| sum + part);
        (self.unacked, self.in_flight) = (Amount::default(), Amount::default());
        parts.requeue_order.clear();
        parts.groups.forget_look_ahead();
        parts.parked.rebuild(&self.levels);
    }

    #[inline]
    fn make_outstanding(&mut self, at: usize, range: SeqRange, taker: Taker, parts: Observers<'_>) {
        let level = &mut self.levels[at];
        let (unacked, in_flight) = match taker {
            Taker::Consumers { unacked, in_flight } => (unacked, in_flight),
            Taker::Claim | Taker::Hold => (level.amount(positions(range)), Amount::default()),
        };
        level.assign(positions(range));
        match taker {
            Taker::Consumers { .. } => parts.requeue_order.note_assigned(range),
            Taker::Hold => level.marks.get_or_insert_default().held.insert(positions(range)),
            Taker::Claim => {}
        }
        self.ready -= unacked + in_flight;
        self.unacked += unacked;
        self.in_flight += in_flight;
        parts.groups.withhold(range);
    }

    fn make_ready(&mut self, at: usize, range: SeqRange, cause: Return, parts: Observers<'_>) {
        let amount = self.levels[at].amount(positions(range));
        if matches!(cause, Return::Due | Return::Scheduled) {
            parts.parked.cancel_timers(&self.levels[at], &positions(range));
        }
        cause.give_back(&mut self.levels[at], positions(range));
        self.ready += amount;
        match cause {
            Return::Unassigned { no_ack: true } => self.in_flight -= amount,
            Return::Due | Return::Scheduled => parts.parked.note_released(amount),
            _ => self.unacked -= amount,
        }
        if parts.groups.is_enabled() {
            parts.groups.release(range);
        } else if parts.settings.quorum_consumers
            && !parts.keeps_order
            && matches!(cause, Return::Requeued | Return::Due)
        {
            parts.requeue_order.push(range);
        }
    }

    /// The messages may be delayed already: a retry can be shortened, and a follower sees no end of
    /// a delay, because no op records it.
    fn park(
        &mut self,
        at: usize,
        range: SeqRange,
        parking: Parking,
        parts: Observers<'_>,
    ) -> Moved {
        let (level, mut live) = (&mut self.levels[at], Vec::new());
        let footprint = level.footprint(positions(range));
        parts.parked.cancel_timers(level, &positions(range));
        level.live_parts(positions(range), &mut live);
        for part in live {
            let (amount, (_, delayed)) = (level.amount(part.clone()), level.parked_amounts(&part));
            let ready = level.remove_ready(&part);
            self.ready -= ready;
            self.unacked -= amount - ready - delayed;
            let parked = seq_range(level.priority, &part);
            parts.parked.note_parked(parked, parking, amount, delayed);
            let marks = level.marks.get_or_insert_default();
            match parking {
                Parking::Dead(reason) => marks.park_dead(part, reason),
                Parking::Until(until) => {
                    marks.park_until(part, until);
                    parts.groups.delay(parked);
                }
            }
        }
        if let Parking::Dead(_) = parking {
            parts.groups.remove(range, footprint, parts.log);
        }
        Moved { n_gone: 0, footprint }
    }

    #[inline]
    fn finish(&mut self, at: usize, range: SeqRange, parts: Observers<'_>) -> Moved {
        let level = &mut self.levels[at];
        parts.parked.cancel_timers(level, &positions(range));
        let Finished { ready, outstanding, dead, delayed, footprint } =
            level.finish(positions(range));
        self.ready -= ready;
        self.unacked -= outstanding;
        parts.latency.on_left(range);
        parts.parked.note_finished(range, dead, delayed);
        parts.groups.remove(range, footprint, parts.log);
        if let Some(seen) = parts.dedup {
            seen.finished(range);
        }
        Moved { n_gone: ready.n + outstanding.n + dead.n + delayed.n, footprint }
    }
}

impl Transition {
    /// Whether all of `range` is in a state from which this transition leads.
    fn is_legal(self, level: Option<&Level>, range: Range<u64>) -> bool {
        let marks = level.and_then(|level| level.marks.as_deref());
        match self {
            // Ops make these two. A replica executes any op of its log, although it may lack the
            // messages and does not see their deliveries.
            Self::Parked(_) | Self::Gone => true,
            _ if range.is_empty() => true,
            Self::Outstanding(_) => {
                level.and_then(|it| it.first_ready(range.clone())) == Some(range)
            }
            Self::Ready(Return::Released) => {
                marks.is_some_and(|it| it.held.leading_run(range.clone()) == (range.end, true))
            }
            Self::Ready(Return::Due | Return::Scheduled) => {
                range.end == range.start + 1
                    && marks.is_some_and(|it| it.due(range.start).is_some())
            }
            Self::Sent(_) | Self::Ready(_) => {
                level.is_some_and(|it| it.unacked_parts(range.clone()) == [range])
            }
        }
    }
}

impl Return {
    /// Returns positions to their level, with the marks that this cause leaves.
    fn give_back(self, level: &mut Level, range: Range<u64>) {
        match self {
            Self::Unassigned { .. } => return level.unassign(range),
            Self::Requeued | Self::Unclaimed => level.mark_redelivered(range.clone()),
            Self::Released => _ = level.marks.get_or_insert_default().held.remove(range.clone()),
            Self::Scheduled => level.marks.get_or_insert_default().release(range.start),
            Self::Due => {
                level.marks.get_or_insert_default().release(range.start);
                level.mark_redelivered(range.clone());
            }
        }
        level.give_back(range);
    }
}
