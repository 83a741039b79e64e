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
    /// All uploads that wait for slow clients.
    SlowUploads,
}

/// The bytes of one holder. Clones share the count, and are equal. The order is arbitrary.
#[derive(Clone, Debug, Default)]
pub(super) struct Account(Arc<AtomicUsize>);

impl Account {
    pub(super) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Follows a charge that changes its size.
    pub(super) fn resize(&self, before: usize, after: usize) {
        self.0.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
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
        Arc::as_ptr(&self.0).cmp(&Arc::as_ptr(&other.0))
    }
}

#[derive(Debug, Default)]
pub(super) struct Accounts {
    vhosts: BTreeMap<Box<str>, Account>,
    slow: Account,
}

impl Accounts {
    pub(super) fn of(&mut self, holder: Holder<'_>) -> Account {
        let Holder::Vhost(name) = holder else { return self.slow.clone() };
        if !self.vhosts.contains_key(name) {
            self.vhosts.retain(|_, account| Arc::strong_count(&account.0) > 1);
            self.vhosts.insert(name.into(), Account::default());
        }
        self.vhosts[name].clone()
    }

    pub(super) fn is_slow(&self, account: &Account) -> bool {
        *account == self.slow
    }

    /// Returns the total of the vhosts that have at most `max` bytes each.
    pub(super) fn total_up_to(&self, max: usize) -> usize {
        self.vhosts.values().map(Account::bytes).filter(|bytes| *bytes <= max).sum()
    }

    /// Returns the account with the most bytes, unless all are empty.
    pub(super) fn largest(&self) -> Option<&Account> {
        let all = self.vhosts.values().chain([&self.slow]);
        all.filter(|account| account.bytes() > 0).max_by_key(|account| account.bytes())
    }
}
