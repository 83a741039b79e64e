//! The leveret daemon and command line. This crate supplies the sockets, threads, clock and
//! configuration for the IO-free crates below it, and contains no broker rules.
//!
//! | Module | Job |
//! |---|---|
//! | `cli` | parses the command line and dispatches to the daemon or a tool |
//! | [`config`] | loads, validates and reloads the configuration |
//! | [`startup`] | starts and shuts down a broker |
//! | [`net`] | listeners, TLS, and one task per client connection |
//! | [`storage`] | the data directory and the message store's threads |
//! | `cluster` | cluster membership, discovery and graceful stop |
//! | `admin` | the management API's backend and the control socket |
//! | `links` | runs shovels and federation links, and connects them to the node |
//! | [`monitor`] | alarms, timers, logging, trace export and the event webhook |
//! | [`clock`] | the process clock |
//!
//! Start reading at [`startup::Server::start`].

#![forbid(unsafe_code)]

mod admin;
mod cli;
pub mod clock;
mod cluster;
pub mod config;
#[cfg(test)]
mod generated_docs;
mod links;
pub mod monitor;
pub mod net;
mod random;
mod renamed;
pub mod startup;
pub mod storage;
mod version;

pub use cli::program::run;
#[doc(hidden)]
pub use leveret_auth::oauth2::fuzzing::fuzz_token;
#[doc(hidden)]
pub use renamed::modules::*;
#[doc(hidden)]
pub use version::set_commit;
