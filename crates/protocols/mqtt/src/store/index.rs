//! The totals and lookups that follow from a store's entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_model::Timestamp;

use super::entry::{Kind, Owner, Value};
use crate::limits::EXPIRY_GRACE_MS;

/// The entries of one kind, without deleted ones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) n: u64,
    pub(crate) bytes: u64,
    /// The part of `bytes` that is in memory.
    pub(crate) memory: u64,
}

#[derive(Default)]
pub(crate) struct Index {
    /// The token of this process.
    token: u64,
    /// The limit on the expiry of sessions, in seconds. It is set while the store is empty.
    pub(crate) expiry_s_max: Option<u32>,
    usage: [Usage; Kind::ALL.len()],
    /// The wills that this process must publish.
    pub(crate) wills: Agenda,
    /// The sessions and retained messages that end.
    pub(crate) expiries: Agenda,
    owners: BTreeMap<Owner, u64>,
    /// The number of sessions with each shared subscription.
    members: BTreeMap<Arc<str>, u64>,
    /// The shared subscriptions that have lost their last member.
    pub(crate) vacated: BTreeSet<Arc<str>>,
    /// The same, until their queues are deleted.
    pub(crate) leftovers: BTreeSet<Arc<str>>,
}

/// Keys by the time at which the worker must look at them.
#[derive(Default)]
pub(crate) struct Agenda(BTreeSet<(Timestamp, Kind, Arc<str>)>);

impl Agenda {
    pub(crate) fn next_at(&self) -> Option<Timestamp> {
        self.0.first().map(|(at, ..)| *at)
    }

    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<(Kind, Arc<str>)> {
        self.next_at().filter(|at| *at <= now)?;
        self.0.pop_first().map(|(_, kind, key)| (kind, key))
    }

    pub(crate) fn add(&mut self, at: Timestamp, kind: Kind, key: Arc<str>) {
        self.0.insert((at, kind, key));
    }
}

impl Index {
    pub(super) fn new(token: u64) -> Self {
        Self { token, ..Self::default() }
    }

    pub(crate) fn usage(&self, kind: Kind) -> Usage {
        self.usage[kind as usize]
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = Owner> {
        self.owners.keys().copied()
    }

    pub(crate) fn n_members(&self, shared_filter: &str) -> u64 {
        self.members.get(shared_filter).copied().unwrap_or(0)
    }

    /// Returns when the worker must act on an entry.
    pub(crate) fn deadline(&self, value: &Value) -> Option<Timestamp> {
        // The nodes act at different times, so that usually only one of them does.
        let grace_ms = EXPIRY_GRACE_MS + self.token % EXPIRY_GRACE_MS;
        match value {
            Value::Will(will) => will.due_at.filter(|_| will.owner.token == self.token),
            Value::Retained(message) => Some(message.expires_at?.plus(grace_ms)),
            Value::Session(session) => {
                Some(session.ends_within(self.expiry_s_max.unwrap_or(u32::MAX))?.plus(grace_ms))
            }
            Value::Qos2(_) | Value::Replay(_) => None,
        }
    }

    pub(super) fn add(&mut self, kind: Kind, key: &Arc<str>, value: &Value) {
        let usage = &mut self.usage[kind as usize];
        let bytes = value.bytes(key);
        usage.n += 1;
        usage.bytes += bytes;
        usage.memory += bytes - value.bytes_on_disk();
        if let Some(at) = self.deadline(value) {
            self.agenda(kind).add(at, kind, Arc::clone(key));
        }
        if let Some(owner) = value.owner() {
            *self.owners.entry(owner).or_default() += 1;
        }
        for filter in shared_filters(value) {
            *self.members.entry(Arc::clone(filter)).or_default() += 1;
            self.vacated.remove(filter);
            self.leftovers.remove(filter);
        }
    }

    pub(super) fn remove(&mut self, kind: Kind, key: &Arc<str>, value: &Value) {
        let usage = &mut self.usage[kind as usize];
        let bytes = value.bytes(key);
        usage.n -= 1;
        usage.bytes -= bytes;
        usage.memory -= bytes - value.bytes_on_disk();
        if let Some(at) = self.deadline(value) {
            self.agenda(kind).0.remove(&(at, kind, Arc::clone(key)));
        }
        if let Some(owner) = value.owner() {
            count_down(&mut self.owners, &owner);
        }
        for filter in shared_filters(value) {
            if count_down(&mut self.members, filter) {
                self.vacated.insert(Arc::clone(filter));
                self.leftovers.insert(Arc::clone(filter));
            }
        }
    }

    fn agenda(&mut self, kind: Kind) -> &mut Agenda {
        if kind == Kind::Will { &mut self.wills } else { &mut self.expiries }
    }
}

fn shared_filters(value: &Value) -> impl Iterator<Item = &Arc<str>> {
    let shares = if let Value::Session(session) = value { &session.shares[..] } else { &[] };
    shares.iter().map(|share| &share.filter)
}

/// Returns whether the count has reached 0, which removes it.
fn count_down<K: Ord>(counts: &mut BTreeMap<K, u64>, key: &K) -> bool {
    let Some(n) = counts.get_mut(key) else { unreachable!("an entry was removed twice") };
    *n -= 1;
    *n == 0 && counts.remove(key).is_some()
}
