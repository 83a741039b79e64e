//! Command-line tools that talk to a running broker.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod control_api;
mod failure;
pub mod migrate;
pub mod plugins;
pub mod progress;
mod target;
pub mod top;
pub mod verbs;

pub use failure::{Failure, USAGE};
pub use target::{LocalHost, Target};
