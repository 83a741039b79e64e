//! Queue-level deduplication: drops a message whose `x-deduplication-header` the queue has already
//! seen.
//!
//! By default a key is remembered while its message is in the queue. With a window it is remembered
//! for a fixed time, or for a fixed number of later keys.
//!
//! A message that leaves without being consumed may return, and is then the only copy. Without a
//! window, the key of a parked dead letter therefore does not count. With one, a message gets a new
//! key with each death in this queue, and a move makes its key expire.
// rabbitmq: x-message-deduplication (community plugin)

use crate::block::Block;
use crate::dead_letter::count_deaths;
use crate::drops::DropCause;
use crate::exchange::deduplication::{Key, KeySource, key_after_deaths};
use crate::ids::{Seq, SeqRange};
use crate::limits::SEEN_KEYS_MAX;
use crate::queue::effects::confirms_for;
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, PublishBatch};
use crate::queue::storage::ops::{OpIndex, QueueOp};
use crate::queue::{Attempt, Effects, Queue};
use crate::settings::Deduplication;
use crate::time::Timestamp;
use foldhash::{HashMap, HashSet};
use leveret_codec::Properties;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

/// Keys per op when the window is repeated: about 200 KiB, which fits one replication message.
const REPEATED_KEYS_MAX: usize = if cfg!(test) { 2 } else { 8192 };

/// The most expired keys that are removed per publish batch. It exceeds the keys of a batch.
const FORGOTTEN_KEYS_MAX: usize = 16_384;

/// A remembered deduplication key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenKey {
    /// The position of the message that carried it.
    pub at: Seq,
    /// A digest of the header's value.
    pub key: [u8; 16],
    /// When the key expires; the maximum timestamp if the window has no TTL.
    pub until: Timestamp,
}

/// The deduplication keys that a queue remembers.
#[derive(Debug)]
pub(in crate::queue) struct DeduplicationWindow {
    window: Deduplication,
    pub(in crate::queue) key_source: KeySource,
    keys: KeyIndex,
    /// The keys and their expiry by position, which is arrival order within each priority.
    order: BTreeMap<Seq, (Key, Timestamp)>,
    /// The last op that added keys.
    last: OpIndex,
    /// The ops from this one on contain the whole window; 0 if only all ops do.
    complete_from: OpIndex,
    repeating: Option<Repeating>,
    /// A follower's last applied op, if it is a publish: its position, time and block. The op with
    /// its keys comes next.
    unremembered: Option<(Seq, Timestamp, Arc<Block>)>,
}

/// The position of each key. Growing a hash table moves all its entries under the queue's lock, so
/// the keys are spread over several.
#[derive(Debug, Default)]
struct KeyIndex([HashMap<Key, Seq>; 16]);

impl KeyIndex {
    fn get(&self, key: &Key) -> Option<&Seq> {
        self.0[usize::from(key[0]) % self.0.len()].get(key)
    }

    fn insert(&mut self, key: Key, at: Seq) -> Option<Seq> {
        self.0[usize::from(key[0]) % self.0.len()].insert(key, at)
    }

    fn remove(&mut self, key: &Key) {
        self.0[usize::from(key[0]) % self.0.len()].remove(key);
    }
}

/// Progress of writing the window to the log again.
#[derive(Debug)]
struct Repeating {
    first_op: OpIndex,
    last_op: OpIndex,
    /// The positions whose keys are still to be written.
    left: Range<Seq>,
}

impl DeduplicationWindow {
    pub(in crate::queue) fn new(window: Deduplication) -> Self {
        let (keys, order, last, complete_from, repeating, unremembered) = Default::default();
        let key_source = KeySource::default();
        Self { window, key_source, keys, order, last, complete_from, repeating, unremembered }
    }

    /// Applies op `index`, which adds these keys.
    pub(in crate::queue) fn remember_all(&mut self, index: OpIndex, keys: &[SeenKey]) {
        keys.iter().for_each(|key| self.remember(key));
        self.last = index;
    }

    /// Notes an op that a follower is about to apply.
    pub(in crate::queue) fn note_replicated(&mut self, op: &QueueOp) {
        self.unremembered = match op {
            QueueOp::Publish { first, at, block } => Some((*first, *at, Arc::clone(block))),
            _ => None,
        };
    }

    /// Whether a follower needs more than the queue's messages to have the same keys.
    fn has_window(&self) -> bool {
        self.outlives_messages() && !self.order.is_empty()
    }

    /// Returns the keys for op `next` while the window is repeated after op `after`. Empty once
    /// that is complete, and while the previous step is not `durable`.
    fn next_repeated(&mut self, after: OpIndex, next: OpIndex, durable: OpIndex) -> Vec<SeenKey> {
        let Some((end, _)) = self.order.last_key_value().filter(|_| self.complete_from <= after)
        else {
            return Vec::new();
        };
        let (first_op, left) = match self.repeating.as_ref().filter(|it| it.first_op > after) {
            Some(it) if it.last_op > durable => return Vec::new(),
            Some(it) => (it.first_op, it.left.clone()),
            None => (next, Seq(0)..end.plus(1)),
        };
        let mut keys: Vec<_> = self.within(left.clone()).take(REPEATED_KEYS_MAX + 1).collect();
        let rest = keys.get(REPEATED_KEYS_MAX).map(|key| key.at..left.end);
        keys.truncate(REPEATED_KEYS_MAX);
        self.repeating = rest.map(|left| Repeating { first_op, last_op: next, left });
        if self.repeating.is_none() {
            self.complete_from = first_op;
        }
        keys
    }

    /// Whether keys are remembered after their messages are done.
    fn outlives_messages(&self) -> bool {
        self.window.ttl.is_some() || self.window.size.is_some()
    }

    /// Returns the position of an unexpired key.
    fn find(&self, key: &Key, now: Timestamp) -> Option<Seq> {
        let is_current = |at: &Seq| self.order.get(at).is_some_and(|(_, until)| *until > now);
        self.keys.get(key).copied().filter(is_current)
    }

    /// Returns a record's deduplication key in `queue`, if it has one.
    fn key_at(&self, queue: &str, block: &Block, at: u32) -> Option<Key> {
        let properties = Properties::new(block.record(at).properties());
        let key = self.key_source.key_of(properties)?;
        let n_deaths =
            if self.outlives_messages() { count_deaths(properties, Some(queue)) } else { 0 };
        Some(key_after_deaths(key, n_deaths))
    }

    fn remember(&mut self, seen: &SeenKey) {
        if let Some(before) = self.keys.insert(seen.key, seen.at) {
            self.order.remove(&before);
        }
        // A log of 0.1.0 can have two keys at one position.
        if let Some((replaced, _)) = self.order.insert(seen.at, (seen.key, seen.until)) {
            self.keys.remove(&replaced);
        }
        let size =
            self.window.size.map_or(SEEN_KEYS_MAX, |size| size.min(SEEN_KEYS_MAX as u64) as usize);
        while self.order.len() > size
            && let Some((_, (key, _))) = self.order.pop_first()
        {
            self.keys.remove(&key);
        }
    }

    /// Forgets the keys of finished messages, unless keys outlive their messages.
    pub(in crate::queue) fn finished(&mut self, range: SeqRange) {
        if self.outlives_messages() {
            return;
        }
        while let Some((at, (key, _))) = self.order.range(range.first..range.end()).next() {
            let (at, key) = (*at, *key);
            self.order.remove(&at);
            self.keys.remove(&key);
        }
    }

    /// Forgets a step of expired keys, oldest first, up to the first unexpired one.
    fn forget_expired(&mut self, now: Timestamp) {
        let mut n_forgotten = 0;
        while let Some(first) = self.order.first_entry()
            && first.get().1 <= now
            && n_forgotten < FORGOTTEN_KEYS_MAX
        {
            self.keys.remove(&first.remove().0);
            n_forgotten += 1;
        }
    }

    /// Returns all remembered keys.
    pub(in crate::queue) fn all(&self) -> impl Iterator<Item = SeenKey> + '_ {
        self.within(..)
    }

    fn within(&self, positions: impl RangeBounds<Seq>) -> impl Iterator<Item = SeenKey> {
        let seen = self.order.range(positions);
        seen.map(|(at, (key, until))| SeenKey { at: *at, key: *key, until: *until })
    }

    pub(in crate::queue) fn n_keys(&self) -> usize {
        self.order.len()
    }

    /// Returns the approximate memory use in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.order.len() * 2 * size_of::<SeenKey>()
    }
}

impl Queue {
    /// Publishes the messages of a batch that are not duplicates. Duplicates are dropped but still
    /// confirmed.
    pub(in crate::queue) fn publish_deduplicated(
        &mut self,
        block: &Block,
        confirms: &[ConfirmRun],
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut at = 0;
        while at < block.len() {
            let n = self.unseen(block, at, now);
            if n == 0 {
                self.discarded.get_or_insert_default().duplicates += 1;
                self.report_drop(DropCause::Duplicate, 1, fx);
                self.confirm_duplicate(confirms, at, fx);
                at += 1;
                continue;
            }
            let mut part =
                PublishBatch { confirms: part_of(confirms, at..at + n), ..PublishBatch::default() };
            part.block.append_from(block, at..at + n);
            self.publish_unique(part, attempt, now, fx);
            at += n;
        }
    }

    /// Confirms a duplicate once the original message is durable.
    fn confirm_duplicate(&mut self, confirms: &[ConfirmRun], at: u32, fx: &mut Effects) {
        let answers = confirms_for(confirms, at..at + 1, ConfirmOutcome::Accepted);
        let last = self.dedup.as_ref().map(|seen| seen.last).unwrap_or_default();
        let is_durable = self.confirms_when_durable();
        match &mut self.log {
            Some(log) if is_durable => log.wait_for(last, answers, fx),
            _ => fx.settled.extend(answers),
        }
    }

    /// Counts the leading records from `from` that duplicate neither a remembered key nor each
    /// other.
    fn unseen(&mut self, block: &Block, from: u32, now: Timestamp) -> u32 {
        self.dedup.iter_mut().for_each(|seen| seen.forget_expired(now));
        let Some(seen) = &self.dedup else { return block.len() - from };
        let is_seen = |key: &Key| {
            seen.find(key, now).is_some_and(|at| seen.outlives_messages() || !self.has_died(at))
        };
        let mut fresh = HashSet::default();
        let is_fresh = |at: &u32| {
            seen.key_at(&self.name, block, *at)
                .is_none_or(|key| !is_seen(&key) && fresh.insert(key))
        };
        (from..block.len()).take_while(is_fresh).count() as u32
    }

    /// Whether a message is a parked dead letter.
    fn has_died(&self, message: Seq) -> bool {
        let marks = self.level_index(message.level()).and_then(|at| self.levels[at].marks.as_ref());
        marks.is_some_and(|marks| marks.death(message.index()).is_some())
    }

    /// Makes the keys of messages that move to another queue expire, if they would outlive them.
    pub(in crate::queue) fn expire_keys(
        &mut self,
        moved: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(seen) = self.dedup.as_ref().filter(|seen| seen.outlives_messages()) else {
            return;
        };
        let keys = moved.iter().flat_map(|range| seen.within(range.first..range.end()));
        let keys: Box<[SeenKey]> = keys.map(|key| SeenKey { until: now, ..key }).collect();
        if !keys.is_empty() {
            self.emit(QueueOp::Remember(keys), fx);
        }
    }

    /// Remembers the keys of an appended block.
    pub(in crate::queue) fn remember(
        &mut self,
        first: Seq,
        keys: Vec<(u32, Key)>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(seen) = &self.dedup else { return };
        let until = seen.window.ttl.map_or(Timestamp(u64::MAX), |ttl| now.plus(ttl));
        let one = |(at, key): (u32, Key)| SeenKey { at: first.plus(at.into()), key, until };
        let keys: Box<[SeenKey]> = keys.into_iter().map(one).collect();
        if !keys.is_empty() {
            self.emit(QueueOp::Remember(keys), fx);
        }
    }

    /// Remembers the keys of a publish with which the previous leader's log ends.
    pub(in crate::queue) fn remember_last_replicated(&mut self, fx: &mut Effects) {
        if let Some((first, at, block)) =
            self.dedup.as_mut().and_then(|seen| seen.unremembered.take())
        {
            self.remember(first, self.keys_in(&block), at, fx);
        }
    }

    /// Returns the op from which the log contains the whole deduplication window, or `None` if no
    /// key outlives its message.
    #[must_use]
    pub fn window_complete_from(&self) -> Option<OpIndex> {
        self.dedup.as_ref().filter(|seen| seen.has_window()).map(|seen| seen.complete_from)
    }

    /// Writes the deduplication window to the log again, for a follower that has only the ops after
    /// `after`. Each call emits at most one op, and none until the previous one is durable. The
    /// window is complete when [`Self::window_complete_from`] exceeds `after`.
    pub fn repeat_window(&mut self, after: OpIndex, fx: &mut Effects) {
        let (Some(seen), Some(log), true) = (&mut self.dedup, &self.log, self.replica.is_leader)
        else {
            return;
        };
        if !seen.has_window() {
            return;
        }
        let keys = seen.next_repeated(after, log.next, log.durable);
        if !keys.is_empty() {
            self.emit(QueueOp::Remember(keys.into()), fx);
        }
    }

    /// Returns the keys of a block by record index. Empty unless the queue deduplicates.
    pub(in crate::queue) fn keys_in(&self, block: &Block) -> Vec<(u32, Key)> {
        let Some(seen) = &self.dedup else { return Vec::new() };
        (0..block.len()).filter_map(|at| Some((at, seen.key_at(&self.name, block, at)?))).collect()
    }

    /// Restores the recovered keys that still apply.
    pub(in crate::queue) fn recover_seen(&mut self, all: &[SeenKey]) {
        let Some(mut seen) = self.dedup.take() else { return };
        for one in all {
            let level = self.level_index(one.at.level()).map(|at| &self.levels[at]);
            let is_there = level.is_some_and(|level| level.is_live(one.at.index()));
            if is_there || seen.outlives_messages() {
                seen.remember(one);
            }
        }
        self.dedup = Some(seen);
    }
}

/// Returns the confirm runs for `records`, renumbered for a block that holds only those records.
fn part_of(confirms: &[ConfirmRun], records: Range<u32>) -> SmallVec<[ConfirmRun; 2]> {
    let part = |run: &ConfirmRun| {
        let start = run.first_record.max(records.start);
        let end = (run.first_record + run.n).min(records.end);
        (start < end).then(|| ConfirmRun {
            first_record: start - records.start,
            n: end - start,
            channel: run.channel,
            first_tag: run.first_tag + u64::from(start - run.first_record),
        })
    };
    confirms.iter().filter_map(part).collect()
}
