//! The reads and removals of a store that operators ask for.

use std::ops::Bound;
use std::sync::Arc;

use leveret_model::Timestamp;

use super::Store;
use super::entry::{Kind, Stamp, Value};

/// A key with its value, which is `None` if the entry is deleted.
pub(crate) type Copied = (Arc<str>, Option<Arc<Value>>);

impl Store {
    /// Copies up to `n` entries in the order of their keys.
    pub(crate) fn copy_range(&self, kind: Kind, start: Bound<&str>, n: usize) -> Vec<Copied> {
        let range = self.tables[kind as usize].range::<str, _>((start, Bound::Unbounded));
        range.take(n).map(|(key, slot)| (Arc::clone(key), slot.value.clone())).collect()
    }

    /// Deletes an entry, and returns whether it existed.
    pub(crate) fn delete(&mut self, kind: Kind, key: &Arc<str>, now: Timestamp) -> bool {
        let exists = self.get(kind, key).is_some();
        if exists {
            let stamp = self.new_stamp(kind, key, now);
            self.write(kind, key, stamp, None);
        }
        exists
    }

    /// Ends a session as a clean start does, and takes the client id from its connection.
    pub(crate) fn end_session(&mut self, client_id: &Arc<str>, now: Timestamp) {
        self.presences.evict(client_id);
        self.delete(Kind::Qos2, client_id, now);
        self.end_replay(client_id);
        // The deletion also evicts a connection on another node, which may have no entry.
        if !self.delete(Kind::Session, client_id, now) && self.stream.is_some() {
            let stamp = self.new_stamp(Kind::Session, client_id, now);
            self.write(Kind::Session, client_id, stamp, None);
        }
    }
}

impl Stamp {
    /// Returns the time of the write, by its writer's clock.
    pub(crate) fn time(self) -> Timestamp {
        Timestamp(self.version >> Self::TIME_SHIFT)
    }
}
