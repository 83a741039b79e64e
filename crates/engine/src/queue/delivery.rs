//! Delivery: consumers, their credit, and a message's path from ready to settled.
//!
//! `assign` reserves ready messages for consumers, `take` hands them to the consumer's connection,
//! and `settle` has the rules for acks, nacks and rejects.

pub mod consumers;
pub mod failover;
pub(crate) mod grant;
pub(super) mod reader;
pub(super) mod resting;
pub(super) mod stream;
pub(crate) mod work;

pub use leveret_model::queue::{credit, return_headers};
