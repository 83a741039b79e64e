//! The permissions of the users that the configuration creates.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A user's permissions in a vhost: regular expressions over queue and exchange names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Permissions {
    /// Names that the user may declare and delete.
    pub configure: String,
    /// Names that the user may publish to and bind.
    pub write: String,
    /// Names that the user may consume from.
    pub read: String,
}

impl Default for Permissions {
    fn default() -> Self {
        let everything = || ".*".to_owned();
        Self { configure: everything(), write: everything(), read: everything() }
    }
}
