//! Keeps a queue's dead letters and due messages in order on their way to other queues.
//!
//! They are routed after the queue's lock is released, so the turns of two threads could overtake
//! each other. A turn therefore appends them to the queue's outbox under that lock. When it ends,
//! it routes everything in the outbox, and only one turn does so at a time.
//!
//! A turn does not end before its own messages are routed, whichever turn routes them. Its hold on
//! the open group thus still covers them, and an outbox has only the messages of running turns.

use std::sync::Arc;
use std::time::Duration;

use leveret_engine::exchange::delay::DueMessage;
use leveret_engine::{DeadLetter, Effects, QueueId, Timestamp};
use parking_lot::{Mutex, ReentrantMutex};

use super::id_map::IdMap;

/// The longest that a turn waits for another one's routing before it routes out of order. The
/// timeout prevents a deadlock if the waiting turn has a lock that the other one needs.
const ROUTING_WAIT: Duration = Duration::from_secs(1);

/// A message that leaves its queue for an exchange.
pub(crate) enum Outgoing {
    Dead(DeadLetter),
    Due(DueMessage),
}

/// The outboxes that running turns use.
#[derive(Default)]
pub(crate) struct Outboxes {
    by_queue: Mutex<IdMap<QueueId, Arc<Outbox>>>,
}

/// One queue's messages that are not routed yet.
pub(crate) struct Outbox {
    queue: QueueId,
    /// The messages, oldest first, each with the time at which it left the queue.
    messages: Mutex<Vec<(Timestamp, Outgoing)>>,
    /// Held while messages are routed. It is reentrant because routing can start a nested turn.
    routing: ReentrantMutex<()>,
}

impl Outboxes {
    /// Moves the dead letters and due messages of `fx` to the outbox of `queue`, whose lock the
    /// caller holds. The caller passes the result to [`Self::flush`] before its turn ends.
    pub(crate) fn append(&self, queue: QueueId, fx: &mut Effects, now: Timestamp) -> Arc<Outbox> {
        let new = || Outbox { queue, messages: Mutex::default(), routing: ReentrantMutex::new(()) };
        let outbox = Arc::clone(self.by_queue.lock().entry(queue).or_insert_with(|| new().into()));
        let dead = fx.dead_letters.drain(..).map(Outgoing::Dead);
        let all = dead.chain(fx.due.drain(..).map(Outgoing::Due));
        outbox.messages.lock().extend(all.map(|message| (now, message)));
        outbox
    }

    /// Waits for earlier messages of the outbox to be routed, and calls `route` for the others.
    pub(crate) fn flush(&self, outbox: Arc<Outbox>, mut route: impl FnMut(Timestamp, Outgoing)) {
        let routing = outbox.routing.try_lock_for(ROUTING_WAIT);
        let messages = std::mem::take(&mut *outbox.messages.lock());
        messages.into_iter().for_each(|(left_at, message)| route(left_at, message));
        drop(routing);

        // References are added and dropped under this lock, so the last turn sees only its own and
        // the table's.
        let mut by_queue = self.by_queue.lock();
        if Arc::strong_count(&outbox) == 2 {
            by_queue.remove(&outbox.queue);
        }
        drop(outbox);
    }

    /// Returns whether no queue has an outbox.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_queue.lock().is_empty()
    }
}
