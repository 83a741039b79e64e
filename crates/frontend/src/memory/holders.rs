//! Counts the bytes of each vhost and of the slow uploads, so that others can pass the largest.

use std::cmp;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The party for which an upload or a message counts.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// The vhost of its publisher.
    Vhost(&'a str),
    /// All uploads that wait for slow clients. Each still uses the share of its vhost.
    SlowUploads,
}

#[derive(Debug, Default)]
struct Counts {
    bytes: AtomicUsize,
    /// The slow uploads of a vhost, which are not part of `bytes`.
    slow_bytes: AtomicUsize,
}

/// The bytes of one holder, as seen from one vhost. Clones share the count, and are equal.
/// The order is arbitrary.
#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    counts: Arc<Counts>,
    /// The vhost of a slow upload.
    origin: Option<Arc<Counts>>,
}

impl Account {
    pub(super) fn bytes(&self) -> usize {
        self.counts.bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes of its vhost, with the slow uploads.
    pub(super) fn vhost_bytes(&self) -> usize {
        self.vhost().bytes.load(Ordering::Relaxed) + self.vhost_slow_bytes()
    }

    pub(super) fn vhost_slow_bytes(&self) -> usize {
        self.vhost().slow_bytes.load(Ordering::Relaxed)
    }

    fn vhost(&self) -> &Counts {
        self.origin.as_ref().unwrap_or(&self.counts)
    }

    pub(super) fn has_holder_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.counts, &other.counts)
    }

    fn key(&self) -> (*const Counts, Option<*const Counts>) {
        (Arc::as_ptr(&self.counts), self.origin.as_ref().map(Arc::as_ptr))
    }

    /// Follows a charge that changes its size.
    pub(super) fn resize(&self, before: usize, after: usize) {
        let change = after.wrapping_sub(before);
        self.counts.bytes.fetch_add(change, Ordering::Relaxed);
        if let Some(origin) = &self.origin {
            origin.slow_bytes.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Account {}

impl PartialOrd for Account {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Account {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    vhosts: BTreeMap<Box<str>, Account>,
    slow: Account,
}

impl Accounts {
    pub(super) fn of_vhost(&mut self, name: &str) -> Account {
        if !self.vhosts.contains_key(name) {
            self.vhosts.retain(|_, account| Arc::strong_count(&account.counts) > 1);
            self.vhosts.insert(name.into(), Account::default());
        }
        self.vhosts[name].clone()
    }

    /// Returns the account for a slow upload that has counted for `previous`.
    pub(super) fn of_slow_upload(&self, previous: Option<&Account>) -> Account {
        match previous {
            Some(previous) if self.is_slow(previous) => previous.clone(),
            _ => Account { origin: previous.map(|it| Arc::clone(&it.counts)), ..self.slow.clone() },
        }
    }

    pub(super) fn is_slow(&self, account: &Account) -> bool {
        account.has_holder_of(&self.slow)
    }

    /// Returns the total of the vhosts that have at most `max` bytes each, with slow uploads.
    pub(super) fn total_up_to(&self, max: usize) -> usize {
        self.vhosts.values().map(Account::vhost_bytes).filter(|bytes| *bytes <= max).sum()
    }

    /// Returns the account with the most bytes, unless all are empty.
    pub(super) fn largest(&self) -> Option<&Account> {
        let all = self.vhosts.values().chain([&self.slow]);
        all.filter(|account| account.bytes() > 0).max_by_key(|account| account.bytes())
    }
}
