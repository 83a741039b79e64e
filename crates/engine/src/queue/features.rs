//! Optional queue behaviour selected by arguments and policies: TTLs, length limits, dead-letter
//! and retry parking, deduplication and streams.

pub mod deduplication;
pub(super) mod expiry;
mod extensions;
mod limits;
pub mod parked;
mod steps;
pub mod stream;
