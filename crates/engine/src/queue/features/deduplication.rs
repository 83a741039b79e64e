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
use crate::exchange::deduplication::{Key, KeySource, key_after_deaths};
use crate::ids::{Seq, SeqRange};
use crate::limits::SEEN_KEYS_MAX;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::features::repeats::Screening;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::{OpIndex, QueueOp};
use crate::settings::Deduplication;
use crate::time::Timestamp;
use foldhash::{HashMap, HashSet};
use leveret_codec::Properties;
use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

pub use crate::queue::storage::stored::SeenKey;

/// Keys per op when the window is repeated: about 200 KiB, which fits one replication message.
const REPEATED_KEYS_MAX: usize = if cfg!(test) { 2 } else { 8192 };

/// The most expired keys that are removed per publish batch. It exceeds the keys of a batch.
const FORGOTTEN_KEYS_MAX: usize = 16_384;

/// The deduplication keys that a queue remembers.
#[derive(Debug)]
pub(in crate::queue) struct DeduplicationWindow {
    window: Deduplication,
    key_source: KeySource,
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
    pub(in crate::queue) fn new(window: Deduplication, key_source: KeySource) -> Self {
        Self {
            window,
            key_source,
            keys: KeyIndex::default(),
            order: BTreeMap::new(),
            last: OpIndex::default(),
            complete_from: OpIndex::default(),
            repeating: None,
            unremembered: None,
        }
    }

    pub(in crate::queue) fn key_source(&self) -> KeySource {
        self.key_source
    }

    pub(in crate::queue) fn set_key_source(&mut self, source: KeySource) {
        self.key_source = source;
    }

    /// Changes the lifetime of later keys, if keys have one.
    pub(in crate::queue) fn set_ttl(&mut self, ttl: Option<u64>) {
        self.window.ttl = self.window.ttl.map(|old| ttl.unwrap_or(old));
    }

    /// Returns the last op that added keys.
    pub(in crate::queue) fn last_op(&self) -> OpIndex {
        self.last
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
        if self.complete_from > after {
            return Vec::new();
        }
        let Some((end, _)) = self.order.last_key_value() else {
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
            let at = *at;
            let key = *key;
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

/// Decisions of the leader, and recovery.
impl DeduplicationWindow {
    /// Admits the leading `records` that duplicate neither a remembered key nor each other.
    pub(in crate::queue) fn judge(
        &mut self,
        queue: &str,
        block: &Block,
        records: Range<u32>,
        messages: &Messages,
        now: Timestamp,
    ) -> Screening {
        self.forget_expired(now);
        let has_died =
            |at: Seq| messages.marks_of(at).is_some_and(|marks| marks.death(at.index()).is_some());
        let is_seen = |key: &Key| {
            self.find(key, now).is_some_and(|at| self.outlives_messages() || !has_died(at))
        };
        let mut fresh = HashSet::default();
        let is_fresh = |at: &u32| {
            self.key_at(queue, block, *at).is_none_or(|key| !is_seen(&key) && fresh.insert(key))
        };
        match records.take_while(is_fresh).count() {
            0 => Screening::Duplicate,
            n => Screening::Admit(n as u32),
        }
    }

    /// Returns the op that remembers the keys of a block at position `first`, if it has any.
    pub(in crate::queue) fn keys_op(
        &self,
        queue: &str,
        first: Seq,
        block: &Block,
        now: Timestamp,
    ) -> Option<QueueOp> {
        let until = self.window.ttl.map_or(Timestamp(u64::MAX), |ttl| now.plus(ttl));
        remember_op((0..block.len()).filter_map(|at| {
            Some(SeenKey { at: first.plus(at.into()), key: self.key_at(queue, block, at)?, until })
        }))
    }

    /// Returns the op that remembers the keys of a publish with which the previous leader's log
    /// ends.
    pub(in crate::queue) fn take_unremembered(&mut self, queue: &str) -> Option<QueueOp> {
        let (first, at, block) = self.unremembered.take()?;
        self.keys_op(queue, first, &block, at)
    }

    /// Returns the op that makes the keys of messages expire that move to another queue, if the
    /// keys would outlive them.
    pub(in crate::queue) fn expiry_op(
        &self,
        moved: &[SeqRange],
        now: Timestamp,
    ) -> Option<QueueOp> {
        if !self.outlives_messages() {
            return None;
        }
        let keys = moved.iter().flat_map(|range| self.within(range.first..range.end()));
        remember_op(keys.map(|key| SeenKey { until: now, ..key }))
    }

    /// Returns the value of [`Queue::window_complete_from`].
    pub(in crate::queue) fn complete_from(&self) -> Option<OpIndex> {
        self.has_window().then_some(self.complete_from)
    }

    /// Returns the next op of [`Queue::repeat_window`], if one is due.
    pub(in crate::queue) fn repeat_op(&mut self, after: OpIndex, log: &OpLog) -> Option<QueueOp> {
        if !self.has_window() {
            return None;
        }
        let (last, durable) = log.last().zip(log.last_durable())?;
        remember_op(self.next_repeated(after, OpIndex(last.0 + 1), durable))
    }

    /// Restores the recovered keys that still apply.
    pub(in crate::queue) fn recover(&mut self, all: &[SeenKey], messages: &Messages) {
        for one in all {
            let is_there =
                messages.level(one.at.level()).is_some_and(|it| it.is_live(one.at.index()));
            if is_there || self.outlives_messages() {
                self.remember(one);
            }
        }
    }
}

fn remember_op(keys: impl IntoIterator<Item = SeenKey>) -> Option<QueueOp> {
    let keys: Box<[SeenKey]> = keys.into_iter().collect();
    (!keys.is_empty()).then_some(QueueOp::Remember(keys))
}
