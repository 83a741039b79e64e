//! Differential testing: plays scenarios of raw frames against a broker and compares the transcript
//! with RabbitMQ's. Scenarios and recordings are text files under `tests/differential`. This module
//! knows no broker rules; the recordings define correct behaviour.

mod actions;
mod catalogue;
mod conformance;
mod connection;
mod event;
mod login;
mod mask;
mod play;
mod recordings;
mod runner;
mod scenario;
mod stage;
mod step;
mod subjects;
mod text;
mod waits;
mod wire;

pub use conformance::{conformance, uncovered};
pub use recordings::Version;
pub use runner::{Outcome, play_all, record_all, record_own};
pub use scenario::{Library, LoadError, Scenario};
