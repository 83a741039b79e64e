//! Aliases that keep the paths of release 0.1.0 working for renamed and moved items.
//!
//! Each inner module is glob-exported by the module that had the old names.

pub(crate) mod root {
    pub use crate::event as notice;
}

pub(crate) mod queue {
    pub use crate::queue::delivery::{consumers, credit};
    pub use crate::queue::features::{deduplication as seen, stream};
    pub use crate::queue::latency as followed;
    pub use crate::queue::storage::{checkpoint, ops, paging, recovery};
}
