//! The caller's own permissions, from which the web UI decides which actions to offer.

use serde::{Deserialize, Serialize};

/// The names for which the caller has each permission in a vhost: `all`, `none`, or `some` if that
/// depends on the name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PermittedInVhost {
    pub vhost: String,
    pub configure: String,
    pub write: String,
    pub read: String,
}

/// The caller's permissions on one queue or exchange, which need not exist.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Permitted {
    pub configure: bool,
    pub write: bool,
    pub read: bool,
}
