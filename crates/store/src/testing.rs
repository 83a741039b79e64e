//! Test support: the conformance suite for message stores, and a fault-injecting store.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]

mod failing;
mod model;
mod script;
mod suite;

use crate::{Gcn, MessageStore, Slot};

pub use failing::{Call, FailingStore, Fault};
pub use model::Model;
pub use script::{Step, run};
pub use suite::conformance;

/// A store under test that can be restarted and crashed.
pub trait Subject {
    /// Returns the currently open store.
    fn store(&self) -> &dyn MessageStore;

    /// Syncs the store. Tests must sync through this method, because a simulated crash needs to
    /// know the synced state.
    ///
    /// # Panics
    /// If the store fails.
    fn sync(&mut self) -> Gcn;

    /// Allocates a slot. Tests must use this method, because allocation may sync.
    ///
    /// # Panics
    /// If the store fails.
    fn allocate_slot(&mut self) -> Slot;

    /// Closes the store cleanly and reopens it.
    fn restart(&mut self);

    /// Simulates power loss and reopens the store. About the oldest `kept_percent` of the unsynced
    /// data survives.
    fn crash(&mut self, kept_percent: u8);
}
