//! The requests and responses of the HTTP API, which the broker writes and its tools read.
//!
//! Doc comments become the descriptions of the OpenAPI document and of the reference pages, so
//! their links are relative to `docs/reference`. A field is `null` if it is an `Option`, and absent
//! instead if it also has `skip_serializing_if`.
//!
//! The types derive their schemas only in this crate's tests, which generate that document.
//!
//! Tools talk to other releases and to RabbitMQ, so every struct has defaults, states are strings,
//! and responses are parsed with [`read`].
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod amqp10;
mod clients;
mod common;
pub mod control;
mod definitions;
mod holders;
mod json;
mod links;
mod messages;
mod missing;
mod mqtt;
mod nodes;
pub mod openapi;
mod overview;
mod parameters;
mod permitted;
mod queue_changes;
mod queues;
mod routing;
pub mod sign_on;
mod stats;
mod streams;
mod timeline;
mod timestamp;
mod traffic;
mod users;
mod vhosts;
mod workbench;

pub use amqp10::*;
pub use clients::*;
pub use common::*;
pub use definitions::*;
pub use holders::*;
pub use json::{Object, read, read_list, to_json};
pub use links::*;
pub use messages::*;
pub use missing::*;
pub use mqtt::*;
pub use nodes::*;
pub use overview::*;
pub use parameters::*;
pub use permitted::*;
pub use queue_changes::*;
pub use queues::*;
pub use routing::*;
pub use stats::*;
pub use streams::*;
pub use timeline::*;
pub use timestamp::{format_link_time, format_unix_ms};
pub use traffic::*;
pub use users::*;
pub use vhosts::*;
pub use workbench::*;
