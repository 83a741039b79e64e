//! Recognises a message that its sender repeats, by its [`SendId`].
//!
//! The ids are part of the records, so every replica and recovery learn them from the op that
//! publishes the message. An id is forgotten when a later message of its sender says that it is
//! finished, which leaves about as many as the sender has in flight. Forgetting one too early lets
//! a repeat pass, and never loses a message.

use crate::block::Block;
use crate::limits::{SEND_ID_MS, SEND_IDS_MAX};
use crate::queue::storage::ops::OpIndex;
use crate::record::send_id::SendId;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use foldhash::HashSet;
use std::collections::{BTreeMap, BTreeSet};

/// The approximate memory of an id in the three trees, in bytes.
const ID_BYTES: usize = 200;

/// The ids that a queue remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Repeats {
    by_name: BTreeMap<Name, Known>,
    by_order: BTreeSet<Order>,
    by_age: BTreeSet<(Timestamp, Name)>,
    /// The last op that added ids; 0 if they are recovered.
    last_op: OpIndex,
}

/// What a message and its repeats have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Name {
    sender: u64,
    key: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    term: u64,
    serial: u64,
    seen_at: Timestamp,
}

/// Sorts the messages of each sender in the order of their sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    sender: u64,
    term: u64,
    serial: u64,
    key: u64,
}

impl Order {
    fn of(name: Name, known: Known) -> Self {
        Self { sender: name.sender, term: known.term, serial: known.serial, key: name.key }
    }

    fn first_of(sender: u64) -> Self {
        Self { sender, term: 0, serial: 0, key: 0 }
    }

    fn last_of(sender: u64) -> Self {
        Self { sender, term: u64::MAX, serial: u64::MAX, key: u64::MAX }
    }
}

/// The leader's decision about the next records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Verdict {
    /// This many are published.
    New(u32),
    /// The first one repeats a message that the queue has accepted.
    Repeat,
    /// The first one is refused, because the queue cannot tell whether it is a repeat, or could
    /// not for an earlier one.
    Outdated,
}

impl Repeats {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(in crate::queue) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(in crate::queue) fn last_op(&self) -> OpIndex {
        self.last_op
    }

    /// Returns the approximate memory use in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.len() * ID_BYTES
    }

    /// Decides about the records from `from` on. A repeat restarts the lifetime of its id.
    pub(in crate::queue) fn judge(&mut self, block: &Block, from: u32, now: Timestamp) -> Verdict {
        let mut in_run = HashSet::default();
        for at in from..block.len() {
            let Some(id) = SendId::of(block.record(at).sections()) else { continue };
            let name = Name { sender: id.sender, key: id.key };
            let known = self.by_name.get(&name).copied();
            if known.is_none() && !self.is_outdated(id) && in_run.insert(name) {
                continue;
            }
            if at > from {
                return Verdict::New(at - from);
            }
            let Some(known) = known else { return Verdict::Outdated };
            self.insert(name, Known { seen_at: now, ..known });
            return Verdict::Repeat;
        }
        Verdict::New(block.len() - from)
    }

    /// Whether the id is of a term that has ended, and so may be forgotten.
    fn is_outdated(&self, id: SendId) -> bool {
        let mut own = self.by_order.range(Order::first_of(id.sender)..=Order::last_of(id.sender));
        own.next_back().is_some_and(|latest| latest.term > id.term)
    }

    /// Applies op `index`, which has published `block` at the time `at`.
    pub(in crate::queue) fn remember(&mut self, index: OpIndex, block: &Block, at: Timestamp) {
        for id in (0..block.len()).filter_map(|n| SendId::of(block.record(n).sections())) {
            self.forget_finished(id);
            let known = Known { term: id.term, serial: id.serial, seen_at: at };
            self.insert(Name { sender: id.sender, key: id.key }, known);
        }
        while let Some(&(seen_at, name)) = self.by_age.first()
            && (self.len() > SEND_IDS_MAX || at.since(seen_at) >= SEND_ID_MS)
        {
            self.remove(name);
        }
        self.last_op = index;
    }

    fn forget_finished(&mut self, id: SendId) {
        if id.finished_below == 0 {
            return;
        }
        let first = Order::first_of(id.sender);
        let end = Order { term: id.term, serial: id.finished_below, ..first };
        while let Some(finished) = self.by_order.range(first..end).next() {
            self.remove(Name { sender: finished.sender, key: finished.key });
        }
    }

    fn insert(&mut self, name: Name, known: Known) {
        self.remove(name);
        self.by_name.insert(name, known);
        self.by_order.insert(Order::of(name, known));
        self.by_age.insert((known.seen_at, name));
    }

    fn remove(&mut self, name: Name) {
        if let Some(known) = self.by_name.remove(&name) {
            self.by_order.remove(&Order::of(name, known));
            self.by_age.remove(&(known.seen_at, name));
        }
    }

    pub(in crate::queue) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        for (name, known) in &self.by_name {
            for field in [name.sender, name.key, known.term, known.serial, known.seen_at.0] {
                put_varint(out, field);
            }
        }
    }

    pub(in crate::queue) fn read(reader: &mut Reader<'_>) -> Result<Self, Corrupt> {
        let mut all = Self::default();
        for _ in 0..reader.count(5)? {
            let name = Name { sender: reader.varint()?, key: reader.varint()? };
            let known = Known {
                term: reader.varint()?,
                serial: reader.varint()?,
                seen_at: Timestamp(reader.varint()?),
            };
            all.insert(name, known);
        }
        Ok(all)
    }
}
