//! Finds out which process listens at an address, and reads its clock. It opens a control stream
//! and closes it again, which disturbs no connection and works before Raft is open on either side.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Transport;
use super::control::connect_as_non_member;
use super::handshake::{self, ConnectionKind, HandshakeError};
use crate::admission::time::lead_ms;
use crate::wire::{HandshakeRefusal, Hello, Nonce};

/// A process of this node's cluster that has proved to have the secret.
#[derive(Debug)]
pub(crate) struct Sighting {
    pub(crate) hello: Hello,
    /// Whether the address leads to this very process.
    pub(crate) is_self: bool,
    /// How far its clock is ahead of this process's, in milliseconds.
    pub(crate) lead_ms: i64,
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
        let mut nonces = self.0.lock();
        let is_received = Arc::default();
        nonces.retain(|(_, flag)| flag.strong_count() > 0);
        nonces.push((nonce, Arc::downgrade(&is_received)));
        is_received
    }
}

impl Transport {
    /// Sets the function that moves the identity's clock by a number of milliseconds. The member
    /// then keeps the cluster time. The clock moves back only before the member has registered.
    #[doc(hidden)]
    pub fn set_clock_stepper(&self, step: impl Fn(i64) + Send + Sync + 'static) {
        // Later calls are ignored.
        let _ = self.clock_stepper.set(Box::new(step));
    }

    /// Moves the clock, and returns whether it can be moved.
    pub(crate) fn step_clock(&self, step_ms: i64) -> bool {
        self.clock_stepper.get().map(|step| step(step_ms)).is_some()
    }

    /// Returns whether the member at `address` counts this node as a member too, if it responds.
    pub(crate) async fn is_member_for(&self, address: &str) -> Option<bool> {
        let kind = ConnectionKind::Introduction;
        match handshake::connect(&self.identity, self.hello(), kind, address, |_| Ok(())).await {
            Ok(_) => Some(true),
            Err(HandshakeError::Refused { refused: HandshakeRefusal::Unknown { .. }, .. }) => {
                Some(false)
            }
            Err(_) => None,
        }
    }

    /// Returns the process at `address`, if it belongs to this cluster. Release 0.1.0 does not
    /// respond.
    pub(crate) async fn sight(&self, address: &str) -> Option<Sighting> {
        let nonce = Nonce((self.identity.draw)());
        let is_received = self.own_nonces.watch(nonce);
        let kind = ConnectionKind::Control;
        let asked_at = (self.identity.clock)();
        let hello = connect_as_non_member(&self.identity, nonce, kind, address).await.ok()?.theirs;
        let lead_ms = lead_ms(hello.now, asked_at, (self.identity.clock)());
        let is_self = is_received.load(Ordering::Acquire);
        (hello.cluster == self.identity.cluster).then_some(Sighting { hello, is_self, lead_ms })
    }
}
