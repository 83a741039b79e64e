//! Delivery: consumers, their credit, and a message's path from ready to settled.
//!
//! `assign` reserves ready messages for consumers, `take` hands them to the consumer's connection,
//! and `settle` has the rules for acks, nacks and rejects.

pub(super) mod assign;
pub(crate) mod claims;
pub mod consumers;
pub mod credit;

pub mod failover;
pub(crate) mod grant;
pub(super) mod hold;
pub(super) mod in_order;
pub(super) mod numbered;
pub(super) mod peek;

pub(super) mod requeued;
pub(super) mod resting;
pub mod return_headers;
pub(super) mod settle;
mod spec;
pub(super) mod take;
