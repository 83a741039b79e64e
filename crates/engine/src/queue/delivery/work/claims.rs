//! Keeps messages for the clients that hold them from an earlier leader, or from before their node
//! was unreachable.
//!
//! Such a client has a *claim* on the message until it settles it. A claimed message that is or
//! becomes ready is *reserved*: it counts as unacknowledged, so no limit removes it and nobody else
//! gets it. A node therefore never has two deliveries of one message, and a position names the
//! delivery that it settles.

use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::ranges::push_seq_ranges;
use crate::queue::storage::level::Level;
use crate::seq::RangeSet;
use std::collections::BTreeMap;
use std::ops::Range;

/// The owner of a claim.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The client's node.
    pub node: u64,
    /// The running consumer; `None` stands for all other deliveries to that node.
    pub consumer: Option<ConsumerId>,
}

impl Holder {
    /// The bit position of the node's id within the ids of its connections and consumers.
    pub const NODE_SHIFT: u32 = 48;
}

/// The claims on a queue's messages. Usually there are none.
#[derive(Debug, Default)]
pub(in crate::queue) struct Claims(Option<Box<Sets>>);

/// All sets hold whole [`Seq`] values.
#[derive(Debug, Default)]
struct Sets {
    by_holder: BTreeMap<Holder, RangeSet>,
    reserved: RangeSet,
}

impl Claims {
    /// Whether no message is claimed or reserved.
    #[inline]
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether a client of `node` has a claim.
    pub(in crate::queue) fn has(&self, node: u64) -> bool {
        self.0.iter().flat_map(|sets| sets.by_holder.keys()).any(|holder| holder.node == node)
    }

    /// Whether there is a claim from another node than the consumer's.
    pub(in crate::queue) fn has_foreign(&self, consumer: ConsumerId) -> bool {
        let mut holders = self.0.iter().flat_map(|sets| sets.by_holder.keys());
        holders.any(|holder| holder.node != node_of(consumer))
    }

    /// Whether any of these messages is reserved, and neither the consumer nor its node claims it.
    pub(in crate::queue) fn is_any_reserved_for_others(
        &self,
        range: SeqRange,
        consumer: ConsumerId,
    ) -> bool {
        let Some(sets) = &self.0 else { return false };
        let mut rest = RangeSet::new();
        parts_in(&sets.reserved, row(range)).into_iter().for_each(|part| rest.insert(part));
        let own = [Some(consumer), None].map(|it| Holder { node: node_of(consumer), consumer: it });
        for claimed in own.iter().filter_map(|holder| sets.by_holder.get(holder)) {
            parts_in(claimed, row(range)).into_iter().for_each(|part| _ = rest.remove(part));
        }
        !rest.is_empty()
    }

    /// Replaces a holder's claim.
    pub(in crate::queue) fn set(&mut self, holder: Holder, held: &[SeqRange]) {
        self.0.get_or_insert_default().by_holder.insert(holder, set_of(held));
    }

    /// Ends the claims of the holders that `is_over` selects. Their reservations stay.
    pub(in crate::queue) fn end(&mut self, is_over: impl Fn(Holder) -> bool) {
        if let Some(sets) = &mut self.0 {
            sets.by_holder.retain(|holder, _| !is_over(*holder));
        }
    }

    /// Forgets all claims. The reservations stay.
    pub(in crate::queue) fn forget_holders(&mut self) {
        self.end(|_| true);
        self.0.take_if(|sets| sets.reserved.is_empty());
    }

    /// Ends the claims of a node on a range, and returns the messages that were reserved.
    pub(in crate::queue) fn unclaim(&mut self, node: u64, range: SeqRange) -> Vec<SeqRange> {
        let Some(sets) = &mut self.0 else { return Vec::new() };
        sets.by_holder.retain(|holder, claimed| {
            if holder.node == node {
                claimed.remove(row(range));
            }
            !claimed.is_empty()
        });
        let reserved = self.unreserve(range);
        self.0.take_if(|sets| sets.by_holder.is_empty() && sets.reserved.is_empty());
        reserved
    }

    /// Reserves messages that are outstanding.
    pub(in crate::queue) fn reserve(&mut self, range: SeqRange) {
        self.0.get_or_insert_default().reserved.insert(row(range));
    }

    /// Reserves the claimed messages that are ready, and returns them. The caller must make them
    /// outstanding.
    #[cold]
    pub(in crate::queue) fn reserve_ready(&mut self, levels: &[Level]) -> Vec<SeqRange> {
        let Some(sets) = &mut self.0 else { return Vec::new() };
        let ends = sets.by_holder.values().filter_map(RangeSet::last).map(|last| last.end);
        let end = ends.max().unwrap_or(0);
        let mut all = Vec::new();
        for level in levels {
            let base = Seq::new(level.priority, 0).0;
            let ready = level.ready_ranges().map(|part| base + part.start..base + part.end);
            let mut found = RangeSet::new();
            for part in ready.take_while(|part| part.start < end) {
                let claimed = sets.by_holder.values().flat_map(|it| parts_in(it, part.clone()));
                claimed.for_each(|part| found.insert(part));
            }
            all.extend(seq_ranges(found.iter()));
        }
        all.iter().for_each(|range| sets.reserved.insert(row(*range)));
        all
    }

    /// Ends the reservations in `range`, and returns them.
    pub(in crate::queue) fn unreserve(&mut self, range: SeqRange) -> Vec<SeqRange> {
        let Some(sets) = &mut self.0 else { return Vec::new() };
        let reserved = seq_ranges(parts_in(&sets.reserved, row(range)));
        sets.reserved.remove(row(range));
        reserved
    }

    /// Ends the reservations that have no claim, and returns them.
    pub(in crate::queue) fn unreserve_unclaimed(&mut self) -> Vec<SeqRange> {
        let Some(sets) = &mut self.0 else { return Vec::new() };
        sets.by_holder.retain(|_, claimed| !claimed.is_empty());
        let mut unclaimed = sets.reserved.clone();
        sets.by_holder.values().flat_map(RangeSet::iter).for_each(|it| _ = unclaimed.remove(it));
        unclaimed.iter().for_each(|it| _ = sets.reserved.remove(it));
        self.0.take_if(|sets| sets.by_holder.is_empty());
        seq_ranges(unclaimed.iter())
    }

    /// Forgets the reservations, because every outstanding message has become ready.
    pub(in crate::queue) fn forget_reserved(&mut self) {
        if let Some(sets) = &mut self.0 {
            sets.reserved = RangeSet::new();
        }
    }

    /// Returns `ranges` without the reserved messages.
    pub(in crate::queue) fn without_reserved(&self, ranges: Vec<SeqRange>) -> Vec<SeqRange> {
        let Some(sets) = &self.0 else { return ranges };
        let mut rest = set_of(&ranges);
        sets.reserved.iter().for_each(|reserved| _ = rest.remove(reserved));
        seq_ranges(rest.iter())
    }
}

fn node_of(consumer: ConsumerId) -> u64 {
    consumer.0 >> Holder::NODE_SHIFT
}

fn set_of(ranges: &[SeqRange]) -> RangeSet {
    let mut set = RangeSet::new();
    ranges.iter().for_each(|range| set.insert(row(*range)));
    set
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
