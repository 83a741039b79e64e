//! Command-line tools that talk to a running broker.
//!
//! Each tool is a module with a clap `Args` type and a `run` function, which the `leveret` binary
//! calls:
//!
//! | Module | Command |
//! |---|---|
//! | [`verbs`] | `leveret ctl`, the rabbitmqctl equivalent, `leveret queue` and `leveret exchange` |
//! | [`admin`] | `leveret admin`, the rabbitmqadmin equivalent |
//! | [`cluster`] | `leveret cluster` |
//! | [`migrate`] | `leveret migrate` |
//! | [`top`] | `leveret top` |
//! | `timeline` | `leveret timeline` and `leveret history` |
//! | [`plugins`] | `leveret plugins`, the rabbitmq-plugins equivalent |
//!
//! Start with [`Target`], which sends management API requests over the control socket or HTTP, then
//! read [`verbs`]. [`control_api`] defines the requests that only the control socket serves, and
//! [`Failure`] maps errors to exit codes.

#![forbid(unsafe_code)]

pub mod admin;
pub mod cluster;
pub mod control_api;
mod failure;
mod layout;
pub mod migrate;
mod output;
pub mod plugins;
pub mod progress;
mod reason;
mod socket_path;
mod target;
mod text_lines;
#[doc(hidden)]
pub mod timeline;
pub mod top;
pub mod verbs;

pub use failure::{Failure, USAGE};
#[doc(hidden)]
pub use socket_path::SocketPath;
pub use target::{LocalHost, Target, TlsOptions, Tunnel};
