//! The connections of one node and vhost by client id, which decides takeovers.

use std::sync::Arc;
use std::task::Waker;

use foldhash::HashMap;
use leveret_model::ConnectionId;

use super::entry::Stamp;

#[derive(Default)]
pub(crate) struct Presences(HashMap<Arc<str>, Presence>);

#[derive(Default)]
struct Presence {
    holder: Option<Holder>,
    /// The holder and the replaced connections that have not left yet.
    n_connections: u32,
}

/// The connection that has a client id.
struct Holder {
    connection: ConnectionId,
    waker: Waker,
    claim: Stamp,
    /// Whether it waits for the previous connection's entries to change.
    is_waiting: bool,
}

impl Presences {
    /// Gives a client id to a connection, and wakes the one that had it.
    pub(crate) fn claim(
        &mut self,
        id: &Arc<str>,
        connection: ConnectionId,
        waker: &Waker,
        claim: Stamp,
    ) {
        let presence = self.0.entry(Arc::clone(id)).or_default();
        presence.n_connections += 1;
        let holder = Holder { connection, waker: waker.clone(), claim, is_waiting: true };
        if let Some(replaced) = presence.holder.replace(holder) {
            replaced.waker.wake();
        }
    }

    pub(crate) fn holds(&self, id: &str, connection: ConnectionId) -> bool {
        let holder = self.0.get(id).and_then(|it| it.holder.as_ref());
        holder.is_some_and(|it| it.connection == connection)
    }

    /// Returns whether no replaced connection of this node is left.
    pub(crate) fn is_alone(&self, id: &str) -> bool {
        self.0.get(id).is_none_or(|it| it.n_connections == 1)
    }

    /// Ends the wait of a connection. If it has just been replaced, its successor still waits.
    pub(crate) fn stop_waiting(&mut self, id: &str, connection: ConnectionId) {
        if let Some(holder) = self.0.get_mut(id).and_then(|it| it.holder.as_mut())
            && holder.connection == connection
        {
            holder.is_waiting = false;
        }
    }

    /// Removes a connection that has claimed the id.
    pub(crate) fn leave(&mut self, id: &str, connection: ConnectionId) {
        let Some(presence) = self.0.get_mut(id) else { unreachable!("the id was not claimed") };
        presence.n_connections -= 1;
        presence.holder.take_if(|it| it.connection == connection);
        if presence.n_connections == 0 {
            self.0.remove(id);
        }
        self.note_change(id);
    }

    /// Takes the id from its holder if another node has made a later claim.
    pub(super) fn note_claim(&mut self, id: &str, claim: Stamp) {
        let is_replaced = |it: &mut Holder| it.claim < claim && it.claim.writer != claim.writer;
        if let Some(replaced) = self.0.get_mut(id).and_then(|it| it.holder.take_if(is_replaced)) {
            replaced.waker.wake();
        }
    }

    /// Makes the holder of a client id check its entries.
    pub(super) fn wake(&self, id: &str) {
        if let Some(holder) = self.0.get(id).and_then(|presence| presence.holder.as_ref()) {
            holder.waker.wake_by_ref();
        }
    }

    /// Takes the id from its holder.
    pub(super) fn evict(&mut self, id: &str) {
        if let Some(evicted) = self.0.get_mut(id).and_then(|presence| presence.holder.take()) {
            evicted.waker.wake();
        }
    }

    pub(super) fn wake_all(&self) {
        self.0.values().flat_map(|it| &it.holder).for_each(|it| it.waker.wake_by_ref());
    }

    pub(super) fn note_change(&self, id: &str) {
        let holder = self.0.get(id).and_then(|it| it.holder.as_ref());
        if let Some(holder) = holder.filter(|it| it.is_waiting) {
            holder.waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use super::*;

    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn later_of_two_simultaneous_connects_is_woken_when_the_earlier_leaves() {
        let mut presences = Presences::default();
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let id = Arc::from("a");
        presences.claim(&id, ConnectionId(1), Waker::noop(), Stamp::default());
        presences.claim(&id, ConnectionId(2), &Arc::clone(&woken).into(), Stamp::default());
        presences.stop_waiting(&id, ConnectionId(1));
        presences.leave(&id, ConnectionId(1));
        assert!(woken.0.load(Ordering::Relaxed));
    }
}
