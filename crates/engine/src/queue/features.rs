//! Optional queue behaviour selected by arguments and policies: TTLs, length limits, dead-letter
//! and retry parking, deduplication, message groups and streams.

pub(super) mod annotations;
pub(super) mod carryover;
pub mod deduplication;
pub(super) mod delays;
pub(super) mod expiry;
pub(super) mod groups;
#[doc(hidden)]
pub mod last_letters;
pub(super) mod last_use;
pub(super) mod limits;
pub(super) mod lookups;
#[doc(hidden)]
pub mod moves;
pub mod parked;
pub(super) mod priorities;
pub(crate) mod repeats;
pub(super) mod seen;
pub(super) mod steps;
pub mod stream;
pub(super) mod throttle;
