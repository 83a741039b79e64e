//! Holds the annotations of deliveries until their settlements leave this node or are applied.
//!
//! A settlement may be batched, buffered for want of a leader, or forwarded. Its annotation waits
//! here meanwhile, and is taken out by the code that sends the settlement to another node or
//! applies it to the local queue. An annotation therefore always precedes its settlement.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_engine::{Amendment, QueueId, Seq, Settle, Settlement, Timestamp};
use parking_lot::Mutex;

/// The time after which an annotation is given up, in milliseconds. Its settlement has then been
/// lost with a peer connection or a queue, or has waited ten times as long as a consumer does for a
/// leader.
const HELD_MS_MAX: u64 = 600_000;

/// The annotations whose settlements are on their way through this node. Its lock is a leaf.
#[derive(Default)]
pub(crate) struct HeldAnnotations {
    /// Whether there may be any, so that other settlements need no lock.
    is_in_use: AtomicBool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    by_message: BTreeMap<(QueueId, Seq), Held>,
    /// When annotations were last checked against [`HELD_MS_MAX`].
    swept_at: Timestamp,
}

struct Held {
    amendment: Amendment,
    since: Timestamp,
    /// The settlements that have yet to take it. A rejection and its repeat can meet on one node,
    /// and either may reach the leader first.
    n_settlements: u32,
}

impl HeldAnnotations {
    /// Holds an annotation for the next requeue or rejection of its message.
    pub(crate) fn hold(
        &self,
        queue: QueueId,
        position: Seq,
        held: impl Into<Amendment>,
        now: Timestamp,
    ) {
        let mut inner = self.inner.lock();
        if now.since(inner.swept_at) >= HELD_MS_MAX {
            inner.by_message.retain(|_, held| now.since(held.since) < HELD_MS_MAX);
            inner.swept_at = now;
        }
        let amendment = held.into();
        let same = inner.by_message.get(&(queue, position)).filter(|it| it.amendment == amendment);
        let n_settlements = same.map_or(1, |it| it.n_settlements + 1);
        inner.by_message.insert((queue, position), Held { amendment, since: now, n_settlements });
        self.is_in_use.store(true, Ordering::Release);
    }

    /// Removes and returns the annotations of the messages that `settles` requeue or reject.
    #[inline]
    pub(crate) fn take(
        &self,
        queue: QueueId,
        settles: impl IntoIterator<Item = Settle>,
    ) -> Vec<(Seq, Amendment)> {
        let mut taken = Vec::new();
        if !self.is_in_use.load(Ordering::Acquire) {
            return taken;
        }
        for Settle { range, .. } in settles.into_iter().filter(|it| it.how != Settlement::Ack) {
            let mut inner = self.inner.lock();
            let messages = (queue, range.first)..(queue, range.end());
            for ((_, position), held) in inner.by_message.range_mut(messages.clone()) {
                taken.push((*position, held.amendment.clone()));
                held.n_settlements -= 1;
            }
            inner.by_message.extract_if(messages, |_, held| held.n_settlements == 0).for_each(drop);
            self.is_in_use.store(!inner.by_message.is_empty(), Ordering::Release);
        }
        taken
    }

    /// Drops the annotations of a deleted queue.
    pub(super) fn forget(&self, queue: QueueId) {
        let messages = (queue, Seq(0))..=(queue, Seq(u64::MAX));
        self.inner.lock().by_message.extract_if(messages, |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use leveret_engine::{Annotation, SeqRange};

    use super::*;

    #[test]
    fn annotation_waits_for_its_requeue_until_the_limit() {
        let (held, queue) = (HeldAnnotations::default(), QueueId(1));
        let take = |how| {
            let settle = Settle { consumer: None, range: SeqRange { first: Seq(0), n: 9 }, how };
            Vec::from_iter(held.take(queue, [settle]).into_iter().map(|(position, _)| position))
        };
        for (position, ms) in [(1, 0), (2, 1), (3, HELD_MS_MAX), (9, HELD_MS_MAX)] {
            held.hold(queue, Seq(position), Annotation::default(), Timestamp(ms));
        }
        assert_eq!(take(Settlement::Ack), []);
        assert_eq!(take(Settlement::Requeue), [Seq(2), Seq(3)]);
        assert_eq!(take(Settlement::Requeue), []);
        for _ in 0..2 {
            held.hold(queue, Seq(1), Annotation::default(), Timestamp(HELD_MS_MAX));
        }
        assert_eq!([(); 3].map(|()| take(Settlement::Reject).len()), [1, 1, 0]);
    }
}
