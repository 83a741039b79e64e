//! Moves outgoing frames from the frame handler to the peers' outboxes.
//!
//! A task does that whenever the handler has frames. A thread outside the runtime can do it itself
//! with [`send_frames_after`], instead of waking a worker thread for the task.

use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::Transport;
use crate::ids::NodeId;

thread_local! {
    /// Within [`send_frames_after`], the distributors that this thread has woken.
    static WOKEN: RefCell<Option<Vec<Arc<Distributor>>>> = const { RefCell::new(None) };
}

/// Runs `work`, and then sends the frames that it has queued from the calling thread, unless they
/// are large or their connection is busy. It never waits for a socket.
///
/// The caller must hold no lock that the frame handler's `take_for` needs, and `work` must be
/// brief, because the frames of other threads may wait for it too.
pub fn send_frames_after(work: impl FnOnce()) {
    /// Restores the outer scope, and leaves the frames to the task if `work` panics.
    struct Scope(Option<Vec<Arc<Distributor>>>);
    impl Drop for Scope {
        fn drop(&mut self) {
            let woken = WOKEN.replace(self.0.take());
            woken.into_iter().flatten().for_each(|it| it.more.notify_one());
        }
    }
    let scope = Scope(WOKEN.replace(Some(Vec::new())));
    work();
    let woken = WOKEN.take();
    drop(scope);
    for distributor in woken.into_iter().flatten() {
        match distributor.turn.try_lock() {
            Some(turn) => distributor.distribute(&turn),
            None => distributor.more.notify_one(),
        }
    }
}

/// The state that the task shares with its waker.
struct Distributor {
    transport: Weak<Transport>,
    /// Held from taking frames until they are in their outboxes, which keeps them in order.
    turn: Mutex<()>,
    more: Notify,
}

/// Distributes frames until the task is aborted.
pub(super) async fn run(transport: Weak<Transport>) {
    let distributor =
        Arc::new(Distributor { transport, turn: Mutex::new(()), more: Notify::new() });
    loop {
        distributor.distribute(&distributor.turn.lock());
        distributor.more.notified().await;
        // Yield to the connections' tasks, which share this runtime.
        tokio::task::coop::consume_budget().await;
    }
}

impl Distributor {
    fn distribute(self: &Arc<Self>, _turn: &MutexGuard<'_, ()>) {
        let Some(transport) = self.transport.upgrade() else { return };
        let Some(handler) = transport.frames.get() else { return };
        let waker = Waker::from(Arc::clone(self));
        // Release the lock before any write, because heartbeats need it too.
        let outboxes: Vec<_> = {
            let peers = transport.peers.lock();
            peers.iter().filter_map(|(node, peer)| Some((*node, peer.outbox()?))).collect()
        };
        let full = outboxes.iter().filter(|(_, outbox)| outbox.is_full(&waker));
        let full: Vec<NodeId> = full.map(|(node, _)| *node).collect();
        let taken = handler.take_for(&waker, &|node| !full.contains(&node));
        let mut taken = taken.into_iter().peekable();
        while let Some(&(to, _)) = taken.peek() {
            let frames = std::iter::from_fn(|| taken.next_if(|(node, _)| *node == to));
            let known = outboxes.iter().find(|(node, _)| *node == to);
            // The peer may have been added, and its connection opened, since the list was made.
            let outbox = known.map(|(_, outbox)| Arc::clone(outbox));
            let frames: Vec<_> = frames.map(|(_, frame)| frame).collect();
            if let Some(outbox) = outbox.or_else(|| transport.peers.lock().get(&to)?.outbox()) {
                outbox.send(frames);
            }
        }
    }
}

impl Wake for Distributor {
    fn wake(self: Arc<Self>) {
        WOKEN.with_borrow_mut(|woken| match woken {
            Some(woken) => woken.push(self),
            None => self.more.notify_one(),
        });
    }
}
