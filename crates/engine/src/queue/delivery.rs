//! Delivery: consumers, their credit, and a message's path from ready to settled.
//!
//! `assign` reserves ready messages for consumers, `take` hands them to the consumer's connection,
//! and `settle` processes acks, nacks and rejects.

mod assign;
pub(crate) mod claims;
pub mod consumers;
pub mod credit;
mod demand;
pub mod failover;
mod hold;
mod in_order;
mod peek;
mod remote_credit;
mod requeued;
mod resting;
pub mod return_headers;
pub(super) mod settle;
mod take;
