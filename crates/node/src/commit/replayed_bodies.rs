//! Gives all queues one copy of each large body that is replayed from commit records.
//!
//! A wide fan-out can span many group commits, each of which stores the body again. The queues
//! shared it when it was published, so a copy for each record may not fit in memory.

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use foldhash::fast::FixedState;
use leveret_frontend::memory::{MemoryBudget, UNCOUNTED_BYTES_MAX, with_guard};

/// The shared bodies of one scan of the store.
#[derive(Default)]
pub(super) struct ReplayedBodies {
    /// Those of the current record, by their address and length, so that each is handled once.
    by_address: BTreeMap<(*const u8, usize), Decoded>,
    /// The large ones that a queue may still have, by the hash of their content.
    by_content: BTreeMap<u64, Weak<Bytes>>,
}

struct Decoded {
    /// Keeps another body from getting its address.
    _original: Bytes,
    shared: Bytes,
}

impl ReplayedBodies {
    /// Returns the same bytes. If they are large, they count in `memory`, once for all equal ones.
    pub(super) fn share(&mut self, body: Bytes, memory: &Arc<MemoryBudget>) -> Bytes {
        let address = (body.as_ptr(), body.len());
        if let Some(decoded) = self.by_address.get(&address) {
            return decoded.shared.clone();
        }
        let shared = if body.len() <= UNCOUNTED_BYTES_MAX {
            // As a slice, it could keep a repeated copy of a large body in memory.
            Bytes::copy_from_slice(&body)
        } else {
            let found = self.find_or_add(&body, memory);
            with_guard(Bytes::clone(&found), found)
        };
        self.by_address.insert(address, Decoded { _original: body, shared: shared.clone() });
        shared
    }

    /// Frees the copies that the last record had of earlier bodies.
    pub(super) fn end_record(&mut self) {
        self.by_address.clear();
    }

    fn find_or_add(&mut self, body: &Bytes, memory: &Arc<MemoryBudget>) -> Arc<Bytes> {
        let hash = FixedState::default().hash_one(body);
        if let Some(known) = self.by_content.get(&hash).and_then(Weak::upgrade)
            && *known == *body
        {
            return known;
        }
        let added = Arc::new(memory.track(body.clone()));
        self.by_content.insert(hash, Arc::downgrade(&added));
        added
    }
}
