//! Gives all queues one copy of each large body that is replayed from commit records.
//!
//! A wide fan-out can span many group commits, each of which stores the body again. The queues
//! shared it when it was published, so a copy for each record may not fit in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use foldhash::fast::FixedState;
use leveret_frontend::memory::{MemoryBudget, UNCOUNTED_BYTES_MAX};

/// The shared bodies of one scan of the store.
#[derive(Default)]
pub(super) struct ReplayedBodies {
    /// Those of the current record, by their address and length, so that each is handled once.
    by_address: RefCell<BTreeMap<(*const u8, usize), Decoded>>,
    /// The large ones that a queue may still have, by the hash of their content.
    by_content: RefCell<BTreeMap<u64, Weak<Bytes>>>,
}

struct Decoded {
    /// Keeps another body from getting its address.
    _original: Bytes,
    shared: Bytes,
}

impl ReplayedBodies {
    /// Returns the same bytes. If they are large, they count in `memory`, once for all equal ones.
    pub(super) fn share(&self, body: Bytes, memory: &Arc<MemoryBudget>) -> Bytes {
        let mut by_address = self.by_address.borrow_mut();
        let decoded = by_address.entry((body.as_ptr(), body.len())).or_insert_with(|| {
            let shared = if body.len() <= UNCOUNTED_BYTES_MAX {
                // As a slice, it could keep a repeated copy of a large body in memory.
                Bytes::copy_from_slice(&body)
            } else {
                Bytes::from_owner(SharedBody(self.find_or_add(&body, memory)))
            };
            Decoded { _original: body, shared }
        });
        decoded.shared.clone()
    }

    /// Frees the copies that the last record had of earlier bodies.
    pub(super) fn end_record(&self) {
        self.by_address.borrow_mut().clear();
    }

    fn find_or_add(&self, body: &Bytes, memory: &Arc<MemoryBudget>) -> Arc<Bytes> {
        let hash = FixedState::default().hash_one(body);
        let mut by_content = self.by_content.borrow_mut();
        if let Some(known) = by_content.get(&hash).and_then(Weak::upgrade)
            && *known == *body
        {
            return known;
        }
        let added = Arc::new(memory.track(body.clone()));
        by_content.insert(hash, Arc::downgrade(&added));
        added
    }
}

struct SharedBody(Arc<Bytes>);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
