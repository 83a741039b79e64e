//! The decisions on whether a process may act as a member of a cluster. They do no IO.
//!
//! A node proves that its state is current before it leads, votes or serves. The stale or duplicate
//! node is the one that stops or rebuilds.

pub mod discovery;
pub mod joining;
pub(crate) mod probation;
pub mod removal;
pub mod rivals;
pub mod standing;
pub mod time;
pub(crate) mod twins;

pub use twins::is_duplicate;
