//! The delivery of a classic or quorum queue.

pub(in crate::queue) mod annotations;
pub(in crate::queue) mod assign;
pub(crate) mod claims;
pub(in crate::queue) mod groups;
pub(in crate::queue) mod hold;
pub(in crate::queue) mod in_order;
pub(in crate::queue) mod limits;
pub(in crate::queue) mod lookups;
pub(in crate::queue) mod numbered;
pub(in crate::queue) mod requeued;
pub(in crate::queue) mod returns;
