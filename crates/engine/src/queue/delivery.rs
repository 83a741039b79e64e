//! Delivery: consumers, their credit, and a message's path from ready to settled.
//!
//! `assign` reserves ready messages for consumers, `take` hands them to the consumer's connection,
//! and `settle` has the rules for acks, nacks and rejects.

pub(super) mod assign;
pub(crate) mod claims;
pub mod consumers;
pub mod failover;
pub(crate) mod grant;
pub(super) mod hold;
pub(super) mod in_order;
pub(super) mod numbered;
pub(super) mod peek;
pub(super) mod requeued;
pub(super) mod resting;
pub(super) mod settle;
pub(super) mod take;

pub use leveret_model::queue::{credit, return_headers};
