//! The delivery of a stream.

pub(in crate::queue) mod groups;
pub(in crate::queue) mod readers;
