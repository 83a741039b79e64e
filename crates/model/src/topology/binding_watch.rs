//! Reports the changes of one exchange's bindings, which a federation link repeats at its upstream.
//! A change costs constant time per watch of its exchange, and nothing for other exchanges.

use leveret_codec::{Table, TableView};
use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

/// The part of a binding that selects messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BindingPattern {
    pub(super) key: Arc<[u8]>,
    /// The encoded arguments, sorted by key. `None` is an empty table.
    pub(super) arguments: Option<Arc<[u8]>>,
}

impl BindingPattern {
    /// Returns the binding key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the arguments, sorted by key.
    #[must_use]
    pub fn arguments(&self) -> Table {
        let encoded = self.arguments.as_deref().unwrap_or_default();
        Table::try_from(TableView::new(encoded)).unwrap_or_default()
    }
}

/// The change in the number of bindings with each pattern. No value is 0, so it has no more entries
/// than there were bindings before and after the changes.
pub type BindingChanges = HashMap<BindingPattern, i64>;

/// A subscription to the bindings from an exchange. The first changes are the existing bindings.
#[derive(Debug)]
pub struct BindingWatch(Arc<Mutex<Unread>>);

#[derive(Debug, Default)]
struct Unread {
    changes: BindingChanges,
    is_deleted: bool,
    waker: Option<Waker>,
}

impl BindingWatch {
    /// Takes the changes since the last call, or returns `None` once the exchange is deleted.
    #[must_use]
    pub fn take(&self) -> Option<BindingChanges> {
        let mut unread = lock(&self.0);
        (!unread.is_deleted).then(|| std::mem::take(&mut unread.changes))
    }

    /// Is ready when there are changes to take, or the exchange is deleted.
    pub fn poll_changed(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut unread = lock(&self.0);
        if unread.is_deleted || !unread.changes.is_empty() {
            return Poll::Ready(());
        }
        unread.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// The watches of an exchange. Dropping it tells them that the exchange is deleted.
#[derive(Debug, Default)]
pub(super) struct Watches(Mutex<Vec<Weak<Mutex<Unread>>>>);

impl Watches {
    pub(super) fn add(&self, existing: impl Iterator<Item = BindingPattern>) -> BindingWatch {
        let mut unread = Unread::default();
        existing.for_each(|pattern| unread.count(pattern, 1));
        let unread = Arc::new(Mutex::new(unread));
        let mut all = lock(&self.0);
        all.retain(|watch| watch.strong_count() > 0);
        all.push(Arc::downgrade(&unread));
        BindingWatch(unread)
    }

    /// Reports that a binding was added (1) or removed (-1).
    pub(super) fn note(&mut self, pattern: impl Fn() -> BindingPattern, change: i64) {
        self.notify(|unread| unread.count(pattern(), change));
    }

    fn notify(&mut self, change: impl Fn(&mut Unread)) {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).retain(|watch| {
            let Some(watch) = watch.upgrade() else { return false };
            let mut unread = lock(&watch);
            change(&mut unread);
            let waker = unread.waker.take();
            drop(unread);
            if let Some(waker) = waker {
                waker.wake();
            }
            true
        });
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.notify(|unread| unread.is_deleted = true);
    }
}

impl Unread {
    fn count(&mut self, pattern: BindingPattern, change: i64) {
        match self.changes.entry(pattern) {
            Entry::Occupied(entry) if *entry.get() == -change => drop(entry.remove_entry()),
            entry => *entry.or_default() += change,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
