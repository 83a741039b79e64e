//! Keeps messages for the clients that hold them from an earlier leader, or from before their node
//! was unreachable.
//!
//! Such a client has a *claim* on the message until it settles it. A claimed message that is or
//! becomes ready is *reserved*: it counts as unacknowledged, so no limit removes it and nobody else
//! gets it. A node therefore never has two deliveries of one message, and a position names the
//! delivery that it settles.

use std::collections::BTreeMap;
use std::ops::Range;

use super::settle::Settle;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::{Effects, Queue, positions, push_seq_ranges, seq_range};
use crate::seq::RangeSet;
use crate::time::Timestamp;

/// The owner of a claim.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The client's node.
    pub node: u64,
    /// The running consumer; `None` stands for all other deliveries to that node.
    pub consumer: Option<ConsumerId>,
}

/// The claims on a queue's messages. All sets hold whole [`Seq`] values.
#[derive(Debug, Default)]
pub(in crate::queue) struct Claims {
    by_holder: BTreeMap<Holder, RangeSet>,
    reserved: RangeSet,
}

impl Claims {
    /// Forgets the reservations, because every outstanding message has become ready.
    pub(in crate::queue) fn forget_reserved(&mut self) {
        self.reserved = RangeSet::new();
    }

    /// Returns the position after the last claimed one.
    fn end(&self) -> u64 {
        self.by_holder.values().filter_map(RangeSet::last).map(|last| last.end).max().unwrap_or(0)
    }
}

impl Queue {
    /// Replaces a holder's claim with the messages in `held`.
    #[doc(hidden)]
    pub fn claim(&mut self, holder: Holder, held: &[SeqRange], now: Timestamp, fx: &mut Effects) {
        if self.is_stream() || held.is_empty() && self.claims.is_none() {
            return;
        }
        let mut claimed = RangeSet::new();
        held.iter().for_each(|range| claimed.insert(row(*range)));
        self.claims.get_or_insert_default().by_holder.insert(holder, claimed);
        let consumers = self.consumers.as_deref();
        if consumers.is_some_and(|all| held.iter().any(|range| all.is_assigned_any(*range))) {
            self.unassign_all();
        }
        for range in held {
            if let Some(at) = self.level_index(range.first.level())
                && self.replica.is_leader
            {
                self.unpark_held(at, *range);
            }
        }
        self.review_claims(now, fx);
    }

    /// Ends the claims of the holders that `is_over` selects, and requeues their messages. That
    /// does not count as a failed delivery.
    #[doc(hidden)]
    pub fn end_claims(
        &mut self,
        is_over: impl Fn(Holder) -> bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(claims) = &mut self.claims {
            claims.by_holder.retain(|holder, _| !is_over(*holder));
            self.review_claims(now, fx);
        }
    }

    /// Forgets all claims at the end of an epoch, after which their holders report them again. The
    /// reserved messages stay so until then.
    #[doc(hidden)]
    pub fn forget_claims(&mut self) {
        self.claims.iter_mut().for_each(|claims| claims.by_holder.clear());
        self.claims.take_if(|claims| claims.reserved.is_empty());
    }

    /// Like [`Self::forget_claims`], and reserves all unacknowledged messages. Their holders have
    /// been detached, so no later hand-over may take them for this node's own deliveries.
    #[doc(hidden)]
    pub fn reserve_outstanding(&mut self) {
        self.forget_claims();
        for range in if self.is_stream() { Vec::new() } else { self.unacked_ranges() } {
            self.claims.get_or_insert_default().reserved.insert(row(range));
        }
    }

    /// Returns whether a client of `node` has a claim.
    #[doc(hidden)]
    #[must_use]
    pub fn has_claims(&self, node: u64) -> bool {
        self.claims.iter().flat_map(|it| it.by_holder.keys()).any(|holder| holder.node == node)
    }

    /// Like [`Self::unacked_ranges`], without the messages that are only reserved.
    #[doc(hidden)]
    pub fn unreserved_ranges(&mut self) -> Vec<SeqRange> {
        let unacked = self.unacked_ranges();
        let Some(claims) = &self.claims else { return unacked };
        let mut delivered = RangeSet::new();
        unacked.into_iter().for_each(|range| delivered.insert(row(range)));
        claims.reserved.iter().for_each(|reserved| _ = delivered.remove(reserved));
        seq_ranges(delivered.iter())
    }

    /// Ends the claims of a node on messages that it settles. Returns those that were reserved,
    /// which the caller must now settle.
    #[doc(hidden)]
    pub fn unclaim(&mut self, node: u64, range: SeqRange) -> Vec<SeqRange> {
        let Some(claims) = &mut self.claims else { return Vec::new() };
        claims.by_holder.retain(|holder, claimed| {
            if holder.node == node {
                claimed.remove(row(range));
            }
            !claimed.is_empty()
        });
        let reserved = seq_ranges(parts_in(&claims.reserved, row(range)));
        claims.reserved.remove(row(range));
        self.claims.take_if(|claims| claims.by_holder.is_empty() && claims.reserved.is_empty());
        reserved
    }

    /// Settles messages that a client of `node` holds without a delivery from this leader. A
    /// delivery of the same message to another client stays as it is.
    #[doc(hidden)]
    pub fn settle_claimed(&mut self, node: u64, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        let reserved = self.unclaim(node, settle.range);
        self.settle_from_earlier_leader(settle, fx);
        if !reserved.is_empty() {
            // They have used no consumer's prefetch.
            let (consumer, how) = (Some(ConsumerId::GET), settle.how);
            let parts = reserved.into_iter().map(|range| Settle { consumer, range, how });
            self.settle(&Vec::from_iter(parts), now, fx);
        }
    }

    /// Reserves the claimed messages that are ready. Call it before ready messages are assigned,
    /// expired or dropped.
    #[inline]
    pub(in crate::queue) fn reserve_claimed(&mut self) {
        if self.claims.is_some() && self.replica.is_leader {
            self.reserve_ready();
        }
    }

    #[cold]
    fn reserve_ready(&mut self) {
        let Some(mut claims) = self.claims.take() else { return };
        let end = claims.end();
        for at in 0..self.levels.len() {
            let level = &self.levels[at];
            let base = Seq::new(level.priority, 0).0;
            let ready = level.ready_ranges().map(|part| base + part.start..base + part.end);
            let mut found = RangeSet::new();
            for part in ready.take_while(|part| part.start < end) {
                let claimed = claims.by_holder.values().flat_map(|it| parts_in(it, part.clone()));
                claimed.for_each(|part| found.insert(part));
            }
            for range in seq_ranges(found.iter()) {
                let amount = self.levels[at].amount(positions(range));
                self.levels[at].assign(positions(range));
                self.withhold_in_groups(range);
                self.count_assigned(amount, false);
                claims.reserved.insert(row(range));
            }
        }
        self.claims = Some(claims);
    }

    /// Makes the reserved messages in `range` ready.
    pub(super) fn unreserve(&mut self, range: SeqRange) {
        let Some(claims) = &mut self.claims else { return };
        let reserved = seq_ranges(parts_in(&claims.reserved, row(range)));
        claims.reserved.remove(row(range));
        for range in reserved {
            let Some(at) = self.level_index(range.first.level()) else {
                unreachable!("a reserved message has a level")
            };
            // An operator or a length limit on dead letters may have removed some.
            for part in self.levels[at].unacked_parts(positions(range)) {
                let level = &mut self.levels[at];
                let (amount, ready) =
                    (level.amount(part.clone()), seq_range(level.priority, &part));
                level.marks.get_or_insert_default().redeliver(part.clone());
                level.give_back(part);
                self.release_in_groups(ready);
                self.unacked -= amount;
                self.ready += amount;
            }
        }
    }

    /// Makes the reservations match the claims, and serves the messages that this frees.
    fn review_claims(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(claims) = &mut self.claims else { return };
        claims.by_holder.retain(|_, claimed| !claimed.is_empty());
        let mut unclaimed = claims.reserved.clone();
        claims.by_holder.values().flat_map(RangeSet::iter).for_each(|it| _ = unclaimed.remove(it));
        seq_ranges(unclaimed.iter()).into_iter().for_each(|range| self.unreserve(range));
        self.claims.take_if(|claims| claims.by_holder.is_empty());
        self.expire(now, fx);
        self.assign(now, fx);
        self.drop_excess(fx);
    }
}

fn row(range: SeqRange) -> Range<u64> {
    range.first.0..range.end().0
}

fn seq_ranges(rows: impl IntoIterator<Item = Range<u64>>) -> Vec<SeqRange> {
    let mut ranges = Vec::new();
    for row in rows {
        let first = Seq(row.start);
        let indexes = first.index()..first.index() + (row.end - row.start);
        push_seq_ranges(first.level(), indexes, &mut ranges);
    }
    ranges
}

/// Returns the parts of `range` that are in `set`.
fn parts_in(set: &RangeSet, mut range: Range<u64>) -> Vec<Range<u64>> {
    let mut parts = Vec::new();
    while !range.is_empty() {
        let (end, is_in) = set.leading_run(range.clone());
        parts.extend(is_in.then_some(range.start..end));
        range.start = end;
    }
    parts
}
