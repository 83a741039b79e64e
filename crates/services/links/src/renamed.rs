//! Released forms that the product does not use: [`Links`], and the names of renamed items.

use crate::supervisor::Supervisor;
use leveret_model::view::{LinkCounts, LinkId, LinkView, Links};

pub use crate::transfer::rewrite::MessageAction as Verdict;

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
