//! Remembers the queues, exchanges and bindings that Raft has created within the last lease period.
//!
//! Another node may still serve clients without them. A client that repeats such a declare or bind
//! is therefore not answered at once: its command goes through Raft too, whose result waits for all
//! serving nodes.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use foldhash::HashSet;
use foldhash::fast::FixedState;
use leveret_cluster::liveness::LEASE_OVER_MS;
use leveret_engine::{Applied, Command, Destination, Outcome, Timestamp};
use parking_lot::Mutex;

/// The recently created objects, by a hash of their names. A collision only costs a Raft entry.
pub(crate) struct RecentObjects {
    inner: Mutex<Inner>,
}

/// Stands for every object.
const ALL: u64 = 0;

#[derive(Default)]
struct Inner {
    /// The objects since the last lease renewal. A command carries the time of its proposal, which
    /// may be long before its commit, so the next renewal dates them.
    undated: HashSet<u64>,
    /// One set per renewal, oldest first.
    dated: VecDeque<(Timestamp, HashSet<u64>)>,
}

impl RecentObjects {
    /// A member of a cluster starts as after a snapshot: its last process may have applied a change
    /// a moment ago.
    pub(super) fn new(is_member: bool) -> Self {
        let recent = Self { inner: Mutex::default() };
        if is_member {
            recent.note_snapshot();
        }
        recent
    }

    /// Records the object of a committed command, if the command has created it.
    pub(super) fn note_applied(&self, command: &Command, applied: &Applied) {
        if !applied.changes.is_empty()
            || matches!(applied.outcome, Outcome::Bound { created: true })
        {
            self.inner.lock().undated.extend(hash_of(command));
        }
    }

    /// Regards all objects as recent, because a snapshot does not say which are.
    pub(super) fn note_snapshot(&self) {
        self.inner.lock().undated.insert(ALL);
    }

    /// Returns whether a command declares or binds a recently created object.
    pub(super) fn contains(&self, command: &Command) -> bool {
        hash_of(command).is_some_and(|hash| {
            let inner = self.inner.lock();
            let mut sets = inner.dated.iter().map(|(_, set)| set).chain([&inner.undated]);
            sets.any(|set| set.contains(&hash) || set.contains(&ALL))
        })
    }

    /// Forgets the objects that every node with a lease has. Called at each lease renewal.
    pub(crate) fn expire(&self, now: Timestamp) {
        let mut inner = self.inner.lock();
        while inner.dated.pop_front_if(|(since, _)| now.since(*since) >= LEASE_OVER_MS).is_some() {}
        if !inner.undated.is_empty() {
            let undated = std::mem::take(&mut inner.undated);
            inner.dated.push_back((now, undated));
        }
    }
}

fn hash_of(command: &Command) -> Option<u64> {
    let hasher = FixedState::default();
    Some(match command.inner() {
        Command::DeclareQueue(it) => hasher.hash_one(('q', &it.vhost, &it.name)),
        Command::DeclareExchange(it) => hasher.hash_one(('x', &it.vhost, &it.name)),
        Command::Bind(it) => {
            let (Destination::Queue(to) | Destination::Exchange(to)) = &it.destination;
            hasher.hash_one(('b', &it.vhost, &it.source, to, &it.key))
        }
        _ => return None,
    })
}
