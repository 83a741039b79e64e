//! Delivery: consumers, their credit, and a message's path from ready to settled.
//!
//! `work` delivers each message to one consumer, and `stream` lets every consumer read all. The
//! other modules serve both.

pub mod consumers;
pub(super) mod deliverer;
pub mod failover;
pub(crate) mod grant;
pub(super) mod reader;
pub(super) mod resting;
pub(super) mod stream;
pub(crate) mod work;

pub use leveret_model::queue::{credit, return_headers};
