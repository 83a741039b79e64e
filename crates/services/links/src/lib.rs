//! Shovels and federation: AMQP clients inside the broker that move messages between brokers.
//!
//! A [`Link`] makes one attempt to connect and forward. It reaches its own broker through [`Host`],
//! which the server implements, and reports through [`LinkStatus`].

#![forbid(unsafe_code)]

pub mod amqp;
mod backoff;
mod defect;
pub mod endpoint;
mod error;
pub mod federation;
mod hash;
mod host;
mod legacy;
mod limits;
mod link;
mod log;
mod message;
pub mod placement;
pub mod plan;
mod renamed;
pub mod shovel;
mod status;
pub mod supervisor;
#[cfg(test)]
mod testing;
pub mod transfer;

pub use defect::defect;
pub use error::LinkError;
pub use host::{Host, Identity, LocalSession, ScratchFile, Services, Transport};
pub use link::{Ending, Link, LinkContext, StopSignal};
pub use shovel::Shovel;
pub use status::LinkStatus;
