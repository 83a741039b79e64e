//! Changes the state of messages, and the totals of each state. Hot path: the cost is per range.
//!
//! ```text
//!  append ─▶ ready ◀──────▶ outstanding
//!              │ ▲              │
//!              ▼ │ due          │
//!             parked ◀──────────┤
//!              ▼                │
//!             gone ◀────────────┘   (ready messages can go too)
//! ```

use super::Messages;
use crate::ids::SeqRange;
use crate::queue::features::parked::Parked;
use crate::queue::ranges::{positions, seq_range};
use crate::queue::stats::Amount;
use crate::queue::storage::level::{Finished, Level};
use crate::queue::storage::marks::Parking;
use crate::queue::storage::ops::DiskFootprint;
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

/// The result of a transition that an op makes. The others return the default.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::queue) struct Moved {
    /// The number of messages that are gone.
    pub(in crate::queue) n_gone: u64,
    pub(in crate::queue) footprint: DiskFootprint,
}

impl Messages {
    /// Changes the state of a range. Builds with debug assertions check that the change is legal.
    /// Returns `None` if the queue has never had its priority.
    // Callers name the transition, so inlining leaves only its branch.
    #[inline(always)]
    pub(in crate::queue) fn transition(
        &mut self,
        range: SeqRange,
        to: Transition,
        parked: &mut Parked,
    ) -> Option<Moved> {
        let at = self.index_of(range.first.level());
        debug_assert!(
            to.is_legal(at.map(|at| &self.levels[at]), positions(range)),
            "illegal transition of {range:?} to {to:?}"
        );
        let at = at?;
        match to {
            Transition::Outstanding(taker) => self.make_outstanding(at, range, taker),
            Transition::Sent(amount) => {
                self.in_flight -= amount;
                self.unacked += amount;
            }
            Transition::Ready(cause) => self.make_ready(at, range, cause, parked),
            Transition::Parked(parking) => return Some(self.park(at, range, parking, parked)),
            Transition::Gone => return Some(self.finish(at, range, parked)),
        }
        Some(Moved::default())
    }

    /// Makes all outstanding messages ready, and marks them as `redelivered` or not.
    pub(in crate::queue) fn requeue_all(&mut self, redelivered: bool) {
        let ready = self.levels.iter_mut().map(|level| level.requeue_all(redelivered));
        self.ready = ready.fold(Amount::default(), |sum, part| sum + part);
        (self.unacked, self.in_flight) = (Amount::default(), Amount::default());
    }

    #[inline]
    fn make_outstanding(&mut self, at: usize, range: SeqRange, taker: Taker) {
        let level = &mut self.levels[at];
        let (unacked, in_flight) = match taker {
            Taker::Consumers { unacked, in_flight } => (unacked, in_flight),
            Taker::Claim | Taker::Hold => (level.amount(positions(range)), Amount::default()),
        };
        level.assign(positions(range));
        if let Taker::Hold = taker {
            level.marks.get_or_insert_default().held.insert(positions(range));
        }
        self.ready -= unacked + in_flight;
        self.unacked += unacked;
        self.in_flight += in_flight;
    }

    fn make_ready(&mut self, at: usize, range: SeqRange, cause: Return, parked: &mut Parked) {
        let amount = self.levels[at].amount(positions(range));
        if matches!(cause, Return::Due | Return::Scheduled) {
            parked.cancel_timers(&self.levels[at], &positions(range));
        }
        cause.give_back(&mut self.levels[at], positions(range));
        self.ready += amount;
        match cause {
            Return::Unassigned { no_ack: true } => self.in_flight -= amount,
            Return::Due | Return::Scheduled => parked.note_released(amount),
            _ => self.unacked -= amount,
        }
    }

    /// The messages may be delayed already: a retry can be shortened, and a follower sees no end of
    /// a delay, because no op records it.
    fn park(&mut self, at: usize, range: SeqRange, parking: Parking, parked: &mut Parked) -> Moved {
        let level = &mut self.levels[at];
        let mut live = Vec::new();
        let footprint = level.footprint(positions(range));
        parked.cancel_timers(level, &positions(range));
        level.live_parts(positions(range), &mut live);
        for part in live {
            let amount = level.amount(part.clone());
            let (_, delayed) = level.parked_amounts(&part);
            let ready = level.remove_ready(&part);
            self.ready -= ready;
            self.unacked -= amount - ready - delayed;
            parked.note_parked(seq_range(level.priority, &part), parking, amount, delayed);
            let marks = level.marks.get_or_insert_default();
            match parking {
                Parking::Dead(reason) => marks.park_dead(part, reason),
                Parking::Until(until) => marks.park_until(part, until),
            }
        }
        Moved { n_gone: 0, footprint }
    }

    #[inline]
    fn finish(&mut self, at: usize, range: SeqRange, parked: &mut Parked) -> Moved {
        let level = &mut self.levels[at];
        parked.cancel_timers(level, &positions(range));
        let Finished { ready, outstanding, dead, delayed, footprint } =
            level.finish(positions(range));
        self.ready -= ready;
        self.unacked -= outstanding;
        parked.note_finished(range, dead, delayed);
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
