//! Recognises a message that its sender repeats, by its [`SendId`].
//!
//! The ids are part of the records, so every replica and recovery learn them from the op that
//! publishes the message. An id is forgotten when a later message of its sender says that it is
//! finished, which leaves about as many as the sender has in flight. Forgetting one too early lets
//! a repeat pass, and never loses a message.
//!
//! The moves of an earlier term are never said to be finished: a death that its leader could not
//! commit may happen again at any time. They end by their age.

use crate::block::Block;
use crate::limits::{MOVE_ID_MS, SEND_ID_MS, SEND_IDS_MAX};
use crate::record::send_id::SendId;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use foldhash::HashSet;
use leveret_model::queue::OpIndex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The approximate memory of a run in the three trees, in bytes.
const RUN_BYTES: usize = 200;

/// How far the clock of a move's source may be ahead of its target's, in milliseconds.
const SKEW_MS: u64 = 2_000;

const KINDS: [IdKind; 2] = [IdKind::Client, IdKind::Move];

/// The ids that a queue remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Repeats {
    by_name: BTreeMap<Name, Run>,
    by_order: BTreeSet<Order>,
    by_age: BTreeSet<(IdKind, Timestamp, Name)>,
    /// The last op that added ids; 0 if they are recovered.
    last_op: OpIndex,
}

/// What a message and its repeats have in common. A run has the name of its first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Name {
    sender: u64,
    key: u64,
}

/// The ids of messages with consecutive keys and serials. Only moves have more than one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    term: u64,
    /// The serial of the first message.
    serial: u64,
    n: u64,
    /// The latest use of any of them.
    seen_at: Timestamp,
    /// `Some` for moves.
    epoch: Option<u64>,
}

/// Sorts the runs of each sender in the order of their sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    sender: u64,
    term: u64,
    serial: u64,
    key: u64,
}

/// The kinds of ids, each of which has its own part in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::queue) enum IdKind {
    Client,
    Move,
}

impl IdKind {
    fn lifetime_ms(self) -> u64 {
        match self {
            Self::Client => SEND_ID_MS,
            Self::Move => MOVE_ID_MS,
        }
    }
}

impl Name {
    fn of(id: SendId) -> Self {
        Self { sender: id.sender, key: id.key }
    }
}

impl Run {
    fn kind(self) -> IdKind {
        if self.epoch.is_some() { IdKind::Move } else { IdKind::Client }
    }

    /// Whether a move directly follows this run, whose name is `name`.
    fn is_continued_by(self, name: Name, id: SendId) -> bool {
        id.moved.is_some_and(|moved| self.epoch == Some(moved.epoch))
            && self.term == id.term
            && id.key - name.key == self.n
            && id.serial.checked_sub(self.serial) == Some(self.n)
    }
}

impl Order {
    fn of(name: Name, run: Run) -> Self {
        Self { sender: name.sender, term: run.term, serial: run.serial, key: name.key }
    }

    fn first_of(sender: u64, term: u64) -> Self {
        Self { sender, term, serial: 0, key: 0 }
    }

    fn last_of(sender: u64) -> Self {
        Self { sender, term: u64::MAX, serial: u64::MAX, key: u64::MAX }
    }

    fn name(self) -> Name {
        Name { sender: self.sender, key: self.key }
    }
}

/// The leader's decision about the next records of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Screening {
    /// This many are published.
    Admit(u32),
    /// The first one repeats a message that the queue has accepted.
    Duplicate,
    /// This many are refused, for example because the queue cannot tell whether they are repeats.
    Refuse(u32),
}

impl Repeats {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Returns the number of runs.
    pub(in crate::queue) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(in crate::queue) fn last_op(&self) -> OpIndex {
        self.last_op
    }

    /// Returns the approximate memory use in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.len() * RUN_BYTES
    }

    /// Decides about the leading `records`. A client's repeat restarts the lifetime of its id.
    pub(in crate::queue) fn judge(
        &mut self,
        block: &Block,
        records: Range<u32>,
        now: Timestamp,
    ) -> Screening {
        let Range { start: from, end } = records;
        let mut in_batch = HashSet::default();
        for at in from..end {
            let Some(id) = SendId::of(block.record(at).sections()) else { continue };
            let known = self.find(id);
            if known.is_none() && !self.is_outdated(id) && !in_batch.contains(&Name::of(id)) {
                if at + 1 < end {
                    in_batch.insert(Name::of(id));
                }
                continue;
            }
            if at > from {
                return Screening::Admit(at - from);
            }
            let Some((name, run)) = known else { return Screening::Refuse(1) };
            if id.moved.is_none() {
                self.insert(name, Run { seen_at: now, ..run });
            }
            return Screening::Duplicate;
        }
        Screening::Admit(end - from)
    }

    /// Returns the last run of the sender that does not begin after the id's key.
    fn run_before(&self, id: SendId) -> Option<(Name, Run)> {
        let (name, run) = self.by_name.range(..=Name::of(id)).next_back()?;
        (name.sender == id.sender).then_some((*name, *run))
    }

    /// Returns the run of the message that this one repeats.
    fn find(&self, id: SendId) -> Option<(Name, Run)> {
        let (name, run) = self.run_before(id)?;
        let is_newer = id.moved.is_some_and(|moved| moved.arrived_at > run.seen_at.plus(SKEW_MS));
        (id.key - name.key < run.n && !is_newer).then_some((name, run))
    }

    /// Whether the id is of a term that has ended, so that its repeat may be forgotten already.
    fn is_outdated(&self, id: SendId) -> bool {
        let latest = self.by_order.range(..=Order::last_of(id.sender)).next_back();
        let later = latest.filter(|it| it.sender == id.sender && it.term > id.term);
        later.is_some_and(|later| {
            id.moved.is_none_or(|moved| self.by_name[&later.name()].epoch > Some(moved.epoch))
        })
    }

    /// Applies op `index`, which has published `block` at the time `at`.
    pub(in crate::queue) fn remember(&mut self, index: OpIndex, block: &Block, at: Timestamp) {
        for id in (0..block.len()).filter_map(|n| SendId::of(block.record(n).sections())) {
            self.forget_finished(id);
            self.add(id, at);
        }
        for kind in KINDS {
            while let Some((seen_at, name)) = self.oldest(kind)
                && at.since(seen_at) >= kind.lifetime_ms()
            {
                self.remove(name);
            }
        }
        while self.len() > SEND_IDS_MAX
            && let Some((_, name)) = KINDS.into_iter().filter_map(|kind| self.oldest(kind)).min()
        {
            self.remove(name);
        }
        self.last_op = index;
    }

    fn oldest(&self, kind: IdKind) -> Option<(Timestamp, Name)> {
        let (found, seen_at, name) = match *self.by_age.first()? {
            (found, ..) if found < kind => {
                *self.by_age.range((kind, Timestamp(0), Name { sender: 0, key: 0 })..).next()?
            }
            first => first,
        };
        (found == kind).then_some((seen_at, name))
    }

    fn add(&mut self, id: SendId, at: Timestamp) {
        match self.run_before(id) {
            Some((name, run)) if run.is_continued_by(name, id) => {
                return self.extend(name, run, at);
            }
            Some((name, run)) if id.key - name.key < run.n => self.remove(name),
            _ => {}
        }
        let epoch = id.moved.map(|moved| moved.epoch);
        let run = Run { term: id.term, serial: id.serial, n: 1, seen_at: at, epoch };
        self.insert(Name::of(id), run);
    }

    /// Adds the next id to a run.
    fn extend(&mut self, name: Name, run: Run, at: Timestamp) {
        let longer = Run { n: run.n + 1, seen_at: run.seen_at.max(at), ..run };
        if longer.seen_at > run.seen_at {
            self.by_age.remove(&(run.kind(), run.seen_at, name));
            self.by_age.insert((run.kind(), longer.seen_at, name));
        }
        self.by_name.insert(name, longer);
    }

    fn forget_finished(&mut self, id: SendId) {
        if id.finished_below == 0 {
            return;
        }
        let first = Order::first_of(id.sender, if id.moved.is_some() { id.term } else { 0 });
        let end = Order { term: id.term, serial: id.finished_below, ..first };
        while let Some(name) = self.by_order.range(first..end).next().map(|it| it.name()) {
            let run = self.by_name[&name];
            self.remove(name);
            let n_finished = if run.term < id.term { run.n } else { end.serial - run.serial };
            if n_finished < run.n {
                let rest = Run { serial: end.serial, n: run.n - n_finished, ..run };
                self.insert(Name { key: name.key + n_finished, ..name }, rest);
            }
        }
    }

    fn insert(&mut self, name: Name, run: Run) {
        self.remove(name);
        self.by_name.insert(name, run);
        self.by_order.insert(Order::of(name, run));
        self.by_age.insert((run.kind(), run.seen_at, name));
    }

    fn remove(&mut self, name: Name) {
        if let Some(run) = self.by_name.remove(&name) {
            self.by_order.remove(&Order::of(name, run));
            self.by_age.remove(&(run.kind(), run.seen_at, name));
        }
    }

    fn runs(&self, kind: IdKind) -> impl Iterator<Item = (&Name, &Run)> {
        self.by_name.iter().filter(move |(_, run)| run.kind() == kind)
    }

    pub(in crate::queue) fn has(&self, kind: IdKind) -> bool {
        self.oldest(kind).is_some()
    }

    /// Writes the ids of one kind.
    pub(in crate::queue) fn write(&self, kind: IdKind, out: &mut Vec<u8>) {
        put_varint(out, self.runs(kind).count() as u64);
        for (name, run) in self.runs(kind) {
            for field in [name.sender, name.key, run.term, run.serial, run.seen_at.0] {
                put_varint(out, field);
            }
            if let Some(epoch) = run.epoch {
                put_varint(out, epoch);
                put_varint(out, run.n);
            }
        }
    }

    /// Adds the ids that [`Self::write`] has written for this kind.
    pub(in crate::queue) fn read(
        &mut self,
        kind: IdKind,
        reader: &mut Reader<'_>,
    ) -> Result<(), Corrupt> {
        for _ in 0..reader.count(5)? {
            let name = Name { sender: reader.varint()?, key: reader.varint()? };
            let mut run = Run {
                term: reader.varint()?,
                serial: reader.varint()?,
                seen_at: Timestamp(reader.varint()?),
                n: 1,
                epoch: None,
            };
            if kind == IdKind::Move {
                run.epoch = Some(reader.varint()?);
                run.n = reader.varint()?;
            }
            if run.n == 0 || name.key.checked_add(run.n - 1).is_none() {
                return Err(reader.corrupt("run of send ids out of bounds"));
            }
            self.insert(name, run);
        }
        Ok(())
    }
}
