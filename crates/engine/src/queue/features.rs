//! Optional queue behaviour selected by arguments and policies: TTLs, length limits, dead-letter
//! and retry parking, deduplication, message groups and streams.

mod annotations;
pub mod deduplication;
pub(super) mod expiry;
mod extensions;
pub(super) mod groups;
mod limits;
pub mod parked;
mod steps;
pub mod stream;
pub(super) mod throttle;
