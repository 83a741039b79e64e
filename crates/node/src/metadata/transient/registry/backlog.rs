//! The keys that are reconciled in steps, because there can be any number of them.

use std::collections::{BTreeMap, BTreeSet};

use leveret_cluster::ids::Incarnation;
use leveret_cluster::wire::routing::Tag;

use super::key::Key;
use super::set::EntrySet;

#[derive(Default)]
pub(super) struct Backlog {
    /// The processes whose liveness has changed, each with the last of its queues that has been
    /// reconciled since.
    homes: BTreeMap<Incarnation, Option<Tag>>,
    /// The exchanges whose auto-delete waits for the end of a merge.
    postponed: BTreeSet<Key>,
}

impl Backlog {
    /// Schedules all queues of a process.
    pub(super) fn add_home(&mut self, process: Incarnation) {
        self.homes.insert(process, None);
    }

    /// Schedules a key for the time after the current merge.
    pub(super) fn postpone(&mut self, key: Key) {
        self.postponed.insert(key);
    }

    /// Returns whether some queues of a process have not been reconciled yet.
    pub(super) fn has_home(&self, process: Incarnation) -> bool {
        self.homes.contains_key(&process)
    }

    /// Returns whether [`Self::touch_some`] has work.
    pub(super) fn has_work(&self, set: &EntrySet) -> bool {
        !self.homes.is_empty() || !self.postponed.is_empty() && !set.is_merging()
    }

    /// Marks up to `budget` keys as dirty.
    pub(super) fn touch_some(&mut self, set: &mut EntrySet, budget: &mut usize) {
        self.homes.retain(|process, after| {
            while let Some(queue) = set.next_queue_of(*process, *after) {
                if *budget == 0 {
                    return true;
                }
                let key = Key::of(&queue.item);
                (*after, *budget) = (Some(queue.tag), *budget - 1);
                set.dirty.insert(key);
            }
            false
        });
        while *budget > 0
            && !set.is_merging()
            && let Some(key) = self.postponed.pop_first()
        {
            *budget -= 1;
            set.dirty.insert(key);
        }
    }
}
