//! The formats of earlier feature levels. Data is converted as it is read, and written in an older
//! form only while the feature level requires it.

pub(crate) mod raft;
pub(crate) mod repaired_store;
mod transient;
