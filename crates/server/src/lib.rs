//! The leveret daemon and command line. This crate supplies the sockets, threads and clock for the
//! IO-free crates below it, and wires the edges to them.
//!
//! A module imports only from the modules below it in this table; `cargo xtask tidy` checks that.
//!
//! | Module | Job |
//! |---|---|
//! | `cli` | parses the command line and dispatches to the daemon or a tool |
//! | [`startup`] | starts, reloads and shuts down a broker, and runs its timers |
//! | `history` | stores the timeline and the week's samples, and copies them to peers |
//! | `links` | runs shovels and federation links, and connects them to the node |
//! | `admin` | the management API's backend and the control socket's routes |
//! | `cluster` | cluster membership, discovery and graceful stop |
//! | [`config::load`] | loads the configuration, with the checks that `leveret-config` leaves open |
//! | [`storage`] | the data directory and the message store's threads |
//! | [`net`] | listeners, TLS, and one task per client connection |
//! | `scratch` | temporary files for bytes that would otherwise fill the memory |
//! | [`monitor`] | alarms, logging, trace export and the event webhook |
//! | [`config`] | re-exports `leveret-config`, and converts its static shovels |
//! | `info` | the name, data directory and listeners of a running broker |
//! | [`clock`] | the process clock |
//! | `random` | the source of randomness |
//! | `version` | the version and commit of the build |
//! | `generated_docs` | test support for the generated reference pages |
//!
//! Start reading at `Server::start_as` in [`startup`].

#![forbid(unsafe_code)]

mod admin;
mod cli;
pub mod clock;
mod cluster;
pub mod config;
#[cfg(test)]
mod generated_docs;
mod history;
mod info;
mod links;
pub mod monitor;
pub mod net;
mod random;
mod renamed;
mod scratch;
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
