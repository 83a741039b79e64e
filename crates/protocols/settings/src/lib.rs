//! The sections of the configuration that the protocols read, and the types of their values.
//!
//! A setting is one field of its section. The field's name, doc comment and default give the key in
//! TOML and in `rabbitmq.conf`, the environment variable, the schema and the reference entry.
//! `leveret-config` fills the section, and the protocol reads it.
//!
//! This crate is internal. `leveret_server::config` re-exports [`values`], [`network::Network`] and
//! [`SanType`], so a new public member of those is `#[doc(hidden)]`.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod amqp10;
pub mod mqtt;
pub mod network;
pub mod stomp;
pub mod stream;
pub mod values;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key whose value has the right type, but is out of range or conflicts with another.
#[derive(Debug)]
pub struct InvalidKey {
    pub key: &'static str,
    pub reason: &'static str,
}

/// The type of a subject alternative name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SanType {
    /// A host name.
    Dns,
    /// An IP address.
    Ip,
    /// An email address.
    Email,
    /// A URI, such as a SPIFFE ID.
    Uri,
    /// A string with an object identifier, such as a Windows user principal name.
    OtherName,
}

/// Returns the bound of a key for which 0 means unlimited.
#[inline]
#[must_use]
pub fn or_unlimited(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}
