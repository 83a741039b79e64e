//! [`LinkSockets`]: shares the sockets for the remote ends of links among the vhosts.

use crate::net::listener::accept::ConnectionSlots;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::OwnedSemaphorePermit;

/// A vhost leaves one socket free for each this many that it holds. One vhost therefore cannot take
/// them all, but several that each take all they can may.
const HELD_PER_FREE: usize = 7;

/// Whether other vhosts exist, which may need sockets later.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tenancy {
    Sole,
    Shared,
}

/// The sockets of links, by vhost.
pub(super) struct LinkSockets {
    slots: ConnectionSlots,
    /// Each socket holds a reference to its vhost's counter.
    held: Mutex<HashMap<Arc<str>, Weak<()>>>,
}

/// The right to one socket, until it is dropped.
pub(super) struct Socket {
    _slot: OwnedSemaphorePermit,
    _counter: Arc<()>,
}

impl LinkSockets {
    pub(super) fn new(slots: ConnectionSlots) -> Self {
        Self { slots, held: Mutex::default() }
    }

    /// Takes a socket, unless the rest is reserved for clients or for other vhosts.
    pub(super) fn try_acquire(&self, vhost: &Arc<str>, tenancy: Tenancy) -> Option<Socket> {
        let mut held = self.held.lock();
        let counter = held.get(vhost).and_then(Weak::upgrade).unwrap_or_else(|| {
            held.retain(|_, counter| counter.strong_count() > 0);
            let counter = Arc::new(());
            held.insert(Arc::clone(vhost), Arc::downgrade(&counter));
            counter
        });
        let n_held = if tenancy == Tenancy::Sole { 0 } else { Arc::strong_count(&counter) - 1 };
        let slot = self.slots.try_acquire_for_link(n_held / HELD_PER_FREE)?;
        Some(Socket { _slot: slot, _counter: counter })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vhost_leaves_sockets_for_others_unless_it_is_the_only_one() {
        let sockets = LinkSockets::new(ConnectionSlots::new(128));
        let take_all = |vhost: &str, tenancy| {
            Vec::from_iter(std::iter::from_fn(|| sockets.try_acquire(&vhost.into(), tenancy)))
        };
        assert_eq!(take_all("one", Tenancy::Sole).len(), 112);
        let held = ["one", "two", "three"].map(|vhost| take_all(vhost, Tenancy::Shared));
        assert_eq!(held.each_ref().map(Vec::len), [98, 13, 1]);
    }
}
