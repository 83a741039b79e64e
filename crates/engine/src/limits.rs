//! The limits in this crate's unit tests: those of the model, with some lowered so that a test can
//! reach them.

pub(crate) use leveret_model::limits::*;

pub(crate) const LETTERS_HELD_MAX: u64 = 1 << 14;
pub(crate) const QUEUE_REASON_BYTES_MAX: usize = 64 << 10;
pub(crate) const SCHEDULED_MESSAGES_MAX: u64 = 100;
pub(crate) const LOOKUP_STEP_MESSAGES: u32 = 8;
pub(crate) const SESSION_INDEX_RUNS_MAX: usize = 1024;
