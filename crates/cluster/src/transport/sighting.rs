//! Finds out which process listens at an address. It opens a control stream and closes it again,
//! which disturbs no connection and works before either side has opened its Raft log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Transport;
use super::control::connect_as_non_member;
use super::handshake::ConnectionKind;
use crate::wire::{Hello, Nonce};

/// A process of this node's cluster that has proved to have the secret.
#[derive(Debug)]
pub(crate) struct Sighting {
    pub(crate) hello: Hello,
    /// Whether the address leads to this very process.
    pub(crate) is_self: bool,
}

/// The nonces of the sightings under way, and whether this process's listener has received each.
#[derive(Default)]
pub(super) struct OwnNonces(Mutex<Vec<(Nonce, Weak<AtomicBool>)>>);

impl OwnNonces {
    pub(super) fn note_received(&self, nonce: Nonce) {
        let nonces = self.0.lock();
        let flags = nonces.iter().filter(|(own, _)| *own == nonce).filter_map(|it| it.1.upgrade());
        flags.for_each(|is_received| is_received.store(true, Ordering::Release));
    }

    /// Returns a flag that is set when `nonce` is received, for as long as the caller holds it.
    fn watch(&self, nonce: Nonce) -> Arc<AtomicBool> {
        let (mut nonces, is_received) = (self.0.lock(), Arc::default());
        nonces.retain(|(_, flag)| flag.strong_count() > 0);
        nonces.push((nonce, Arc::downgrade(&is_received)));
        is_received
    }
}

impl Transport {
    /// Returns the process at `address`, if it belongs to this cluster. Release 0.1.0 does not
    /// respond.
    pub(crate) async fn sight(&self, address: &str) -> Option<Sighting> {
        let nonce = Nonce((self.identity.draw)());
        let is_received = self.own_nonces.watch(nonce);
        let kind = ConnectionKind::Control;
        let hello = connect_as_non_member(&self.identity, nonce, kind, address).await.ok()?.theirs;
        let is_self = is_received.load(Ordering::Acquire);
        (hello.cluster == self.identity.cluster).then_some(Sighting { hello, is_self })
    }
}
