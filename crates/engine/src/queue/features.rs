//! Optional queue behaviour selected by arguments and policies: TTLs, length limits, dead-letter
//! and retry parking, deduplication, message groups and streams.

pub(super) mod carryover;
pub mod deduplication;
pub(super) mod delays;
pub(super) mod expiry;
#[doc(hidden)]
pub mod last_letters;
pub(super) mod last_use;
#[doc(hidden)]
pub mod moves;
pub mod parked;
pub(super) mod priorities;
pub(crate) mod repeats;
pub(super) mod schedules;
pub(super) mod seen;
pub(super) mod session_states;
pub(super) mod steps;
pub mod stream;
pub(super) mod throttle;
