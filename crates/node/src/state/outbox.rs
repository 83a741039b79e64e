//! Keeps a queue's dead letters and due messages in order on their way to other queues.
//!
//! They are routed after the queue's lock is released, so the turns of two threads could overtake
//! each other. A turn therefore appends them to the queue's outbox under that lock. When it ends,
//! it routes everything in the outbox, and only one turn does so at a time.
//!
//! A turn does not end before its own messages are routed, whichever turn routes them. Its hold on
//! the open group thus still covers them, and an outbox has only the messages of running turns.
//!
//! # Waiting
//!
//! A turn waits while another one routes. That is the backpressure on dead-lettering: routing costs
//! more than publishing, so turns that left their messages behind could keep one turn routing, and
//! the group open, without end. Each turn routes the outbox's contents once.
//!
//! The wait cannot deadlock. A turn ends with none of the locks that routing takes, since it may
//! have to route itself. Routing takes no consumer lock and no second routing lock, which
//! [`assert_not_routing`] checks, and it does not wait for the store's writer.

use std::cell::Cell;
use std::sync::Arc;

use leveret_engine::exchange::delay::DueMessage;
use leveret_engine::{DeadLetter, Effects, QueueId, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use super::ids::IdMap;

thread_local! {
    /// Whether this thread has a routing lock. Only the check of the lock order reads it.
    static IS_ROUTING: Cell<bool> = const { Cell::new(false) };
}

/// Checks in debug builds that this thread has no routing lock. Call it before taking a lock that
/// does not come after the routing lock in the lock order.
pub(crate) fn assert_not_routing() {
    debug_assert!(!IS_ROUTING.get(), "lock order: this thread is routing an outbox");
}

/// A held routing lock.
struct Routing<'a> {
    _guard: MutexGuard<'a, ()>,
}

impl<'a> Routing<'a> {
    fn lock(outbox: &'a Outbox) -> Self {
        assert_not_routing();
        let routing = Self { _guard: outbox.routing.lock() };
        IS_ROUTING.set(true);
        routing
    }
}

impl Drop for Routing<'_> {
    fn drop(&mut self) {
        IS_ROUTING.set(false);
    }
}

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
    /// Held while messages are routed.
    routing: Mutex<()>,
}

impl Outboxes {
    /// Moves the dead letters and due messages of `fx` to the outbox of `queue`, whose lock the
    /// caller holds. The caller passes the result to [`Self::flush`] before its turn ends.
    pub(crate) fn append(&self, queue: QueueId, fx: &mut Effects, now: Timestamp) -> Arc<Outbox> {
        let new = || Outbox { queue, messages: Mutex::default(), routing: Mutex::default() };
        let outbox = Arc::clone(self.by_queue.lock().entry(queue).or_insert_with(|| new().into()));
        let dead = fx.dead_letters.drain(..).map(Outgoing::Dead);
        let all = dead.chain(fx.due.drain(..).map(Outgoing::Due));
        outbox.messages.lock().extend(all.map(|message| (now, message)));
        outbox
    }

    /// Waits for earlier messages of the outbox to be routed, and calls `route` for the others.
    pub(crate) fn flush(&self, outbox: Arc<Outbox>, mut route: impl FnMut(Timestamp, Outgoing)) {
        let routing = Routing::lock(&outbox);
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

#[cfg(test)]
mod tests {
    use leveret_engine::{Block, Seq};

    use super::*;

    fn append(outboxes: &Outboxes, queue: u64, number: u64) -> Arc<Outbox> {
        let mut fx = Effects::default();
        fx.due.push(DueMessage {
            block: Arc::new(Block::new()),
            record: 0,
            source: QueueId(queue),
            position: Seq::new(0, number),
            vhost: "/".into(),
            exchange: "x".into(),
        });
        outboxes.append(QueueId(queue), &mut fx, Timestamp(number))
    }

    #[test]
    fn concurrent_turns_route_in_order_and_only_the_messages_of_running_turns() {
        const THREADS: usize = 4;
        let (outboxes, queue, routed) = (Outboxes::default(), Mutex::new(0), Mutex::new(0));
        let turn = || {
            let (outbox, own) = {
                let mut next = queue.lock();
                *next += 1;
                (append(&outboxes, 1, *next), *next)
            };
            let mut n_routed = 0;
            outboxes.flush(outbox, |Timestamp(number), _| {
                std::thread::yield_now();
                assert_eq!(std::mem::replace(&mut *routed.lock(), number), number - 1);
                n_routed += 1;
            });
            assert!(n_routed <= THREADS && *routed.lock() >= own);
        };
        std::thread::scope(|scope| {
            (0..THREADS).for_each(|_| _ = scope.spawn(|| (0..100).for_each(|_| turn())));
        });
        assert_eq!(*routed.lock(), 400);
        assert!(outboxes.is_empty());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "lock order")]
    fn routing_must_not_route_another_outbox() {
        let outboxes = Outboxes::default();
        outboxes.flush(append(&outboxes, 1, 1), |_, _| {
            outboxes.flush(append(&outboxes, 2, 1), |_, _| {});
        });
    }
}
