//! The optional parts of a log, selected by arguments and policies: TTLs, dead-letter and retry
//! parking, deduplication, session states and the index of a stream.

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
pub(super) mod session_states;
pub mod stream;
pub(super) mod tables;
pub(super) mod throttle;
