//! The released [`Links`] of a [`Supervisor`], which calls the inherent methods of the same names.

use crate::supervisor::Supervisor;
use leveret_model::view::{LinkCounts, LinkId, LinkView, Links};

impl Links for Supervisor {
    fn list(&self) -> Vec<LinkView> {
        Self::list(self)
    }

    fn restart(&self, id: &LinkId) -> bool {
        Self::restart(self, id)
    }

    fn defined(&self) -> Vec<LinkId> {
        Self::defined(self)
    }

    fn totals(&self) -> LinkCounts {
        Self::totals(self)
    }
}
