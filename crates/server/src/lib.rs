//! The `leveret` program: sockets, threads, time and configuration for the parts that have none of
//! these. No rule of the broker is here.
//!
//! ```text
//!  main ─▶ cli ─▶ config ─▶ server ─┬─▶ listener ─▶ connection_task   one task per client
//!                                   ├─▶ http ─▶ management's routers
//!                                   └─▶ timers: deadlines of queues, alarms
//! ```
//!
//! Start reading at [`startup::Server::start`].

#![forbid(unsafe_code)]

mod admin;
mod cli;
pub mod clock;
mod cluster;
pub mod config;
pub mod monitor;
pub mod net;
mod oauth2;
mod renamed;
pub mod startup;
pub mod storage;

pub use cli::program::run;
#[doc(hidden)]
pub use renamed::*;
