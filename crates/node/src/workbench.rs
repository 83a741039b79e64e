//! The rules of the workbench's jobs, which redrive, move, delete or replay selected messages.
//!
//! A job runs on the leader of its queue. [`Jobs`] admits it, its [`Selector`] finds each batch,
//! and the server's worker acts on the batch and does the waiting. Other messages are only read, so
//! they keep their order and their flags.

mod checks;
mod job;
mod jobs;
mod selector;

pub use checks::{accepted, check_access, check_login};
pub use job::{Job, JobPlan};
pub use jobs::Jobs;
pub use selector::{Batch, MessageCopy, Selector};
